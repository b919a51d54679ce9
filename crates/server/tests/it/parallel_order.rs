//! The commands of a connection take effect in order, also while another connection runs on another thread.
//!
//! Each of two threads increments counters of its own and reads those of the other, in random pipelines. One order of
//! all commands must explain every reply. The threads call the node as a connection does, because a server would put
//! two connections on one thread.

use crate::client::start;
use crate::cluster::Cluster;
use kvorum_model::Reply;
use kvorum_node::{NamespaceId, Node, Request, Session, StringEncoding, TransactionOutcome, Watched};
use kvorum_testkit::sized;
use std::sync::Barrier;
use tokio::runtime::Runtime;

/// The ways to give `KEY` its `NEXT` value, and to read it. `MULTI` puts the command into a transaction.
const WRITES: [&str; 5] = [
    "INCR KEY",
    "SET KEY NEXT",
    "MSET KEY NEXT KEY:other 1",
    "EVAL return(redis.call('INCR',KEYS[1])) 1 KEY",
    "MULTI INCR KEY",
];
const READS: [&str; 5] = [
    "GET KEY",
    "GETRANGE KEY 0 -1",
    "MGET KEY KEY:other",
    "EVAL_RO return(redis.call('GET',KEYS[1])) 1 KEY",
    "MULTI GET KEY",
];

/// The number of counters. The even ones belong to the first thread.
const COUNTERS: usize = 4;

const ONE_PER_LINE: StringEncoding = StringEncoding { begin: |_, _| {}, end: b"\n", none: b"\n" };

#[derive(Debug, Clone, Copy)]
struct Access {
    counter: usize,
    is_write: bool,
    /// The value that was written or read.
    value: u64,
}

#[derive(Debug)]
struct Case {
    number: usize,
    write: &'static str,
    read: &'static str,
    databases: usize,
    pipelines: usize,
}

impl Case {
    fn command(&self, access: &Access) -> String {
        let form = if access.is_write { self.write } else { self.read };
        let key = format!(" {}:{}", self.number, access.counter);
        form.replace(" KEY", &key).replace("NEXT", &access.value.to_string())
    }

    fn database(&self, access: &Access) -> NamespaceId {
        // Each thread has a counter in each database.
        NamespaceId::numbered((access.counter / 2 % self.databases) as u16).unwrap()
    }

    /// Executes a pipeline, and fills in the values of its reads.
    async fn execute(&self, node: &Node, session: &mut Session, pipeline: &mut [Access]) {
        let is_transaction = |access: &Access| self.command(access).starts_with("MULTI");
        for part in pipeline.chunk_by_mut(|one, next| is_transaction(one) == is_transaction(next)) {
            let lines: Vec<String> =
                part.iter().map(|access| self.command(access).replace("MULTI ", "")).collect();
            let words: Vec<Vec<&[u8]>> =
                lines.iter().map(|line| line.split(' ').map(str::as_bytes).collect()).collect();
            let mut requests = Vec::new();
            for (access, words) in part.iter().zip(&words) {
                requests.push(Request::resolve(self.database(access), words).unwrap());
            }

            let replies = if is_transaction(&part[0]) {
                run_transaction(node, session, &requests).await
            } else {
                run_pipeline(node, session, &requests).await
            };

            for (access, reply) in part.iter_mut().zip(&replies) {
                assert!(!reply.is_error(), "{self:?}: {reply:?}");
                if !access.is_write {
                    access.value = value_of(reply);
                }
            }
        }
    }

    /// Returns the accesses of one thread, in the order in which it has sent them.
    fn run_thread(&self, node: &Node, runtime: &Runtime, thread: usize, start: &Barrier) -> Vec<Access> {
        let mut random = fastrand::Rng::with_seed((self.number * 2 + thread) as u64);
        let mut session = Session::new();
        let mut values = [0; COUNTERS];
        let mut history = Vec::new();

        start.wait();
        for _ in 0..self.pipelines {
            let mut pipeline = Vec::new();
            for _ in 0..random.usize(2..=5) {
                let counter = random.usize(..COUNTERS);
                // The fast path for writes needs a run of them.
                for _ in 0..random.choice([1, 1, 5]).unwrap() {
                    values[counter] += 1;
                    pipeline.push(Access {
                        counter,
                        is_write: counter % 2 == thread,
                        value: values[counter],
                    });
                }
            }
            runtime.block_on(Box::pin(self.execute(node, &mut session, &mut pipeline)));
            history.extend(pipeline);
        }
        history
    }
}

