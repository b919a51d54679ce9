//! A node in a temporary directory, and a client that drives it as the server does.

pub(crate) use kvorum_catalog::testing::TestClock;
use kvorum_engine::fs::{Fs, StdFs};
use kvorum_engine::{Clock, Parts};
use kvorum_model::{ErrorReply, Reply};
use kvorum_node::{
    Commit, Durability, NamespaceId, Node, NodeParts, NodeSettings, Request, Result, Session, Step,
    TransactionOutcome, Watched,
};
use kvorum_testkit::until_some;
use std::sync::Arc;
use tempfile::TempDir;

/// A day in 2026.
pub(crate) const NOW: u64 = 1_780_000_000_000;

/// A temporary directory and a clock, on which nodes are opened one after the other.
pub(crate) struct World {
    _dir: TempDir,
    pub(crate) clock: Arc<TestClock>,
    pub(crate) settings: NodeSettings,
}

impl World {
    pub(crate) fn new() -> World {
        let dir = TempDir::new().unwrap();
        let mut settings = NodeSettings::new(dir.path().join("data"));
        settings.durability = Durability::Written;
        settings.memory_bytes = 32 << 20;
        World { _dir: dir, clock: TestClock::at(NOW), settings }
    }

    pub(crate) fn open(&self) -> Node {
        open(&self.settings, &self.clock)
    }
}

pub(crate) fn open(settings: &NodeSettings, clock: &Arc<TestClock>) -> Node {
    try_open(settings, clock, Arc::new(StdFs)).unwrap()
}

pub(crate) fn try_open(settings: &NodeSettings, clock: &Arc<TestClock>, fs: Arc<dyn Fs>) -> Result<Node> {
    let storage = Parts::new(fs, Arc::clone(clock) as Arc<dyn Clock>);
    Node::open_with(settings.clone(), NodeParts { storage, seed: 7, background_threads: false })
}

/// A connection.
pub(crate) struct Client {
    pub(crate) node: Node,
    pub(crate) namespace: NamespaceId,
    pub(crate) session: Session,
    pub(crate) watched: Watched,
    /// The number of prefetches from disk.
    pub(crate) fetches: usize,
}

pub(crate) type Words = Vec<Vec<u8>>;

/// Parses commands that are separated by `;`, with words separated by white space.
pub(crate) fn parse(text: &str) -> Vec<Words> {
    let commands = text.split(';').map(str::trim).filter(|command| !command.is_empty());
    commands
        .map(|command| command.split_whitespace().map(|word| word.as_bytes().to_vec()).collect())
        .collect()
}

impl Client {
    pub(crate) fn new(node: &Node) -> Client {
        Client {
            node: node.clone(),
            namespace: NamespaceId::ZERO,
            session: Session::new(),
            watched: Watched::new(),
            fetches: 0,
        }
    }

    pub(crate) fn of(node: &Node, namespace: &str) -> Client {
        Client { namespace: node.namespace(namespace.as_bytes()).unwrap(), ..Client::new(node) }
    }

    /// Executes a pipelined buffer, waits until it is durable, and returns the replies.
    pub(crate) fn pipeline(&mut self, commands: &[Words]) -> Vec<Reply> {
        self.try_pipeline(commands).unwrap()
    }

    /// Like `pipeline`, but returns an error if the writes may not have become durable.
    pub(crate) fn try_pipeline(&mut self, commands: &[Words]) -> Result<Vec<Reply>> {
        let words: Vec<Vec<&[u8]>> =
            commands.iter().map(|words| words.iter().map(Vec::as_slice).collect()).collect();
        let requests: Vec<_> = words.iter().map(|words| request(self.namespace, words)).collect();
        let mut replies = Vec::new();
        // A write that waits for the keys of another client is blocked until their hold lapses.
        until_some("the pipeline has ended", || self.advance(&requests, &mut replies).transpose())?;
        Ok(replies.into_iter().map(unpacked).collect())
    }

