//! Administrative commands.

use crate::acl::UserTable;
use crate::base::endpoint::Endpoint;
use crate::clients::Client;
use crate::observe::batch_times::{BatchTimes, is_logged};
use crate::session::Session;
use crate::session::replies::Replies;
use crate::settings::ServerSettings;
use crate::status::hot_keys;
use crate::status::report;
use bytes::Bytes;
use kvorum_model::{Args, CommandSpec, ErrorReply, Reply, SessionCommand, parse_i64};
use kvorum_node::{Request, Waited};
use std::net::SocketAddr;
use std::time::Duration;

/// Longest `DEBUG SLEEP`.
const SLEEP_MAX: Duration = Duration::from_secs(60);

/// Longest `CLIENT PAUSE`: a day.
const PAUSE_MS_MAX: i64 = 86_400_000;

/// Returns the reply to `ROLE`. The listener for replica clients names the node's ordinary listener as its primary.
fn role(endpoint: Endpoint, settings: &ServerSettings, offset: i64) -> Reply {
    let offset = Reply::Integer(offset);
    if endpoint != Endpoint::RespReplica {
        return Reply::Array(vec![Reply::text("master"), offset, Reply::Array(Vec::new())]);
    }

    let (host, port) = settings.advertised(settings.resp);
    let port = Reply::Integer(port.into());
    Reply::Array(vec![Reply::text("slave"), Reply::bulk(host), port, Reply::text("connected"), offset])
}

impl Session {
    /// Executes an administrative command that never waits, such as those of `CLIENT`, `SLOWLOG`, `LATENCY` and
    /// `MEMORY`.
    pub(crate) fn administer(
        &mut self,
        command: SessionCommand,
        args: Args<'_>,
    ) -> Result<Reply, ErrorReply> {
        use SessionCommand as C;
        let shared = &self.shared;
        let threshold_ms = self.settings.latency_threshold_ms;

        Ok(match command {
            C::ClientKill => return self.kill_clients(args),
            C::ClientPause => return self.pause_clients(args),
            C::ClientUnpause => {
                shared.pause.end();
                Reply::Ok
            }
            C::ClientNoEvict => {
                let is_on = on_or_off(args.at(2))?;
                self.client.account().spare(is_on);
                Reply::Ok
            }
            C::ClientImportSource => {
                self.is_import_source = on_or_off(args.at(2))?;
                Reply::Ok
            }
            C::ClientNoTouch => {
                self.client.facts.lock().no_touch = on_or_off(args.at(2))?;
                Reply::Ok
            }
            C::Ready => Reply::Integer(shared.trouble().is_none().into()),
            C::ClientTrackingInfo => self.tracking_info(),
            C::ClientCaching => return self.set_caching(args.at(2)),
            C::ClientGetRedir => Reply::Integer(self.redirect()),
            C::ReplConf => self.configure_snapshot(args)?,
            // A repeated `MONITOR` changes nothing: dropping the earlier registration would also remove a new one,
            // which has the same id.
            C::Monitor if self.watching.is_some() => Reply::Ok,
            C::Monitor => {
                let mailbox = self.client.mailbox(&shared.memory).clone();
                self.watching = Some(shared.monitors.add(self.client.clone(), mailbox));
                self.client.facts.lock().is_monitor = true;
                Reply::Ok
            }
            C::Role => {
                // The storage engine's sequence number stands in for Redis' replication offset.
                let offset =
                    shared.node.stats().engine.into_iter().find(|(name, _)| *name == "visible_sequence");
                let offset = offset.map_or(0, |(_, sequence)| i64::try_from(sequence).unwrap_or(i64::MAX));
                role(self.client.endpoint, &shared.settings(), offset)
            }
            C::ConfigResetStat => self.reset_statistics(),
            C::SlowlogGet => return shared.slow_log.get(args, self.slow_entries("slowlog|get")),
            C::SlowlogLen => shared.slow_log.len(self.slow_entries("slowlog|len")),
            C::SlowlogReset => shared.slow_log.clear(self.slow_entries("slowlog|reset")),
            C::LatencyLatest => shared.latency.latest(),
            C::LatencyHistory => shared.latency.history(args.at(2)),
            C::LatencyReset => shared.latency.reset(args),
            C::LatencyGraph => return shared.latency.graph(args.at(2)),
            C::LatencyDoctor => shared.latency.doctor(threshold_ms),
            C::LatencyHistogram => shared.command_stats.histogram(args.from(2)),
            C::HotKeysGet => hot_keys::get(&shared.node, &self.login.rights),
            C::HotKeysReset => {
                shared.node.reset_hot_keys();
                Reply::Ok
            }
            C::MemoryStats => report::memory_stats(shared),
            C::MemoryDoctor => Reply::Verbatim(report::memory_doctor(shared)),
            C::MemoryPurge => Reply::Ok,
            C::MemoryMallocStats => Reply::text("Stats not supported for the current allocator"),
            _ => {
                return Err(ErrorReply::new(
                    "ERR this command may block and cannot be executed in this context",
                ));
            }
        })
    }

