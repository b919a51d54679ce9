//! A seeded model of calls. It drives the real slots, records and closed calls over an abstract log, in which messages
//! are lost and delayed, leaders change, and two shards are split and merged.

use super::Call;
use super::closed::ClosedCalls;
use super::local::{KeptBytes, LocalRecords};
use super::record::{CallPosition, CallRecorder, RecordSettings, SHORT_BYTES_MAX, recorded_outcomes};
use super::slots::CallSlots;
use crate::route::wire::forward_codec::CommandOutcome;
use bytes::Bytes;
use kvorum_catalog::{ShardId, ShardRange};
use kvorum_execute::codec::DecodeError;
use kvorum_execute::idempotency::IdempotencyRecord;
use kvorum_execute::leader::{Evaluated, Item};
use kvorum_model::Reply;
use kvorum_sync::Epoch;
use kvorum_testkit::seeds;
use std::collections::BTreeMap;

const COMMANDS: usize = 24;

/// A rule of the protocol that a run leaves out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    ClosedCallsRun,
    LaterEpochsRun,
    EarlierEpochsClose,
    PendingItemsAreIgnored,
    AnyShardIsAsked,
    LocalRecordsAreIgnored,
}

/// A log item: the commands that it executes, and its records.
type Entry = (Vec<usize>, Vec<(ShardId, Vec<u8>, Bytes)>);

#[derive(Default)]
struct Group {
    epoch: u32,
    leader: usize,
    pending: Vec<Entry>,
}

/// A call on its way, or between two rounds on its leader.
struct Sent {
    call: Call,
    to: usize,
    commands: std::ops::Range<usize>,
    done: usize,
    recorder: CallRecorder,
    /// Set for a call to node 0, which is the gateway node.
    local: Option<LocalRecords>,
    /// The epoch of the call's last round. Its items are chained, so it cannot continue in another.
    ran_in: Option<u32>,
}

struct World {
    bug: Option<Bug>,
    random: fastrand::Rng,
    /// The shard of each command, and whether it has an effect.
    commands: Vec<(u16, bool)>,
    /// One group for both shards, or one for each.
    groups: Vec<Group>,
    closed: [ClosedCalls; 2],
    slots: CallSlots,
    network: Vec<Sent>,
    executed: Vec<usize>,
    records: BTreeMap<(ShardId, Vec<u8>), Bytes>,
    /// The gateway node's call, and the number of commands that have their replies.
    open: Option<Call>,
    answered: usize,
    local: Option<LocalRecords>,
}

fn shard(index: u16) -> ShardId {
    ShardId { namespace: 0, index }
}

/// Returns a reply that identifies its command. Every third one makes its record long.
fn reply_to(command: usize) -> Reply {
    match command % 3 {
        0 => Reply::Bulk(vec![command as u8; SHORT_BYTES_MAX].into()),
        _ => Reply::Integer(command as i64),
    }
}

impl World {
    fn group_of(&self, index: u16) -> usize {
        usize::from(index) % self.groups.len()
    }

    fn send(&mut self) {
        let home = self.commands[self.answered].0;
        let group = self.group_of(home);
        let count =
            self.commands[self.answered..].iter().take_while(|(of, _)| self.group_of(*of) == group).count();
        // The map may be behind, or may name a leader that has not begun its epoch.
        let epoch = (self.groups[group].epoch + self.random.u32(..3)).saturating_sub(1);
        let call = self.slots.begin(shard(home), Epoch::new(epoch).unwrap());
        let (to, commands) = (self.random.usize(..2), self.answered..self.answered + count);
        self.local = (to == 0).then(|| LocalRecords::new(&KeptBytes::default()));
        self.network.push(Sent {
            call,
            to,
            commands,
            done: 0,
            recorder: CallRecorder::default(),
            local: self.local.clone(),
            ran_in: None,
        });
        self.open = Some(call);
    }

    /// Executes one round of a call, if its node leads all of its shards and admits it.
    fn execute(&mut self, at: usize) {
        let mut sent = self.network.swap_remove(at);
        let home = self.commands[sent.commands.start].0;
        let group = self.group_of(home);
        let Group { epoch, leader, .. } = self.groups[group];
        let is_own = sent.commands.clone().all(|command| self.group_of(self.commands[command].0) == group);
        let checked = match self.bug {
            Some(Bug::LaterEpochsRun) => Call { epoch: Epoch::new(epoch).unwrap(), ..sent.call },
            Some(Bug::ClosedCallsRun) => Call { number: u64::MAX, ..sent.call },
            _ => sent.call,
        };
        let is_admitted =
            self.closed[sent.to].check(shard(home), Epoch::new(epoch).unwrap(), &checked).is_ok();
        if leader != sent.to || !is_own || !is_admitted || sent.ran_in.is_some_and(|before| before != epoch) {
            return;
        }
        let (first, left) = (sent.commands.start + sent.done, sent.commands.len() - sent.done);
        let (mut done, mut entries) = (Vec::new(), Vec::<Entry>::new());
        for command in (first..).take(self.random.usize(1..=left)) {
            let has_effect = self.commands[command].1;
            if has_effect && (entries.is_empty() || self.random.bool()) {
                entries.push(Entry::default());
            }
            entries.last_mut().filter(|_| has_effect).into_iter().for_each(|entry| entry.0.push(command));
            done.push(Evaluated { reply: reply_to(command), item: has_effect.then(|| entries.len() - 1) });
        }
        let mut items: Vec<Item<'_>> = entries.iter().map(|_| Item::default()).collect();
        let settings = RecordSettings { shard: shard(home), expires_at: 0, batch_bytes_max: 1 << 20 };
        let position = |at: usize| {
            (at < left).then(|| CallPosition {
                call: &sent.call,
                index: (sent.done + at) as u32,
                local: sent.local.as_ref(),
            })
        };
        sent.recorder.record(settings, |_| false, position, &done, &mut items);
        for (entry, item) in entries.iter_mut().zip(items) {
            let is_short =
                |(_, record): &(ShardId, IdempotencyRecord)| record.value.len() <= 8 + SHORT_BYTES_MAX;
            assert!(sent.local.is_none() || item.records.iter().all(is_short));
            entry.1.extend(
                item.records.into_iter().map(|(shard, record)| (shard, record.key, record.value.into())),
            );
        }
        self.groups[group].pending.append(&mut entries);
        (sent.done, sent.ran_in) = (sent.done + done.len(), Some(epoch));
        self.network.extend((sent.done < sent.commands.len()).then_some(sent));
    }