async fn run_transaction(node: &Node, session: &mut Session, requests: &[Request<'_>]) -> Vec<Reply> {
    match node.run_transaction(session, requests, &Watched::new()).await.unwrap().outcome {
        TransactionOutcome::Done(replies) => replies,
        other => panic!("{other:?}"),
    }
}

async fn run_pipeline(node: &Node, session: &mut Session, requests: &[Request<'_>]) -> Vec<Reply> {
    let mut buffer = Vec::new();
    if node.read_strings(session, requests, &mut buffer, &ONE_PER_LINE).answered == 0 {
        drop(node.read_strings_as_leader(session, requests, &mut buffer, &ONE_PER_LINE).await);
    }
    let lines = String::from_utf8(buffer).unwrap();
    let mut replies: Vec<Reply> = lines.lines().map(Reply::bulk).collect();

    replies.extend(node.run(session, &requests[replies.len()..]).await.unwrap().0);
    replies
}

fn value_of(reply: &Reply) -> u64 {
    match reply {
        Reply::Nil => 0,
        Reply::Bulk(text) if text.is_empty() => 0,
        Reply::Bulk(text) => std::str::from_utf8(text).unwrap().parse().unwrap(),
        Reply::Array(values) => value_of(&values[0]),
        Reply::Strings(values) => value_of(&values.unpack()),
        other => panic!("{other:?}"),
    }
}

/// Merges two histories into an order in which each read returns the last write. Each counter has one writer, so
/// no choice ever has to be undone.
fn assert_one_order(case: &Case, mut left: [&[Access]; 2]) {
    let mut values = [0; COUNTERS];
    while left.iter().any(|accesses| !accesses.is_empty()) {
        let can_go_next = |thread: &usize| match left[*thread].first() {
            Some(write) if write.is_write => {
                let next_read = left[1 - thread].iter().find(|read| read.counter == write.counter);
                next_read.is_none_or(|read| read.value >= write.value)
            }
            Some(read) => read.value == values[read.counter],
            None => false,
        };
        let Some(thread) = (0..2).find(can_go_next) else {
            let next = left.map(|accesses| &accesses[..accesses.len().min(8)]);
            panic!("{case:?}: after {values:?}, no order explains {next:?}");
        };

        let access = left[thread].split_off_first().unwrap();
        values[access.counter] = access.value;
    }
}

fn check_all_pairs(node: &Node, pipelines: usize) {
    let pairs = WRITES.into_iter().flat_map(|write| READS.map(|read| (write, read)));
    let cases = pairs.flat_map(|pair| [(pair, 1), (pair, 2)]);
    // Each thread polls its own commands. The runtime is shared, because a task may work for both threads.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for (number, ((write, read), databases)) in cases.enumerate() {
        let case = Case { number, write, read, databases, pipelines };
        let start = Barrier::new(2);
        std::thread::scope(|scope| {
            let other = scope.spawn(|| case.run_thread(node, &runtime, 1, &start));
            let own = case.run_thread(node, &runtime, 0, &start);
            assert_one_order(&case, [&own, &other.join().unwrap()]);
        });
    }
}

/// Regression: a read took no latch, and so ran before the batch with the earlier writes of its pipeline was stored.
#[test]
fn parallel_pipelines_take_effect_in_order_on_one_node() {
    check_all_pairs(&start().node, sized(20, 80));
}

#[test]
fn parallel_pipelines_take_effect_in_order_at_a_leader() {
    let cluster = Cluster::new();
    cluster.connect(0).script(&[("SET first 1", "+OK|"), ("SELECT 1", "+OK|"), ("SET first 1", "+OK|")]);
    let groups = cluster.server(0).node.cluster_status().unwrap().groups;
    let leader = groups.into_iter().find(|group| group.namespace == "0").unwrap().leader.unwrap();

    check_all_pairs(&cluster.server(leader[1..].parse().unwrap()).node, sized(1, 6));
}
