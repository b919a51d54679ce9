//! The workloads that use lists as job queues.

use super::workload::Workload;
use crate::clients::http::TIMEOUT;
use crate::clients::resp::{Connection, Reply};
use crate::clients::{Client, words};
use crate::dice::Dice;
use crate::node::RESP_PORT;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

const QUEUES: [&str; 3] = ["queue:0", "queue:1", "queue:2"];

pub(super) struct Queues {
    /// The jobs that were pushed and not delivered.
    waiting: RefCell<BTreeSet<String>>,
    /// The number of acknowledged jobs in each queue that no consumer has claimed.
    unclaimed: [Cell<usize>; QUEUES.len()],
}

impl Workload for Queues {
    const ACTORS: usize = 3;
    const PAUSE: [f64; 2] = [0.0, 0.2];

    async fn prepare(_: &mut Client<'_>) -> Queues {
        Queues { waiting: RefCell::default(), unclaimed: Default::default() }
    }

    async fn step(&self, client: &mut Client<'_>, _: usize) {
        let index = client.rng.usize(..QUEUES.len());
        let (queue, unclaimed) = (QUEUES[index], &self.unclaimed[index]);
        // A pop that finds nothing is not remembered, so a delayed attempt could take a later job. Therefore a
        // consumer first claims one of the acknowledged jobs.
        if unclaimed.get() == 0 || client.rng.chance(0.45) {
            let job = client.unique();
            self.waiting.borrow_mut().insert(job.clone());
            client.write_once(&[words!["LPUSH", queue, job]]).await;
            return unclaimed.update(|count| count + 1);
        }
        unclaimed.update(|count| count - 1);
        let target =
            client.rng.chance(0.25).then(|| (index + client.rng.usize(1..QUEUES.len())) % QUEUES.len());
        let command = match (target, client.rng.bool()) {
            (Some(target), true) => words!["BRPOPLPUSH", queue, QUEUES[target], 2],
            (Some(target), false) => words!["RPOPLPUSH", queue, QUEUES[target]],
            (None, true) => words!["BRPOP", queue, 2],
            (None, false) => words!["RPOP", queue],
        };
        let reply = client.write_once(std::slice::from_ref(&command)).await;
        let job = reply.items().last().unwrap_or(&reply).text();
        let is_valid = job.is_some_and(|job| target.is_some() || self.waiting.borrow_mut().remove(job));
        client.require(is_valid, || format!("{command:?} returned {reply:?}, which is no waiting job"));
        target.inspect(|&target| self.unclaimed[target].update(|count| count + 1));
    }

    async fn check(&self, client: &mut Client<'_>) {
        let lists = client.retry_all(&QUEUES.map(|queue| words!["LRANGE", queue, 0, -1])).await;
        let mut found: Vec<_> = lists.iter().flat_map(Reply::texts).collect();
        found.sort();
        let waiting = self.waiting.take();
        client.require(waiting.iter().eq(&found), || {
            format!("the queues have {found:?} instead of {waiting:?}")
        });
    }
}

/// Numbers the jobs itself, so that the queue holds consecutive numbers whichever pushes have taken effect.
const PUSH: &str = "local job = redis.call('INCR', KEYS[2]) redis.call('LPUSH', KEYS[1], job) return job";
const POP: &str = "return redis.call('RPOP', KEYS[1])";
const WORKER_QUEUE: &str = "{worker}:queue";
const WORKER_COUNTER: &str = "{worker}:jobs";

/// One shared connection of a job library, without request ids.
pub(super) struct Worker {
    last_delivered: Cell<i64>,
    /// The number of pops with an unknown outcome that no gap has been attributed to.
    uncertain: Cell<i64>,
    /// The jobs that were never delivered, and so must have been taken by pops with an unknown outcome.
    skipped: RefCell<BTreeSet<i64>>,
    /// The number of blocking pops with an unknown outcome. The node may later push back the job of each.
    returnable: Cell<usize>,
}

impl Worker {
    fn deliver(&self, client: &Client<'_>, job: i64) {
        if self.returnable.get() > 0 && self.skipped.borrow_mut().remove(&job) {
            return self.returnable.update(|count| count - 1);
        }
        let (last, uncertain) = (self.last_delivered.replace(job), self.uncertain.get());
        let gap = job - last - 1;
        client.require((0..=uncertain).contains(&gap), || {
            format!("job {job} follows {last} after {uncertain} uncertain pops")
        });
        self.uncertain.set(uncertain - gap);
        self.skipped.borrow_mut().extend(last + 1..job);
    }
}

impl Workload for Worker {
    const ACTORS: usize = 1;
    const PAUSE: [f64; 2] = [0.0, 0.15];

    async fn prepare(_: &mut Client<'_>) -> Worker {
        Worker {
            last_delivered: Cell::new(0),
            uncertain: Cell::new(0),
            skipped: RefCell::default(),
            returnable: Cell::new(0),
        }
    }