    fn commit(&mut self, group: usize, count: usize) {
        for (commands, records) in self.groups[group].pending.drain(..count) {
            self.executed.extend(commands);
            self.records.extend(records.into_iter().map(|(shard, key, value)| ((shard, key), value)));
        }
    }

    /// Begins a new epoch, which keeps a prefix of the pending items, and may split or merge the groups.
    fn change_leaders(&mut self) {
        for group in 0..self.groups.len() {
            let kept = self.random.usize(..=self.groups[group].pending.len());
            self.commit(group, kept);
        }
        let epoch = self.groups.iter().map(|group| group.epoch).max().unwrap() + 1;
        let count = self.random.usize(1..=2);
        self.groups = (0..count)
            .map(|_| Group { epoch, leader: self.random.usize(..2), pending: Vec::new() })
            .collect();
    }

    /// Closes the open call, as the gateway node does after a timeout. Returns `false` if a reply is wrong.
    fn close(&mut self, call: Call) -> bool {
        let home = if self.bug == Some(Bug::AnyShardIsAsked) { 0 } else { self.commands[self.answered].0 };
        let group = self.group_of(home);
        let Group { epoch, leader, .. } = self.groups[group];
        let shards = if self.groups.len() == 1 {
            ShardRange { first: shard(0), count: 2 }
        } else {
            shard(home).into()
        };
        let is_closed = self.closed[leader].close(shards, shard(home), Epoch::new(epoch).unwrap(), &call);
        if !is_closed && self.bug != Some(Bug::EarlierEpochsClose) {
            return true;
        }
        if self.bug != Some(Bug::PendingItemsAreIgnored) {
            self.commit(group, self.groups[group].pending.len());
        }
        let get = |key: &[u8]| Ok::<_, DecodeError>(self.records.get(&(shard(home), key.to_vec())).cloned());
        let mut outcomes = recorded_outcomes(&call, get).unwrap();
        if let Some(local) = self.local.take().filter(|_| self.bug != Some(Bug::LocalRecordsAreIgnored)) {
            local.complete(&mut outcomes);
        }
        let expected = (self.answered..).map(|command| CommandOutcome::Reply(reply_to(command)));
        let is_right = expected.take(outcomes.len()).eq(outcomes.iter().cloned());
        self.answered += outcomes.len();
        self.slots.finish(call);
        self.open = None;
        is_right
    }
}

/// Returns whether each write was executed exactly once and in order, and got its own reply.
fn is_correct(seed: u64, bug: Option<Bug>) -> bool {
    let mut random = fastrand::Rng::with_seed(seed);
    // The last command of each run in one shard has an effect, because only records end a call in this model.
    let shards: Vec<u16> = (0..COMMANDS).map(|_| u16::from(random.u8(..4) == 0)).collect();
    let commands = (0..COMMANDS)
        .map(|at| (shards[at], shards.get(at + 1) != Some(&shards[at]) || random.bool()))
        .collect();
    let (closed, slots, network, executed, records) = Default::default();
    let groups = vec![Group { epoch: 1, ..Group::default() }];
    let mut world = World {
        bug,
        random,
        commands,
        groups,
        closed,
        slots,
        network,
        executed,
        records,
        open: None,
        answered: 0,
        local: None,
    };
    for _ in 0..100_000 {
        match (world.random.u8(..12), world.open) {
            (_, None) if world.answered >= COMMANDS && world.network.is_empty() => break,
            (0..=3, None) if world.answered < COMMANDS => world.send(),
            (0..=2, Some(call)) if !world.close(call) => return false,
            (4..=8, _) if !world.network.is_empty() => {
                let at = world.random.usize(..world.network.len());
                world.execute(at);
            }
            (9, _) => world.change_leaders(),
            _ => {}
        }
    }
    (0..world.groups.len()).for_each(|group| world.commit(group, world.groups[group].pending.len()));
    world.executed.iter().copied().eq((0..COMMANDS).filter(|command| world.commands[*command].1))
}

#[test]
fn each_write_runs_exactly_once_and_in_order() {
    assert_eq!(seeds(1_000).find(|seed| !is_correct(*seed, None)), None);
}

#[test]
fn each_rule_is_needed() {
    use Bug::{
        AnyShardIsAsked, ClosedCallsRun, EarlierEpochsClose, LaterEpochsRun, LocalRecordsAreIgnored,
        PendingItemsAreIgnored,
    };
    for bug in [
        ClosedCallsRun,
        LaterEpochsRun,
        EarlierEpochsClose,
        PendingItemsAreIgnored,
        AnyShardIsAsked,
        LocalRecordsAreIgnored,
    ] {
        assert!(seeds(1_000).any(|seed| !is_correct(seed, Some(bug))), "{bug:?} goes unnoticed");
    }
}
