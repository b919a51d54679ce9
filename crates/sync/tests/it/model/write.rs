//! The model's steps for single-phase writes, the commit index, and reads confirmed by a quorum round.

use super::epoch_change::prefix_end;
use super::state::{Leadership, MAJORITY, Message, Read, Role, SERIALS, State, bit, slots};
use super::step::Sync;

fn leading(model: &Sync, state: &State, member: usize) -> Option<Leadership> {
    let leader = &state.members[member];
    match leader.role {
        Role::Leading(leadership)
            if leader.pre_epoch == leadership.epoch || !model.rules.promise_stops_leader =>
        {
            Some(leadership)
        }
        _ => None,
    }
}

pub(crate) fn propose(model: &Sync, state: &State, leader: usize) -> Option<State> {
    let leadership = leading(model, state, leader)?;
    let member = &state.members[leader];
    let proposed = state.op_ids.iter().filter(|id| **id != 0).count();
    if proposed >= model.bounds.items
        || leadership.proposed >= model.bounds.writes
        || member.queued.is_some()
        || member.dead
    {
        return None;
    }
    let slot = model.slot(leadership.epoch, leadership.proposed);
    let mut next = state.clone();
    next.op_ids[slot] = if model.rules.unique_op_ids {
        leadership.epoch * SERIALS + leadership.proposed + 1
    } else {
        state.greatest_id(member.tail | member.tree | leadership.open).max(member.basis_end) + 1
    };
    // Each write depends on all pending ones, as a later write of the same session does.
    next.reads_of[slot] = leadership.open & !leadership.committed;
    let Role::Leading(after) = &mut next.members[leader].role else { return None };
    after.proposed += 1;
    after.open |= bit(slot);
    let slot = u8::try_from(slot).expect("eight slots");
    next.send(Message::Store { epoch: leadership.epoch, slot });
    emit(model, &mut next, leadership.epoch, slot, leader);
    Some(next)
}

/// Submits the record of an item at a member. Without a record queue, it becomes durable immediately.
fn emit(model: &Sync, state: &mut State, epoch: u8, slot: u8, at: usize) {
    state.members[at].queued = Some((epoch, slot));
    if !model.bounds.queue {
        become_durable(model, state, at);
    } else if !model.rules.acknowledge_durable {
        answer(model, state, epoch, slot, at);
    }
}

pub(crate) fn durable(model: &Sync, state: &State, at: usize) -> Option<State> {
    state.members[at].queued?;
    let mut next = state.clone();
    become_durable(model, &mut next, at);
    Some(next)
}

fn become_durable(model: &Sync, state: &mut State, at: usize) {
    let Some((epoch, slot)) = state.members[at].queued.take() else { return };
    let item = bit(usize::from(slot));
    let member = state.members[at];
    state.members[at].tail = state.put(member.tail, item);
    state.members[at].tree = state.put(member.tree, item);
    let still = member.pre_epoch == epoch && member.epoch == epoch;
    let leads_on = !model.rules.promise_stops_leader && member.role.epoch() == epoch;
    if still || leads_on || !model.rules.acknowledge_rechecked || !model.rules.store_after_adoption {
        answer(model, state, epoch, slot, at);
    }
}

/// Acknowledges a stored item: a follower sends a message, and the leader counts itself directly.
fn answer(model: &Sync, state: &mut State, epoch: u8, slot: u8, from: usize) {
    if let Role::Leading(leadership) = state.members[from].role
        && leadership.epoch == epoch
    {
        count(model, state, slot, from, from);
    } else {
        state.send(Message::Acknowledge { epoch, slot, from: u8::try_from(from).expect("three members") });
    }
}

pub(crate) fn store(model: &Sync, state: &State, epoch: u8, slot: u8, to: usize) -> Option<State> {
    let member = &state.members[to];
    let stands = member.pre_epoch == epoch && member.epoch == epoch;
    let early = !model.rules.store_after_adoption && member.pre_epoch == epoch;
    if !(stands || early) || member.queued.is_some() {
        return None;
    }
    let mut next = state.clone();
    let held = member.tail & bit(usize::from(slot)) != 0 || state.op_ids[usize::from(slot)] <= member.applied;
    if held {
        answer(model, &mut next, epoch, slot, to);
    } else {
        emit(model, &mut next, epoch, slot, to);
    }
    (next != *state).then_some(next)
}