    /// Makes a limited number of attempts at the requests that have no reply yet. Returns `None` if some remain.
    fn advance(&mut self, requests: &[Request<'_>], replies: &mut Vec<Reply>) -> Result<Option<()>> {
        for _ in 0..10_000 {
            let done = replies.len();
            if done == requests.len() {
                return Ok(Some(()));
            }

            let progress = self.node.execute(&mut self.session, &requests[done..], replies);
            assert_eq!(replies.len(), done + progress.executed);
            progress.commit.map_or(Ok(()), Commit::wait)?;
            if let Some(prefetch) = progress.blocked {
                self.fetches += 1;
                self.session.resume(prefetch.run());
            }
        }
        Ok(None)
    }

    pub(crate) fn run(&mut self, text: &str) -> Vec<Reply> {
        self.pipeline(&parse(text))
    }

    /// Executes commands and returns their replies as text.
    pub(crate) fn text(&mut self, commands: &str) -> String {
        self.run(commands).iter().map(show).collect::<Vec<_>>().join(" ")
    }

    pub(crate) fn get(&mut self, key: &[u8]) -> Option<Vec<u8>> {
        match self.pipeline(&[vec![b"GET".to_vec(), key.to_vec()]]).remove(0) {
            Reply::Bulk(value) => Some(value.to_vec()),
            Reply::Nil => None,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn watch(&mut self, keys: &[&[u8]]) {
        let (node, namespace, mut watched) =
            (self.node.clone(), self.namespace, std::mem::take(&mut self.watched));
        self.until_done(|session| node.watch(session, namespace, keys, &mut watched)).unwrap();
        self.watched = watched;
    }

    /// Repeats `attempt` until its data is in memory.
    fn until_done<T>(&mut self, mut attempt: impl FnMut(&mut Session) -> Step<T>) -> T {
        loop {
            match attempt(&mut self.session) {
                Step::Done(done) => return done,
                Step::Blocked(prefetch) => {
                    self.fetches += 1;
                    self.session.resume(prefetch.run());
                }
                Step::Elsewhere => panic!("a node without a cluster has no others"),
            }
        }
    }

    /// Executes the commands as a transaction. Returns `None` if a watched key has changed.
    pub(crate) fn exec(&mut self, text: &str) -> Option<Vec<Reply>> {
        self.try_exec(&parse(text)).unwrap()
    }

    pub(crate) fn try_exec(&mut self, commands: &[Words]) -> Result<Option<Vec<Reply>>, ErrorReply> {
        let words: Vec<Vec<&[u8]>> =
            commands.iter().map(|words| words.iter().map(Vec::as_slice).collect()).collect();
        let requests: Vec<_> = words.iter().map(|words| request(self.namespace, words)).collect();
        let (node, watched) = (self.node.clone(), std::mem::take(&mut self.watched));
        let done = self.until_done(|session| node.transaction(session, &requests, &watched));
        done.commit.map_or(Ok(()), Commit::wait).map_err(|error| error.error_reply())?;
        match done.outcome {
            TransactionOutcome::Done(replies) => Ok(Some(replies)),
            TransactionOutcome::Changed => Ok(None),
            TransactionOutcome::Error(error) => Err(error),
        }
    }

    pub(crate) fn exec_text(&mut self, commands: &str) -> String {
        let replies = self.exec(commands);
        replies.map_or("changed".into(), |replies| replies.iter().map(show).collect::<Vec<_>>().join(" "))
    }

    /// The version of a key.
    pub(crate) fn version(&mut self, key: &str) -> u64 {
        match self.run(&format!("GETV {key}")).remove(0) {
            Reply::Array(parts) => match &parts[1] {
                Reply::Bulk(version) => std::str::from_utf8(version).unwrap().parse().unwrap(),
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        }
    }
}

pub(crate) fn request<'a>(namespace: NamespaceId, words: &'a [&'a [u8]]) -> Request<'a> {
    Request::resolve(namespace, words).unwrap()
}

/// Converts packed strings to an ordinary array, which is what a client sees.
pub(crate) fn unpacked(reply: Reply) -> Reply {
    match reply {
        Reply::Strings(strings) => strings.unpack(),
        other => other,
    }
}

/// Formats a reply compactly.
pub(crate) fn show(reply: &Reply) -> String {
    match reply {
        Reply::Ok => "OK".into(),
        Reply::Simple(text) => text.to_string(),
        Reply::Error(error) => format!("-{error}"),
        Reply::Integer(number) => number.to_string(),
        Reply::Bulk(bytes) => bytes.escape_ascii().to_string(),
        Reply::Nil | Reply::NilArray => "nil".into(),
        Reply::Array(parts) => format!("[{}]", parts.iter().map(show).collect::<Vec<_>>().join(" ")),
        Reply::Strings(strings) => show(&strings.unpack()),
        other => format!("{other:?}"),
    }
}
