//! A test node that counts the entries examined by its commands.

use super::collections::elements::LOOKED_AT;
use crate::execute::disk::prefetch::Prefetch;
use crate::node::{Node, NodeParts};
use crate::session::{Request, Session};
use crate::settings::NodeSettings;
use kvorum_catalog::namespace::NamespaceId;
use kvorum_catalog::testing::TestClock;
use kvorum_engine::Parts;
use kvorum_engine::fs::sim::SimFs;
use kvorum_model::{Args, Reply, resolve};
use std::sync::Arc;

/// A node with one client.
pub(super) struct Side {
    pub(super) node: Node,
    session: Session,
}

impl Side {
    pub(super) fn new() -> Side {
        Side::with_memory(64 << 20)
    }

    pub(super) fn with_memory(bytes: u64) -> Side {
        Side::on(SimFs::new(1), |settings| settings.memory_bytes = bytes)
    }

    /// Creates a node whose caches of sorted sets may use this much memory.
    pub(super) fn with_rank_memory(bytes: u64) -> Side {
        Side::on(SimFs::new(1), |settings| {
            (settings.memory_bytes, settings.ranks.bytes_max) = (64 << 20, Some(bytes));
        })
    }

    /// Creates a node that evaluates every command under the latches, however many elements it needs.
    pub(super) fn without_long_commands(memory_bytes: u64) -> Side {
        Side::on(SimFs::new(1), |settings| {
            (settings.memory_bytes, settings.short_elements_max) = (memory_bytes, usize::MAX);
        })
    }

    /// Creates a node whose files are never in the page cache.
    pub(super) fn cold(memory_bytes: u64) -> Side {
        let fs = SimFs::new(1);
        fs.set_cold_reads(1);
        Side::on(fs, |settings| settings.memory_bytes = memory_bytes)
    }

    fn on(fs: SimFs, configure: impl FnOnce(&mut NodeSettings)) -> Side {
        let mut settings = NodeSettings::new("/data");
        configure(&mut settings);
        let storage = Parts::new(Arc::new(fs), TestClock::at(1_780_000_000_000));
        let parts = NodeParts { storage, seed: 1, background_threads: false };
        Side { node: Node::open_with(settings, parts).unwrap(), session: Session::new() }
    }

    pub(super) fn run(&mut self, line: &str) -> Reply {
        self.run_together(&[line]).remove(0)
    }

    /// Runs commands as one input buffer and returns their replies.
    pub(super) fn run_together(&mut self, lines: &[&str]) -> Vec<Reply> {
        let words: Vec<Vec<_>> =
            lines.iter().map(|line| line.split(' ').map(str::as_bytes).collect()).collect();
        let request = |words| {
            let args = Args::new(words);
            Request { namespace: NamespaceId::ZERO, spec: resolve(args).unwrap(), args }
        };
        let requests: Vec<_> = words.iter().map(|words| request(words)).collect();
        let mut replies = Vec::new();
        while let Some(rest) = requests.get(replies.len()..).filter(|rest| !rest.is_empty()) {
            if let Some(prefetch) = self.node.execute(&mut self.session, rest, &mut replies).blocked {
                self.session.resume(prefetch.run());
            }
        }
        replies
    }

    /// Starts a command of another client and returns its reply, or the prefetch that it waits for.
    pub(super) fn begin(&self, session: &mut Session, words: &[&[u8]]) -> Result<Reply, Prefetch> {
        let (args, mut replies) = (Args::new(words), Vec::new());
        let request = Request { namespace: NamespaceId::ZERO, spec: resolve(args).unwrap(), args };
        self.node
            .execute(session, &[request], &mut replies)
            .blocked
            .map_or_else(|| Ok(replies.remove(0)), Err)
    }

    /// Runs a command and returns its reply and the number of element entries examined.
    pub(super) fn counted(&mut self, line: &str) -> (Reply, u64) {
        let before = LOOKED_AT.get();
        let reply = self.run(line);
        (reply, LOOKED_AT.get() - before)
    }
}