    fn reset_statistics(&self) -> Reply {
        self.shared.counters.reset();
        self.shared.command_stats.reset();
        self.shared.acl.log.reset_totals();
        self.shared.node.reset_stats();
        Reply::Ok
    }

    /// Executes `CLIENT REPLY ON | OFF | SKIP`. Only `ON` has a reply. `SKIP` suppresses the reply to the next command,
    /// and has no effect while replies are off, because it would turn them on again afterwards.
    pub(crate) fn set_replies(&mut self, word: &[u8]) -> Result<Option<Reply>, ErrorReply> {
        let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
        self.replies = match () {
            () if is(b"ON") => Replies::On,
            () if is(b"OFF") => Replies::Off,
            () if is(b"SKIP") && self.replies == Replies::Off => Replies::Off,
            () if is(b"SKIP") => Replies::Skip,
            () => return Err(ErrorReply::syntax()),
        };
        Ok((self.replies == Replies::On).then_some(Reply::Ok))
    }

    /// Executes `CLIENT PAUSE milliseconds [WRITE | ALL]`, which delays the writes or all commands of this node's
    /// clients. A longer time than `PAUSE_MS_MAX` is shortened to it.
    fn pause_clients(&self, args: Args<'_>) -> Result<Reply, ErrorReply> {
        let only_writes = match args.from(3) {
            [] => false,
            [mode] if mode.eq_ignore_ascii_case(b"ALL") => false,
            [mode] if mode.eq_ignore_ascii_case(b"WRITE") => true,
            _ => return Err(ErrorReply::new("ERR CLIENT PAUSE mode must be WRITE or ALL")),
        };

        let ms = parse_i64(args.at(2))
            .ok_or_else(|| ErrorReply::new("ERR timeout is not an integer or out of range"))?;
        let ms = u64::try_from(ms).map_err(|_| ErrorReply::new("ERR timeout is negative"))?;
        let ms = ms.min(PAUSE_MS_MAX.unsigned_abs());

        self.shared.pause.begin(Duration::from_millis(ms), only_writes);
        Ok(Reply::Ok)
    }

    /// Executes `CLIENT KILL`. The form with just an address replies `OK` or an error, and may close this very
    /// connection. The form with filters returns the number of closed connections, and by default skips this one.
    fn kill_clients(&mut self, args: Args<'_>) -> Result<Reply, ErrorReply> {
        if let [address] = args.from(2) {
            let address = Filter::address(address);
            let killed = self.kill(|client| Some(client.address()) == address);
            return if killed > 0 { Ok(Reply::Ok) } else { Err(ErrorReply::new("ERR No such client")) };
        }

        let filter = Filter::parse(args.from(2), &self.shared.acl.table())?;
        let own_id = self.client.id;
        let killed = self.kill(|client| {
            let is_skipped = filter.skips_own && client.id == own_id;
            !is_skipped && filter.matches(client)
        });
        Ok(Reply::count(killed))
    }

    /// Closes the chosen connections. The session's own one closes after the reply. Returns their number.
    fn kill(&mut self, is_chosen: impl Fn(&Client) -> bool) -> usize {
        let mut killed = 0;
        for client in self.shared.clients.with_requests().iter().filter(|client| is_chosen(client)) {
            killed += 1;
            if client.id == self.client.id {
                self.closing = true;
            } else {
                client.kill();
            }
        }
        killed
    }