    async fn step(&self, client: &mut Client<'_>, _: usize) {
        let push = words!["EVAL", PUSH, 2, WORKER_QUEUE, WORKER_COUNTER];
        let pops = [
            words!["RPOP", WORKER_QUEUE],
            words!["EVAL", POP, 1, WORKER_QUEUE],
            words!["BRPOP", WORKER_QUEUE, 0.01],
        ];
        let draw = |_| if client.rng.bool() { push.clone() } else { client.rng.pick(&pops) };
        let commands: Vec<_> = (0..8).map(draw).collect();
        let replies = client.attempt(&commands).await;
        for (index, command) in commands.iter().enumerate().filter(|(_, command)| **command != push) {
            match replies.as_ref().map(|replies| &replies[index]) {
                Some(reply) if reply.is_refusal() => {}
                None | Some(Reply::Error(_)) => {
                    self.uncertain.update(|count| count + 1);
                    self.returnable.update(|count| count + usize::from(command[0] == "BRPOP"));
                }
                Some(reply) => {
                    if let Some(job) = reply.items().last().unwrap_or(reply).number() {
                        self.deliver(client, job);
                    }
                }
            }
        }
    }

    async fn check(&self, client: &mut Client<'_>) {
        let replies =
            client.retry_all(&[words!["LRANGE", WORKER_QUEUE, 0, -1], words!["GET", WORKER_COUNTER]]).await;
        let next = replies[1].number().unwrap_or(0) + 1;
        let left = replies[0].items().iter().rev().filter_map(Reply::number);
        left.chain([next]).for_each(|job| self.deliver(client, job));
    }
}

/// The time that a node gets to notice a closed connection, which it takes for a reader during the first 250 ms.
const NOTICE_TIME: Duration = Duration::from_millis(600);
/// The time that it gets to put back a job that it has popped.
const PUT_BACK_TIME: Duration = Duration::from_secs(6);

/// Takes about two simulated seconds, because each reading of the clock takes time. With several groups,
/// `RANDOMKEY` locks the whole namespace meanwhile.
const BLOCKER: &str = "redis.call('RANDOMKEY') for key = 1, 8 do redis.call('INCR', 'abandoned:lock:' .. key) end \
    for _ = 1, ARGV[1] do os.clock() end";
const BLOCKER_ITERATIONS: u64 = 12_000;

#[derive(Debug)]
struct AbandonedQueue {
    key: String,
    /// The list to which its consumer moves jobs. Unlike a pop, a move is never undone.
    target: Option<String>,
    /// The node of its consumer.
    node: usize,
    connected: Duration,
    pushed: Duration,
}

pub(super) struct Abandoned(RefCell<Vec<AbandonedQueue>>);

impl Workload for Abandoned {
    /// The actors mostly sleep. Many are needed for some consumers to arrive at the start of a failover.
    const ACTORS: usize = 12;
    const PAUSE: [f64; 2] = [0.0, 0.8];

    async fn prepare(_: &mut Client<'_>) -> Abandoned {
        Abandoned(RefCell::default())
    }

    async fn step(&self, client: &mut Client<'_>, actor: usize) {
        if actor == 0 {
            // Each split or merge makes the script start again.
            client.timeout = 4 * TIMEOUT;
            client.attempt(&[words!["EVAL", BLOCKER, 0, BLOCKER_ITERATIONS]]).await;
            return client.sleep(Duration::from_secs(8)).await;
        }
        let (key, node, connected) = (client.unique(), client.any_node(), client.now());
        let stay_max = client.rng.pick(&[0.05, 0.05, 2.0]);
        let stay = client.rng.seconds(0.0, stay_max);
        let has_job = client.rng.chance(0.15);
        if has_job {
            client.write_once(&[words!["LPUSH", key, "early"]]).await;
        }
        let target = (!has_job && client.rng.bool()).then(|| format!("{{{key}}}:taken"));
        let pop =
            target.as_ref().map_or_else(|| words!["BRPOP", key, 0], |to| words!["BRPOPLPUSH", key, to, 0]);
        let world = &client.cluster.world;
        let consumer = async {
            let mut connection = Connection::open(world, node.address(RESP_PORT)).await?;
            connection.send(&[pop]).await?;
            world.sleep(stay).await;
            std::io::Result::Ok(())
        };
        world.timeout(TIMEOUT, consumer).await;
        client.sleep(NOTICE_TIME).await;
        client.write_once(&[words!["LPUSH", key, "job"]]).await;
        self.0.borrow_mut().push(AbandonedQueue {
            key,
            target,
            node: node.number,
            connected,
            pushed: client.now(),
        });
    }

    async fn check(&self, client: &mut Client<'_>) {
        for queue in self.0.take() {
            let mut jobs = client.retry(&[words!["LRANGE", queue.key, 0, -1]]).await.texts();
            // A job that was there before the consumer was either delivered to it, or stays at its place.
            jobs.pop_if(|job| job == "early");
            // As in Redis, a popped job is lost if the consumer's own node fails.
            let impaired =
                client.cluster.expectations.impaired_between(queue.connected, queue.pushed + PUT_BACK_TIME);
            let may_be_gone = match &queue.target {
                // Any fault can delay the cancellation until the move has run.
                Some(target) => {
                    !impaired.is_empty() && client.retry(&[words!["LLEN", target]]).await == 1.into()
                }
                None => impaired.contains(&queue.node),
            };
            let is_valid = jobs == ["job"] || jobs.is_empty() && may_be_gone;
            client.require(is_valid, || format!("{queue:?} holds {jobs:?}"));
        }
    }
}
