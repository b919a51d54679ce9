//! The clients of a namespace and its standby. They write to both, so that a write which the wrong one accepts is missed.

use crate::clients::Client;
use crate::clients::resp::{Command, Reply};
use crate::clients::words;
use crate::cluster::Cluster;
use crate::concurrency::all;
use crate::dice::Dice;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

const SCRIPT: &str = include_str!("regions.lua");
/// Each id is added to two neighbouring sets in one transaction, or else only to the last set.
const SETS: usize = 5;

pub(super) struct Load<'c> {
    pub(super) sides: [&'c Cluster; 2],
    pub(super) namespace: &'static str,
    pub(super) is_running: Cell<bool>,
    /// The side whose writes may be lost, because its standby is being promoted.
    pub(super) doomed: Cell<Option<usize>>,
    acknowledged: RefCell<BTreeSet<String>>,
    /// The request ids that were acknowledged during this step.
    request_ids: RefCell<Vec<String>>,
    /// The highest number of scripts that each side has shown.
    counts: [Cell<i64>; 2],
}

fn script() -> Command {
    words!["EVAL", SCRIPT, 9, "count", "digest", "text", "hash", "set", "zset", "list", "stream", "copy"]
}

fn increment_once(id: &str) -> [Command; 2] {
    [words!["CLIENT", "REQUESTID", id], words!["INCR", format!("once:{id}")]]
}

fn atomically(commands: impl Iterator<Item = Command>) -> Vec<Command> {
    [words!["MULTI"]].into_iter().chain(commands).chain([words!["EXEC"]]).collect()
}

/// Sends `STANDBY WAIT`, and returns whether it has confirmed the earlier writes.
pub(super) async fn has_waited(client: &mut Client<'_>) -> bool {
    // A side that is not linked yet, or has just rejoined, has no standby to wait for.
    let tolerated = std::mem::replace(&mut client.tolerated, &[""]);
    let replies = client.succeed(&[words!["STANDBY", "WAIT", 700]]).await;
    client.tolerated = tolerated;
    replies.is_some_and(|replies| replies[0].number() == Some(1))
}

impl<'c> Load<'c> {
    pub(super) fn new(sides: [&'c Cluster; 2], namespace: &'static str) -> Load<'c> {
        Load {
            sides,
            namespace,
            is_running: Cell::default(),
            doomed: Cell::default(),
            acknowledged: RefCell::default(),
            request_ids: RefCell::default(),
            counts: Default::default(),
        }
    }

