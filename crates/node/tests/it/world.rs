//! Running clusters for the integration tests, and connections to their nodes.

pub(crate) use crate::cluster_fixture::{TIMEOUT, World};
use crate::support::unpacked;
use kvorum_model::{PackedLimits, Reply};
use kvorum_node::{NamespaceId, Node, Request, SHARDS_DEFAULT, Session, TransactionOutcome, Watched};

impl World {
    pub(crate) async fn new() -> World {
        World::of(3).await
    }

    pub(crate) async fn of(nodes: usize) -> World {
        World::with(nodes, None).await
    }

    pub(crate) async fn with(nodes: usize, packed: Option<PackedLimits>) -> World {
        World::start(nodes, packed, SHARDS_DEFAULT).await
    }

    pub(crate) async fn with_databases(nodes: usize, database_shards: u16) -> World {
        World::start(nodes, None, database_shards).await
    }

    pub(crate) async fn with_spread_shards(nodes: usize) -> World {
        let world = World::of(nodes).await;
        world.spread_shards().await;
        world
    }

    async fn start(nodes: usize, packed: Option<PackedLimits>, database_shards: u16) -> World {
        let world = World::empty(move |settings| {
            settings.packed = packed;
            settings.database_shards = database_shards;
        });
        let world = world.found(nodes);
        world.wait_for_leaders().await;
        world
    }

    /// Returns the cluster once each shard of database 0 is a replica group of its own.
    pub(crate) async fn split(self) -> World {
        self.split_groups().await;
        self
    }

    /// Stops a node and starts it again on the same port.
    pub(crate) fn restart(&mut self, number: usize) {
        drop(self.nodes[number].take());
        self.open(number);
    }

    pub(crate) fn client(&self, number: usize) -> Client {
        Client { node: self.node(number).clone(), session: Session::new(), namespace: NamespaceId::ZERO }
    }
}

/// A connection to one of the nodes.
pub(crate) struct Client {
    pub(crate) node: Node,
    pub(crate) session: Session,
    pub(crate) namespace: NamespaceId,
}

pub(crate) fn words(line: &str) -> Vec<&[u8]> {
    line.split(' ').map(str::as_bytes).collect()
}

pub(crate) fn request<'r>(namespace: NamespaceId, words: &'r [&'r [u8]]) -> Request<'r> {
    Request::resolve(namespace, words).unwrap()
}

impl Client {
    /// Executes commands, separated by ` · `, as one buffer.
    pub(crate) async fn all(&mut self, lines: &str) -> Vec<Reply> {
        let words: Vec<Vec<&[u8]>> = lines.split(" · ").map(words).collect();
        let requests: Vec<_> = words.iter().map(|words| request(self.namespace, words)).collect();
        let serving = self.node.serve(&mut self.session, &requests);
        let replies = tokio::time::timeout(TIMEOUT, serving).await.expect("an answer");
        assert_eq!(replies.len(), requests.len());
        replies.into_iter().map(unpacked).collect()
    }

    pub(crate) async fn call(&mut self, line: &str) -> Reply {
        self.all(line).await.remove(0)
    }

    pub(crate) async fn code(&mut self, line: &str) -> String {
        code(&self.call(line).await)
    }

    pub(crate) async fn exec(&mut self, lines: &str, watched: &Watched) -> TransactionOutcome {
        let words: Vec<Vec<&[u8]>> = lines.split(" · ").map(words).collect();
        let requests: Vec<_> = words.iter().map(|words| request(self.namespace, words)).collect();
        match self.node.serve_transaction(&mut self.session, &requests, watched).await {
            TransactionOutcome::Done(replies) => {
                TransactionOutcome::Done(replies.into_iter().map(unpacked).collect())
            }
            other => other,
        }
    }

    /// Watches a key of the namespace.
    pub(crate) async fn watch(&self, key: &str) -> Watched {
        let mut watched = Watched::new();
        self.node.serve_watch(self.namespace, &[key.as_bytes()], &mut watched).await.unwrap();
        watched
    }
}

pub(crate) fn code(reply: &Reply) -> String {
    match reply {
        Reply::Error(error) => error.first_word().to_owned(),
        reply => panic!("not an error: {reply:?}"),
    }
}

pub(crate) fn number(reply: &Reply) -> i64 {
    match reply {
        Reply::Integer(number) => *number,
        reply => panic!("not a number: {reply:?}"),
    }
}

pub(crate) fn text(reply: &Reply) -> String {
    match reply {
        Reply::Bulk(bytes) => String::from_utf8(bytes.to_vec()).unwrap(),
        reply => panic!("not a text: {reply:?}"),
    }
}

pub(crate) fn list(reply: &Reply) -> &[Reply] {
    match reply {
        Reply::Array(list) => list,
        reply => panic!("not a list: {reply:?}"),
    }
}

pub(crate) fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(test);
}
