//! The ways in which a client can send a command.

use super::cases::Case;
use super::grammar::{Words, words};
use super::values::{Values, is_error, pipeline, post};
use crate::client::{Client, TestServer};

const SCRIPT: &str = "return redis.pcall(unpack(ARGV))";
/// Exceeds the budget of instructions under the latches.
const LONG_SCRIPT: &str = "for i = 1, 120000 do end return redis.pcall(unpack(ARGV))";
const OTHER_KEYS: usize = 10_000;
const PIPELINE_DEPTH: usize = 16;

/// One key in each of four replica groups. They are written last, to show that a replica has all fixtures.
pub(super) const MARKERS: [&str; 4] = ["a", "b", "c", "d"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    Plain,
    Pipelined,
    /// In pipelines of only those commands that have a fast path.
    Strings,
    /// With so many other keys that the command is executed in parts.
    ManyKeys,
    Multi,
    /// In a transaction that uses all replica groups.
    WideMulti,
    /// In a script that declares the keys.
    Script,
    /// In a long-running script that does not declare them.
    LongScript,
    Http,
    HttpMulti,
    FollowerRead,
    StaleRead,
    AsOf,
}

impl Way {
    pub(super) const ROTATING: [Way; 11] = [
        Way::Plain,
        Way::Pipelined,
        Way::Multi,
        Way::WideMulti,
        Way::Script,
        Way::LongScript,
        Way::Http,
        Way::HttpMulti,
        Way::FollowerRead,
        Way::StaleRead,
        Way::AsOf,
    ];

    pub(super) fn is_script(self) -> bool {
        matches!(self, Way::Script | Way::LongScript)
    }

    pub(super) fn is_for_reads(self) -> bool {
        matches!(self, Way::FollowerRead | Way::StaleRead | Way::AsOf)
    }

    /// Returns the commands that carry a call. The last of them gets its reply.
    fn wrap(self, case: &Case) -> Vec<Words> {
        let call = case.call.clone();
        let script = |text: &str, keys: Words| {
            vec![
                [vec!["EVAL".into(), text.into(), keys.len().to_string().into()], keys, call.clone()]
                    .concat(),
            ]
        };
        match self {
            Way::Multi | Way::HttpMulti => vec![words("MULTI"), call, words("EXEC")],
            Way::AsOf if call.len().is_multiple_of(2) => Way::Multi.wrap(case),
            Way::WideMulti => vec![words("MULTI"), call, words("DEL {a} {b} {c} {d}"), words("EXEC")],
            Way::Script => {
                script(SCRIPT, case.fixtures.iter().map(|fixture| fixture.key.clone().into()).collect())
            }
            Way::LongScript => script(LONG_SCRIPT, Vec::new()),
            Way::ManyKeys => {
                let others = vec![case.spec.name.into(); OTHER_KEYS * case.spec.key_step as usize];
                vec![[call, others].concat()]
            }
            _ => vec![call],
        }
    }
}

/// A client that sends all calls in one way.
pub(super) struct Sender<'s> {
    server: &'s TestServer,
    namespace: &'s str,
    way: Way,
    client: Client,
}

impl<'s> Sender<'s> {
    /// The fixtures and the markers must have been written.
    pub(super) fn new(server: &'s TestServer, namespace: &'s str, way: Way) -> Sender<'s> {
        let mut client = server.connect();
        client.script(&[(&format!("SELECT {namespace}"), "+OK|")]);
        let mode = match way {
            Way::FollowerRead => "CONSISTENCY READ follower".to_owned(),
            Way::StaleRead => "CONSISTENCY READ stale".to_owned(),
            Way::AsOf => format!("ASOF CURSOR {}", pipeline(&mut client, &[words("CHANGES $")])[0][0]),
            _ => "PING".to_owned(),
        };
        let reply = client.call(&mode);
        assert!(!reply.starts_with('-'), "{mode}: {reply}");
        for marker in MARKERS {
            let has_arrived = (0..1_000_000).any(|_| client.call(&format!("GET {marker}")) == "$1|1|");
            assert!(has_arrived, "the replica has not caught up");
        }
        Sender { server, namespace, way, client }
    }

    /// Returns the reply to each case. With `has_ids`, each write has a request id that depends only on its position.
    pub(super) fn send(&mut self, cases: &[Case], has_ids: bool) -> Vec<Values> {
        let depth = if matches!(self.way, Way::Pipelined | Way::Strings | Way::HttpMulti) {
            PIPELINE_DEPTH
        } else {
            1
        };
        let runs = cases.chunk_by(|first, second| first.fast_path() == second.fast_path());
        let mut all = Vec::new();
        for chunk in runs.flat_map(|run| run.chunks(depth)) {
            let mut commands = Vec::new();
            let mut positions = Vec::new();
            for (number, case) in (all.len()..).zip(chunk) {
                commands.extend(
                    (has_ids && case.spec.is_write()).then(|| words(&format!("CLIENT REQUESTID {number}"))),
                );
                commands.extend(self.way.wrap(case));
                positions.push(commands.len() - 1);
            }
            let replies = match self.way {
                Way::Http | Way::HttpMulti => post(self.server, self.namespace, &commands),
                _ => pipeline(&mut self.client, &commands),
            };
            all.extend(positions.into_iter().map(|position| replies[position].clone()));
        }
        if self.way == Way::WideMulti {
            // This removes the reply of `DEL`, unless the whole transaction was refused.
            all.iter_mut()
                .filter(|reply| reply.len() > 1 || !is_error(reply))
                .for_each(|reply| _ = reply.pop());
        }
        // This removes the values of the other keys.
        all.iter_mut()
            .filter(|reply| reply.len() > OTHER_KEYS)
            .for_each(|reply| reply.truncate(reply.len() - OTHER_KEYS));
        all
    }
}