    /// Records slow commands for `LATENCY` and `SLOWLOG`. Returns the slow log id of the first recorded
    /// command.
    pub(crate) fn note_latency(&self, requests: &[Request<'_>], times: &BatchTimes) -> Option<i64> {
        let threshold_ms = self.settings.latency_threshold_ms;
        if threshold_ms > 0 {
            times.for_each(|range, duration| {
                self.shared.latency.requests(requests.get(range).unwrap_or_default(), duration, threshold_ms);
            });
        }

        // A negative threshold disables the slow log.
        let threshold = Duration::from_micros(u64::try_from(self.settings.slow_log_micros).ok()?);
        let slow = times.slow(requests, threshold);
        self.shared.slow_log.requests(
            requests,
            &slow,
            |index| times.waited(index),
            &self.client,
            &self.settings,
        )
    }

    /// Like [`Session::note_latency`], for a command that the session has executed itself.
    pub(crate) fn note_own_latency(&self, spec: &'static CommandSpec, args: Args<'_>, took: Duration) {
        if is_logged(spec) {
            let request = Request { namespace: self.namespace, spec, args };
            self.note_latency(&[request], &BatchTimes::new(1, vec![(0, took)], took, Waited::default()));
        }
    }

    /// `DEBUG SLEEP seconds`.
    pub(crate) async fn sleep(seconds: &[u8]) -> Result<Reply, ErrorReply> {
        let seconds = std::str::from_utf8(seconds).ok().and_then(|text| text.parse::<f64>().ok());
        let length = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
        let length = length.ok_or_else(|| ErrorReply::new("ERR value is not a valid float"))?;

        tokio::time::sleep(length.min(SLEEP_MAX)).await;
        Ok(Reply::Ok)
    }
}

fn on_or_off(word: &[u8]) -> Result<bool, ErrorReply> {
    if word.eq_ignore_ascii_case(b"ON") {
        Ok(true)
    } else if word.eq_ignore_ascii_case(b"OFF") {
        Ok(false)
    } else {
        Err(ErrorReply::syntax())
    }
}

/// The filters of `CLIENT KILL`; a connection must match all of them.
struct Filter {
    id: Option<u64>,
    user: Option<Bytes>,
    address: Option<Option<SocketAddr>>,
    local_address: Option<Option<SocketAddr>>,
    /// The `TYPE` filter: whether it matches subscribers or normal clients. The inner `None` stands for the
    /// other types, which match no client.
    subscribers: Option<Option<bool>>,
    /// The `MAXAGE` filter: the age in seconds from which a connection matches.
    age_seconds_min: u64,
    skips_own: bool,
}

impl Filter {
    fn address(word: &[u8]) -> Option<SocketAddr> {
        std::str::from_utf8(word).ok()?.parse().ok()
    }

    /// Parses the pairs of filter and value of `CLIENT KILL`. A `USER` must exist in `table`. A malformed address is no
    /// error, but matches no client.
    fn parse(words: &[&[u8]], table: &UserTable) -> Result<Filter, ErrorReply> {
        let (pairs, rest) = words.as_chunks::<2>();
        if !rest.is_empty() {
            return Err(ErrorReply::syntax());
        }

        let mut filter = Filter {
            id: None,
            user: None,
            address: None,
            local_address: None,
            subscribers: None,
            age_seconds_min: 0,
            skips_own: true,
        };

        for [name, value] in pairs {
            let shown = || String::from_utf8_lossy(value.get(..64).unwrap_or(value)).into_owned();
            let is = |option: &str| name.eq_ignore_ascii_case(option.as_bytes());
            let value_is = |word: &str| value.eq_ignore_ascii_case(word.as_bytes());

            if is("ID") {
                let id = parse_i64(value).and_then(|id| u64::try_from(id).ok()).filter(|id| *id > 0);
                filter.id =
                    Some(id.ok_or_else(|| ErrorReply::new("ERR client-id should be greater than 0"))?);
            } else if is("ADDR") {
                filter.address = Some(Filter::address(value));
            } else if is("LADDR") {
                filter.local_address = Some(Filter::address(value));
            } else if is("USER") {
                if table.rights(value).is_none() {
                    return Err(ErrorReply::new(format!("ERR No such user '{}'", shown())));
                }
                filter.user = Some(Bytes::copy_from_slice(value));
            } else if is("TYPE") {
                // The inner value is whether a client must be a subscriber. The types of replication match no client.
                filter.subscribers = Some(match () {
                    () if value_is("normal") => Some(false),
                    () if value_is("pubsub") => Some(true),
                    () if ["master", "slave", "replica"].into_iter().any(value_is) => None,
                    () => return Err(ErrorReply::new(format!("ERR Unknown client type '{}'", shown()))),
                });
            } else if is("MAXAGE") {
                let age = parse_i64(value)
                    .ok_or_else(|| ErrorReply::new("ERR maxage is not an integer or out of range"))?;
                let age = u64::try_from(age).ok().filter(|age| *age > 0);
                filter.age_seconds_min =
                    age.ok_or_else(|| ErrorReply::new("ERR maxage should be greater than 0"))?;
            } else if is("SKIPME") {
                filter.skips_own = match () {
                    () if value_is("yes") => true,
                    () if value_is("no") => false,
                    () => return Err(ErrorReply::syntax()),
                };
            } else {
                return Err(ErrorReply::syntax());
            }
        }
        Ok(filter)
    }

    fn matches(&self, client: &Client) -> bool {
        self.id.is_none_or(|id| client.id == id)
            && self.user.as_ref().is_none_or(|user| client.user() == user)
            && self.address.is_none_or(|address| address == Some(client.address()))
            && self.local_address.is_none_or(|address| address == Some(client.local_address))
            && client.age(crate::base::time::now()).as_secs() >= self.age_seconds_min
            && self.subscribers.is_none_or(|wanted| wanted == Some(client.is_subscriber()))
    }
}