    pub(super) fn client(&self, side: usize, name: &str) -> Client<'c> {
        let now = self.sides[side].world.now().as_micros();
        let mut client = Client::new(self.sides[side], &format!("{name}{side}-{now}"), self.namespace);
        (client.workload, client.tolerated) =
            ("standby", &["READONLY", "LOADING", "TRYAGAIN", "UNAVAILABLE", "UNKNOWN", "EXECABORT"]);
        client
    }

    /// Writes and reads at both sides while `is_running` is set.
    pub(super) async fn run(&self) {
        all((0..8).map(async |actor| {
            let side = actor % 2;
            let kind = ["script", "reader", "ids", "retrier"][actor / 2];
            let mut client = self.client(side, kind);
            while self.is_running.get() {
                match kind {
                    "ids" => self.add_id(&mut client, side).await,
                    "retrier" => self.send_with_request_id(&mut client).await,
                    _ => self.run_script(&mut client, side, kind == "script").await,
                }
                let pause = client.rng.seconds(0.0, if kind == "ids" { 0.1 } else { 0.4 });
                client.sleep(pause).await;
            }
        }))
        .await;
    }

    /// Returns whether an acknowledged write must survive: its side keeps its data, or it has waited for the standby.
    pub(super) async fn is_safe(&self, client: &mut Client<'_>, side: usize) -> bool {
        if self.doomed.get() != Some(side) {
            return true;
        }
        client.rng.chance(0.3) && has_waited(client).await
    }

    async fn send_with_request_id(&self, client: &mut Client<'_>) {
        let id = client.unique();
        if client.succeed(&increment_once(&id)).await.is_some() {
            self.request_ids.borrow_mut().push(id);
        }
    }

    /// Repeats the last requests of a step at the primary if the step `keeps_ids`. None may be executed again.
    pub(super) async fn retry_requests(&self, primary: usize, keeps_ids: bool) -> Result<(), String> {
        let mut client = self.client(primary, "retry");
        let ids = self.request_ids.borrow().clone();
        for id in ids.iter().filter(|_| keeps_ids) {
            let replies =
                client.succeed(&increment_once(id)).await.ok_or("the primary has refused a retry")?;
            client.require(replies[1].number() == Some(1), || format!("request {id} was executed twice"));
        }
        self.request_ids.borrow_mut().clear();
        Ok(())
    }

    async fn add_id(&self, client: &mut Client<'_>, side: usize) {
        let (id, set) = (client.unique(), client.rng.usize(..SETS));
        let add = |set| words!["SADD", format!("ids{set}"), id];
        let commands =
            if set == SETS - 1 { vec![add(set)] } else { atomically([set, set ^ 1].into_iter().map(add)) };
        if client.succeed(&commands).await.is_some() && self.is_safe(client, side).await {
            self.acknowledged.borrow_mut().insert(id);
        }
        if client.rng.chance(0.3)
            && let Some(replies) = client
                .succeed(&atomically((0..SETS - 1).map(|set| words!["SCARD", format!("ids{set}")])))
                .await
        {
            let sizes = replies[SETS].items();
            client.require(sizes.chunks(2).all(|pair| pair[0] == pair[1]), || {
                format!("a transaction is torn: {sizes:?}")
            });
        }
    }

    async fn run_script(&self, client: &mut Client<'_>, side: usize, writes: bool) {
        let (seed, before) = (writes.then(|| client.rng.u16(..).to_string()), self.counts[side].get());
        let Some(replies) = client.succeed(&[script().into_iter().chain(seed).collect()]).await else {
            return;
        };
        let (reply, count) = (&replies[0], replies[0].item(0).number().unwrap_or(0));
        client.require(count == 0 || reply.item(1) == reply.item(2), || {
            format!("the source never had this state: {reply:?}")
        });
        client
            .require(count >= before, || format!("the state has gone back from script {before} to {count}"));
        if self.doomed.get() != Some(side) {
            self.counts[side].update(|known| known.max(count));
        }
    }

    /// Fails until both sides have the same data. That must include every acknowledged write.
    pub(super) async fn compare(&self) -> Result<(), String> {
        let union =
            ["SUNION".to_owned()].into_iter().chain((0..SETS).map(|set| format!("ids{set}"))).collect();
        let (reads, mut states) =
            ([union, script(), words!["DBSIZE"]], Vec::<(BTreeSet<String>, Vec<Reply>)>::new());
        for side in 0..2 {
            let mut replies =
                self.client(side, "compare").succeed(&reads).await.ok_or("a side cannot be read")?;
            states.push((replies.remove(0).texts().into_iter().collect(), replies));
        }
        if states[0] != states[1] {
            let ids = states[0].0.symmetric_difference(&states[1].0).count();
            return Err(format!(
                "{ids} ids differ, and the states are {:?} and {:?}",
                states[0].1, states[1].1
            ));
        }
        let acknowledged = self.acknowledged.borrow();
        let lost: Vec<_> = acknowledged.difference(&states[0].0).collect();
        self.client(0, "compare")
            .require(lost.is_empty(), || format!("acknowledged writes are lost: {lost:?}"));
        self.sides[0].report.note(&format!(
            "both sides have {} ids and {:?}",
            acknowledged.len(),
            states[0].1
        ));
        Ok(())
    }
}
