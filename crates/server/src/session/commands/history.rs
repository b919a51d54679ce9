//! `ASOF`, `HISTORY` and `CHANGES`.

use crate::execute::feed::cause_of;
use crate::execute::feed::mark_of;
use crate::execute::feed::{FEED_COUNTS, Feed, KEY_COUNTS, names_of, time_of};
use crate::memory::Reservation;
use crate::session::Session;
use bytes::Bytes;
use kvorum_model::{Args, CommandSpec, ErrorReply, Reply, Run, SessionCommand, parse_u64};
use kvorum_node::ChangePage;
use kvorum_node::{Change, ChangeOptions, HistoryPoint, PastMoment, Position};
use std::time::Duration;

/// The options of `HISTORY` and `CHANGES`.
struct Options<'a> {
    changes: ChangeOptions,
    before: Option<&'a [u8]>,
    prefix: Option<&'a [u8]>,
    block_ms: Option<u64>,
}

impl<'a> Options<'a> {
    /// Parses the options of `HISTORY` or `CHANGES` in `words`, given the default and the maximum of `COUNT`. It
    /// accepts those of both commands, so each caller must refuse the ones that it does not have.
    fn parse(words: &[&'a [u8]], (count, count_max): (usize, usize)) -> Result<Options<'a>, ErrorReply> {
        let changes = ChangeOptions { count, ..ChangeOptions::default() };
        let mut options = Options { changes, before: None, prefix: None, block_ms: None };
        let mut words = words.iter();

        while let Some(name) = words.next() {
            let mut value = || words.next().copied().ok_or_else(ErrorReply::syntax);
            match &name.to_ascii_uppercase()[..] {
                b"WITHVALUES" => options.changes.fields.values = true,
                b"WITHELEMENTS" => options.changes.fields.elements = true,
                b"WITHCAUSE" => options.changes.fields.cause = true,
                b"TRANSACTIONS" => options.changes.transactions = true,
                b"BEFORE" => options.before = Some(value()?),
                b"PREFIX" if options.prefix.is_none() => options.prefix = Some(value()?),
                b"COUNT" => {
                    let count = parse_u64(value()?).and_then(|count| usize::try_from(count).ok());
                    let invalid =
                        || ErrorReply::new(format!("ERR COUNT must be a number from 1 to {count_max}"));
                    options.changes.count =
                        count.filter(|count| (1..=count_max).contains(count)).ok_or_else(invalid)?;
                }
                b"BLOCK" => {
                    let invalid = || ErrorReply::new("ERR timeout is not an integer or out of range");
                    options.block_ms = Some(parse_u64(value()?).ok_or_else(invalid)?);
                }
                _ => return Err(ErrorReply::syntax()),
            }
        }
        Ok(options)
    }
}

fn number(value: Option<u64>) -> Reply {
    value.map_or(Reply::Nil, |value| Reply::Integer(i64::try_from(value).unwrap_or(i64::MAX)))
}

fn map(fields: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
    Reply::Map(fields.into_iter().map(|(name, value)| (Reply::text(name), value)).collect())
}

/// Builds the reply that lists the changes of a page, with the optional fields that `options` asks for. `cursor`
/// encodes a position as a cursor. A change may also get a flag: `ends_transaction`, or `shortened` at the page's end.
fn list(page: &ChangePage, cursor: impl Fn(Position) -> String, options: ChangeOptions) -> Reply {
    let describe = |(index, change): (usize, &Change)| {
        let (event, type_name) = names_of(change);
        let time_ms = time_of(change);
        let fields = [
            ("cursor", Reply::bulk(cursor(change.position))),
            ("time", number(time_ms)),
            ("event", Reply::text(event)),
            ("key", change.key.clone().map_or(Reply::Nil, Reply::Bulk)),
            ("type", Reply::text(type_name)),
            ("version", Reply::version(change.version)),
            ("expires_at", number(change.expires_at)),
        ];

        let words = |edit: &Vec<Bytes>| Reply::Array(edit.iter().cloned().map(Reply::Bulk).collect());
        let edits = || {
            change
                .details
                .edits
                .as_ref()
                .map_or(Reply::Nil, |edits| Reply::Array(edits.iter().map(words).collect()))
        };

        let optional = [
            options.fields.values.then(|| ("value", change.value.clone().map_or(Reply::Nil, Reply::Bulk))),
            options.fields.elements.then(|| ("elements", edits())),
            options.fields.cause.then(|| ("cause", Reply::text(cause_of(change)))),
            mark_of(page, index, options).map(|(name, flag)| (name, Reply::Integer(flag.into()))),
        ];
        map(fields.into_iter().chain(optional.into_iter().flatten()))
    };

    Reply::Array(page.changes.iter().enumerate().map(describe).collect())
}

impl Session {
    /// Executes `ASOF [time | CURSOR cursor | NOW]`, which makes the connection read a past state, or the present
    /// again. Without arguments it returns the moment that is being read, or nil for the present. After an error, the
    /// connection reads what it read before.
    pub(crate) async fn as_of(&mut self, args: Args<'_>) -> Result<Reply, ErrorReply> {
        let node = &self.shared.node;
        let point = match args.from(1) {
            [] => {
                let describe = |moment: PastMoment| {
                    let cursor = node.cursors_of(moment.namespace())(moment.position());
                    map([("cursor", Reply::bulk(cursor)), ("time", number(Some(moment.time_ms)))])
                };
                return Ok(self.node.as_of.map_or(Reply::Nil, describe));
            }
            [word] if word.eq_ignore_ascii_case(b"NOW") => {
                self.node.as_of = None;
                return Ok(Reply::Ok);
            }
            [word] if node.parse_cursor(self.namespace, word).is_ok() => {
                return Err(ErrorReply::new("ERR this is a cursor, not a time: use ASOF CURSOR"));
            }
            [time] => node.parse_past_time(time)?,
            [word, cursor] if word.eq_ignore_ascii_case(b"CURSOR") => {
                HistoryPoint::Position(node.parse_cursor(self.namespace, cursor)?)
            }
            _ => return Err(ErrorReply::syntax()),
        };

        if self.tracking.is_some() || !self.watched.is_empty() {
            return Err(ErrorReply::new("ERR ASOF cannot be combined with CLIENT TRACKING or WATCH"));
        }
        self.node.as_of = Some(node.past_moment(self.namespace, point).await?);
        Ok(Reply::Ok)
    }

    /// Refuses a command that cannot run while the connection reads an earlier state of the data (`ASOF`): `WATCH`,
    /// `CLIENT TRACKING`, and writes other than scripts.
    pub(in crate::session) fn check_in_past(spec: &CommandSpec) -> Result<(), ErrorReply> {
        match spec.run {
            Run::Session(SessionCommand::Watch | SessionCommand::ClientTracking) => Err(ErrorReply::new(
                "ERR CLIENT TRACKING and WATCH need the present: return to it with ASOF NOW",
            )),
            _ if spec.is_write() && !spec.runs_scripts() => Err(PastMoment::read_only()),
            _ => Ok(()),
        }
    }

    /// Executes `HISTORY key [COUNT n] [BEFORE cursor] [WITHVALUES] …`, which lists the recorded changes of one key.
    pub(crate) async fn history(&self, args: Args<'_>) -> Result<Reply, ErrorReply> {
        let node = &self.shared.node;
        let options = Options::parse(args.from(2), KEY_COUNTS)?;
        if options.prefix.is_some() || options.block_ms.is_some() || options.changes.transactions {
            return Err(ErrorReply::syntax());
        }

        let before = options.before.map(|cursor| node.parse_cursor(self.namespace, cursor)).transpose()?;
        let mut memory = Reservation::new(&self.shared.memory, self.client.account());
        let page =
            Box::pin(node.changes_of(self.namespace, args.at(1), before, options.changes, &mut memory))
                .await?;
        Ok(list(&page, node.cursors_of(self.namespace), options.changes))
    }

    /// Executes `CHANGES <$ | 0 | cursor | SINCE time> [PREFIX prefix] [COUNT n] [BLOCK milliseconds] [WITHVALUES] …`.
    /// The reply is the cursor to continue from, and a page of the selected namespace's changes. With `BLOCK` it waits
    /// for a change. `gone` resolves when the client has disconnected.
    pub(crate) async fn changes(
        &mut self,
        args: Args<'_>,
        gone: impl Future<Output = ()>,
    ) -> Result<Reply, ErrorReply> {
        let node = &self.shared.node;
        let namespace = self.namespace;
        let (from, rest) = match args.from(1) {
            [b"$", rest @ ..] => (HistoryPoint::Now, rest),
            [b"0", rest @ ..] => (HistoryPoint::Oldest, rest),
            [word, time, rest @ ..] if word.eq_ignore_ascii_case(b"SINCE") => {
                (node.parse_past_time(time)?, rest)
            }
            [cursor, rest @ ..] => (HistoryPoint::Position(node.parse_cursor(namespace, cursor)?), rest),
            [] => return Err(ErrorReply::syntax()),
        };

        let Options { changes: options, before: None, prefix, block_ms } = Options::parse(rest, FEED_COUNTS)?
        else {
            return Err(ErrorReply::syntax());
        };

        // `BLOCK 0` waits without a timeout.
        let give_up = async {
            match block_ms {
                None | Some(0) => gone.await,
                Some(block_ms) => _ = tokio::time::timeout(Duration::from_millis(block_ms), gone).await,
            }
        };

        let user = self.login.rights.identity().clone();
        let prefix = Bytes::copy_from_slice(prefix.unwrap_or_default());
        let memory = Reservation::new(&self.shared.memory, self.client.account());
        let cursor_resets = node.cursor_resets(namespace);
        let mut feed = Feed { namespace, user, from, cursor_resets, prefix, options, memory };

        let page = match block_ms {
            Some(_) => Box::pin(feed.next(&self.shared, give_up)).await,
            None => feed.read(&self.shared).await,
        };

        // Reload the permissions, so that the following commands of the same input get those from after the wait.
        self.settings();
        let page = page?;
        let cursor = self.shared.node.cursors_of(namespace);
        Ok(Reply::Array(vec![Reply::bulk(cursor(page.end)), list(&page, cursor, options)]))
    }
}