pub(crate) fn acknowledge(
    model: &Sync,
    state: &State,
    message: Message,
    epoch: u8,
    slot: u8,
    from: u8,
    to: usize,
) -> Option<State> {
    if leading(model, state, to)?.epoch != epoch {
        return None;
    }
    let mut next = state.clone();
    next.take(message);
    count(model, &mut next, slot, usize::from(from), to);
    Some(next)
}

/// Counts an acknowledgement at the leader, and commits the items that a majority stores and whose
/// dependencies are committed.
fn count(model: &Sync, state: &mut State, slot: u8, from: usize, leader: usize) {
    let (op_ids, reads_of) = (state.op_ids, state.reads_of);
    let Role::Leading(leadership) = &mut state.members[leader].role else { return };
    leadership.acknowledged[usize::from(slot)] |= bit(from);
    let needed = if model.rules.commit_on_majority { MAJORITY } else { 1 };
    for slot in slots(leadership.open) {
        let stored = leadership.acknowledged[slot].count_ones() >= needed;
        let reads_done = reads_of[slot] & !leadership.committed == 0 || !model.rules.reads_bind;
        if stored && reads_done {
            leadership.committed |= bit(slot);
        }
    }
    let mut open: Vec<usize> = slots(leadership.open).collect();
    open.sort_by_key(|slot| op_ids[*slot]);
    for slot in open {
        if leadership.committed & bit(slot) == 0 {
            break;
        }
        leadership.point = leadership.point.max(op_ids[slot]);
    }
    let (epoch, point, committed) = (leadership.epoch, leadership.point, leadership.committed);
    for slot in slots(committed) {
        // Acknowledgements no longer matter once an item is committed.
        leadership.acknowledged[slot] = 0;
    }
    state.ghost.committed |= committed;
    if point > 0 {
        state.send(Message::CommitIndex { epoch, point });
    }
}

pub(crate) fn commit_index(model: &Sync, state: &State, epoch: u8, point: u8, to: usize) -> Option<State> {
    let member = &state.members[to];
    let own = member.pre_epoch == epoch && member.epoch == epoch;
    if !own && model.rules.commit_index_of_own_epoch {
        return None;
    }
    let within = if model.rules.checkpoint_within_prefix { prefix_end(model, state, to) } else { point };
    let applied = point.min(within);
    if applied <= member.applied {
        return None;
    }
    let mut next = state.clone();
    next.members[to].applied = applied;
    next.members[to].tail = state.where_id(member.tail, |id| id > applied);
    Some(next)
}

pub(crate) fn read(model: &Sync, state: &State, leader: usize) -> Option<State> {
    let leadership = leading(model, state, leader)?;
    if state.reads >= model.bounds.reads || state.read.is_some() {
        return None;
    }
    let mut next = state.clone();
    next.reads += 1;
    let (member, number) = (u8::try_from(leader).expect("three members"), next.reads);
    next.read = Some(Read { member, number, floor: state.ghost.committed, answered: bit(leader) });
    next.send(Message::Round { epoch: leadership.epoch, number });
    Some(next)
}

pub(crate) fn round(state: &State, epoch: u8, number: u8, to: usize) -> Option<State> {
    if state.members[to].pre_epoch != epoch || state.manager(epoch) == to {
        return None;
    }
    let mut next = state.clone();
    next.send(Message::RoundAnswer { epoch, number, from: u8::try_from(to).expect("three members") });
    (next != *state).then_some(next)
}

/// Handles a reply to a read round. With a majority, the read is served from the items that the leader knows
/// to be committed.
pub(crate) fn round_answer(
    model: &Sync,
    state: &State,
    message: Message,
    epoch: u8,
    number: u8,
    from: u8,
    to: usize,
) -> Option<State> {
    let leadership = leading(model, state, to)?;
    let read = state.read.filter(|read| usize::from(read.member) == to && leadership.epoch == epoch)?;
    if read.number != number && model.rules.numbered_rounds {
        return None;
    }
    let mut next = state.clone();
    next.take(message);
    let answered = read.answered | bit(usize::from(from));
    next.read = Some(Read { answered, ..read });
    if answered.count_ones() >= MAJORITY {
        let leader = &state.members[to];
        let shown = leadership.committed | state.where_id(leader.tree, |id| id <= leader.applied);
        next.ghost.stale_read |= state.greatest_id(read.floor) > state.greatest_id(shown);
        next.read = None;
    }
    Some(next)
}
