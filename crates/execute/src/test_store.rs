//! A standalone store on a simulated disk, with one connection, for unit tests.

use crate::base::node_parts::NodeParts;
use crate::counters::timings::Timings;
use crate::evaluate::collections::elements::LOOKED_AT;
use crate::evaluate::disk::prefetch::Prefetch;
use crate::evaluate::standalone::{execute, execute_by};
use crate::local_store::{LocalStore, store_settings};
use crate::session::{Request, Session};
use crate::settings::NodeSettings;
use kvorum_catalog::NamespaceId;
use kvorum_catalog::testing::TestClock;
use kvorum_engine::fs::sim::SimFs;
use kvorum_engine::{Durability, Parts, Store};
use kvorum_model::{Args, Reply, resolve};
use std::sync::Arc;

pub(crate) const NOW: u64 = 1_780_000_000_000;

pub(crate) fn open_store(
    fs: &SimFs,
    clock: &Arc<TestClock>,
    configure: impl FnOnce(&mut NodeSettings),
) -> LocalStore {
    let mut settings = NodeSettings::new("/data");
    settings.memory_bytes = 8 << 20;
    settings.durability = Durability::Written;
    configure(&mut settings);
    let storage = Parts::new(Arc::new(fs.clone()), Arc::clone(clock) as _);
    let parts = NodeParts { storage: storage.clone(), seed: 1, background_threads: false };
    let store = Store::open("/data", store_settings(&settings, &parts), storage).unwrap();
    LocalStore::open(settings, store, parts, Timings::default()).unwrap()
}

/// Calls `run` with a request for each line, whose words are separated by spaces.
pub(crate) fn with_requests<T>(
    namespace: NamespaceId,
    lines: &[impl AsRef<str>],
    run: impl FnOnce(&[Request<'_>]) -> T,
) -> T {
    let words: Vec<Vec<_>> =
        lines.iter().map(|line| line.as_ref().split(' ').map(str::as_bytes).collect()).collect();
    let request = |args| Request { namespace, spec: resolve(args).unwrap(), args };
    run(&Vec::from_iter(words.iter().map(|words| request(Args::new(words)))))
}

pub(crate) struct TestStore {
    pub(crate) local: Arc<LocalStore>,
    pub(crate) session: Session,
    pub(crate) fs: SimFs,
    pub(crate) clock: Arc<TestClock>,
}

impl TestStore {
    pub(crate) fn new(seed: u64) -> TestStore {
        TestStore::on(SimFs::new(seed), |_| {})
    }

    pub(crate) fn with_memory(bytes: u64) -> TestStore {
        TestStore::on(SimFs::new(1), |settings| settings.memory_bytes = bytes)
    }

    pub(crate) fn on(fs: SimFs, configure: impl FnOnce(&mut NodeSettings)) -> TestStore {
        let clock = TestClock::at(NOW);
        TestStore { local: Arc::new(open_store(&fs, &clock, configure)), session: Session::new(), fs, clock }
    }

    /// Closes the store, and opens it again with empty caches.
    pub(crate) fn restart(self) -> TestStore {
        self.local.store.close().unwrap();
        TestStore::on(self.fs.after_kill(), |_| {})
    }

    /// Executes one input buffer. Returns the replies, and whether any of them depended on a commit that was not
    /// yet durable. Waits for such commits if `waits` is set.
    pub(crate) fn execute(
        &mut self,
        namespace: NamespaceId,
        lines: &[impl AsRef<str>],
        is_direct: bool,
        waits: bool,
    ) -> (Vec<Reply>, bool) {
        let (mut replies, mut is_open) = (Vec::new(), false);
        let guard = self.local.standalone().unwrap();
        while replies.len() < lines.len() {
            let progress = with_requests(namespace, &lines[replies.len()..], |rest| {
                execute_by(&self.local, &mut self.session, rest, &mut replies, &guard, is_direct)
            });
            is_open |= progress.commit.is_some();
            if let Some(commit) = progress.commit.filter(|_| waits) {
                commit.wait().unwrap();
            }
            if let Some(prefetch) = progress.blocked {
                self.session.resume(prefetch.run());
            }
        }
        (replies, is_open)
    }

    /// Evaluates commands as one input buffer, without the fast paths.
    pub(crate) fn run_together(&mut self, lines: &[impl AsRef<str>]) -> Vec<Reply> {
        self.execute(NamespaceId::ZERO, lines, false, false).0
    }

    /// Runs a command. Strings in one buffer are returned as separate items, because a client cannot tell these forms apart.
    pub(crate) fn run(&mut self, line: &str) -> Reply {
        match self.run_together(&[line]).remove(0) {
            Reply::Strings(strings) => strings.unpack(),
            reply => reply,
        }
    }

    /// Starts a command of another connection, and returns its reply or the prefetch that it waits for.
    pub(crate) fn begin(&self, session: &mut Session, words: &[&[u8]]) -> Result<Reply, Prefetch> {
        let (args, mut replies) = (Args::new(words), Vec::new());
        let request = Request { namespace: NamespaceId::ZERO, spec: resolve(args).unwrap(), args };
        let guard = self.local.standalone().unwrap();
        let progress = execute(&self.local, session, &[request], &mut replies, &guard);
        progress.blocked.map_or_else(|| Ok(replies.remove(0)), Err)
    }

    /// Runs a command, and returns its reply and the number of element entries that it examined.
    pub(crate) fn counted(&mut self, line: &str) -> (Reply, u64) {
        let before = LOOKED_AT.get();
        (self.run(line), LOOKED_AT.get() - before)
    }
}
