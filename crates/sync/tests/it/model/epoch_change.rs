//! The model's steps for changing the leader: nomination, collecting log tails, computing and adopting the
//! new epoch's initial log, and the start of leadership.

use super::state::{Answer, Leadership, MAJORITY, MEMBERS, Message, Role, SERIALS, SLOTS, State, bit, slots};
use super::step::{Sync, name};

pub(crate) fn nominate(model: &Sync, state: &State, member: usize) -> Option<State> {
    let epoch = state.nominated + 1;
    let manager = &state.members[member];
    let waits = model.bounds.in_turn
        && state.nominated > 0
        && state.ghost.led & bit(usize::from(state.nominated)) == 0;
    if waits || epoch > model.bounds.epochs || manager.pre_epoch >= epoch || manager.dead || manager.wiped {
        return None;
    }
    let mut next = state.clone();
    next.nominated = epoch;
    next.managers[usize::from(epoch)] = u8::try_from(member).expect("three members");
    name(&mut next, member);
    abandon(&mut next, member);
    next.members[member].role = Role::Gathering { epoch, answers: [None; MEMBERS] };
    next.send(Message::Gather { epoch });
    Some(next)
}

/// Lets a leader-elect that crashed resume its epoch. Possible only with the rule `fresh_epoch_after_restart`
/// disabled.
pub(crate) fn resume(model: &Sync, state: &State, member: usize) -> Option<State> {
    let manager = &state.members[member];
    let epoch = manager.pre_epoch;
    let crashed = state.crashes > 0 && manager.role == Role::Follower && !manager.dead;
    if model.rules.fresh_epoch_after_restart || !crashed || epoch == 0 || state.manager(epoch) != member {
        return None;
    }
    let mut next = state.clone();
    next.members[member].role = Role::Gathering { epoch, answers: [None; MEMBERS] };
    Some(next)
}

/// Makes a member a follower, and drops the read that was waiting at it.
fn abandon(state: &mut State, member: usize) {
    state.members[member].role = Role::Follower;
    if state.read.is_some_and(|read| usize::from(read.member) == member) {
        state.read = None;
    }
}

pub(crate) fn gather(model: &Sync, state: &State, epoch: u8, to: usize) -> Option<State> {
    let member = &state.members[to];
    if member.pre_epoch > epoch || (model.rules.promise_is_barrier && member.queued.is_some()) {
        return None;
    }
    let again = member.pre_epoch == epoch;
    if again
        && model.rules.promise_before_answer
        && model.rules.fresh_epoch_after_restart
        && model.rules.frozen_basis
    {
        // A repeated request for the member's log tail would get the same reply, so it does not change the
        // state.
        return None;
    }
    let wants = match state.members[state.manager(epoch)].role {
        Role::Gathering { epoch: own, answers } => own == epoch && answers[to].is_none(),
        Role::Adopting { epoch: own, answers, .. } => {
            own == epoch && !model.rules.frozen_basis && answers[to].is_none()
        }
        _ => false,
    };
    if (again || !model.rules.promise_before_answer) && !wants {
        return None;
    }
    let answer = Answer { stands: member.epoch, applied: member.applied, tail: member.tail };
    let mut next = state.clone();
    if model.rules.promise_before_answer {
        next.members[to].pre_epoch = epoch;
        // A leader-elect that was nominated for a higher epoch, but has not yet promised that epoch itself,
        // keeps its role.
        if model.rules.promise_stops_leader && member.role.epoch() < epoch {
            abandon(&mut next, to);
        }
    }
    next.send(Message::Promise { epoch, from: u8::try_from(to).expect("three members"), answer });
    (next != *state).then_some(next)
}

pub(crate) fn promise(
    model: &Sync,
    state: &State,
    message: Message,
    epoch: u8,
    from: u8,
    answer: Answer,
    to: usize,
) -> Option<State> {
    let mut next = state.clone();
    next.take(message);
    match &mut next.members[to].role {
        Role::Gathering { epoch: own, answers } if *own == epoch => answers[usize::from(from)] = Some(answer),
        Role::Adopting { epoch: own, answers, .. } if *own == epoch && !model.rules.frozen_basis => {
            answers[usize::from(from)] = Some(answer);
        }
        _ => return None,
    }
    Some(next)
}

pub(crate) fn make_basis(model: &Sync, state: &State, member: usize) -> Option<State> {
    let manager = &state.members[member];
    let (epoch, answers, adopted) = match manager.role {
        Role::Gathering { epoch, answers } => (epoch, answers, 0),
        Role::Adopting { epoch, answers, adopted } if !model.rules.frozen_basis => (epoch, answers, adopted),
        _ => return None,
    };
    let given: Vec<Answer> = answers.iter().flatten().copied().collect();
    if given.len() < MAJORITY as usize {
        return None;
    }
    let highest = given.iter().map(|answer| answer.stands).max()?;
    let applied = given.iter().map(|answer| answer.applied).max()?;
    let counted: Vec<&Answer> =
        given.iter().filter(|answer| !model.rules.highest_epoch_only || answer.stands == highest).collect();
    let above = |items| state.where_id(items, |id| id > applied);
    let mut basis = counted.iter().fold(0, |all, answer| state.put(all, above(answer.tail)));
    if model.rules.reads_bind {
        basis = without_skipped_reads(state, basis, applied);
    }
    let completed = counted.iter().fold(basis, |all, answer| all & answer.tail);
    let put = if model.rules.adopt_interrupted { basis } else { completed };
    let mut next = state.clone();
    // If the epoch's initial log is never recomputed, the members' replies are no longer needed.
    let answers = if model.rules.frozen_basis { [None; MEMBERS] } else { answers };
    next.members[member].role = Role::Adopting { epoch, answers, adopted };
    next.send(Message::Adopt { epoch, applied, basis, put });
    (next != *state).then_some(next)
}

/// Returns a new epoch's initial items (`basis`) without those that depend, directly or transitively, on an
/// item that the epoch omits.
fn without_skipped_reads(state: &State, mut basis: u8, applied: u8) -> u8 {
    loop {
        let kept = slots(basis)
            .filter(|slot| state.where_id(state.reads_of[*slot] & !basis, |id| id > applied) == 0)
            .fold(0, |set, slot| set | bit(slot));
        if kept == basis {
            return basis;
        }
        basis = kept;
    }
}

/// Copies the committed data, up to the applied index that a new epoch starts from, into the tree of a member
/// that lacks it.
pub(crate) fn land(state: &State, to: usize, from: usize) -> Option<State> {
    let (member, source) = (&state.members[to], &state.members[from]);
    if to == from || member.dead || source.dead || source.wiped {
        return None;
    }
    let (epoch, upto) = state.network.iter().rev().find_map(|message| match message {
        Message::Adopt { epoch, applied, .. } if member.pre_epoch <= *epoch && member.epoch < *epoch => {
            (member.applied < *applied && source.applied >= *applied).then_some((*epoch, *applied))
        }
        _ => None,
    })?;
    if member.landed.is_some_and(|(of, _)| of == epoch) {
        return None;
    }
    let items = state.where_id(source.tree, |id| id <= upto);
    let mut next = state.clone();
    next.members[to].tree = state.put(member.tree, items);
    next.members[to].landed = Some((epoch, items));
    Some(next)
}

pub(crate) fn adopt(
    model: &Sync,
    state: &State,
    epoch: u8,
    applied: u8,
    basis: u8,
    put: u8,
    to: usize,
) -> Option<State> {
    let member = &state.members[to];
    let behind = member.applied < applied;
    let landed = member.landed.filter(|(of, _)| *of == epoch).map(|(_, items)| items);
    if member.pre_epoch > epoch
        || member.epoch >= epoch
        || (model.rules.promise_is_barrier && member.queued.is_some())
        || (behind && landed.is_none())
    {
        return None;
    }
    let spared = if behind && model.rules.retract_spares_final { landed.unwrap_or(0) } else { 0 };
    let retracted = member.tail & !basis & !spared;
    let mut next = state.clone();
    let tree = state.put(state.remove(member.tree, retracted), put);
    let after = &mut next.members[to];
    after.tree = tree;
    after.applied = member.applied.max(applied);
    // In the published outline of the algorithm, a member keeps the interrupted items (those that only some
    // gathered replicas had) that it already holds, and waits for the others.
    let kept = if model.rules.adopt_interrupted { 0 } else { member.tail & basis };
    let (own_checkpoint, end) = (after.applied, state.greatest_id(put).max(applied));
    after.tail = state.where_id(state.put(kept, put), |id| id > own_checkpoint);
    after.basis_end = end;
    after.epoch = epoch;
    after.pre_epoch = epoch;
    after.landed = None;
    if member.role.epoch() < epoch {
        abandon(&mut next, to);
    }
    next.send(Message::Adopted { epoch, from: u8::try_from(to).expect("three members") });
    Some(next)
}

pub(crate) fn adopted(
    model: &Sync,
    state: &State,
    message: Message,
    epoch: u8,
    from: u8,
    to: usize,
) -> Option<State> {
    let mut next = state.clone();
    next.take(message);
    let Role::Adopting { epoch: own, adopted, .. } = &mut next.members[to].role else { return None };
    if *own != epoch {
        return None;
    }
    *adopted |= bit(usize::from(from));
    let enough = adopted.count_ones() >= MAJORITY && *adopted & bit(to) != 0;
    if enough && (next.members[to].pre_epoch == epoch || !model.rules.promise_stops_leader) {
        lead(model, &mut next, epoch, to);
    }
    Some(next)
}

/// Starts the leadership after a majority has adopted the epoch. Every item of the epoch's initial log is
/// committed, and all other items of earlier epochs are cancelled.
fn lead(model: &Sync, state: &mut State, epoch: u8, leader: usize) {
    let member = &state.members[leader];
    let (mut open, mut committed, mut point) = (0, member.tail, member.basis_end.max(member.applied));
    if !model.rules.adopt_interrupted {
        // In the published outline of the algorithm, the leader still has to replicate the interrupted items,
        // which only some gathered replicas had.
        let (basis, put) = basis_of(state, epoch);
        (open, committed, point) = (basis & !put, put, member.applied);
        for slot in slots(open) {
            state.send(Message::Store { epoch, slot: u8::try_from(slot).expect("eight slots") });
        }
    }
    let basis = open
        | committed
        | state.where_id(state.members[leader].tree, |id| id <= state.members[leader].applied);
    state.ghost.committed |= committed;
    state.ghost.cancelled |= model.slots_below(epoch) & !basis;
    state.ghost.led_twice |= state.ghost.led & bit(usize::from(epoch)) != 0;
    state.ghost.led |= bit(usize::from(epoch));
    let leadership = Leadership { epoch, open, acknowledged: [0; SLOTS], committed, point, proposed: 0 };
    state.members[leader].role = Role::Leading(leadership);
    if point > 0 {
        state.send(Message::CommitIndex { epoch, point });
    }
}

fn basis_of(state: &State, epoch: u8) -> (u8, u8) {
    let found = state.network.iter().find_map(|message| match message {
        Message::Adopt { epoch: of, basis, put, .. } if *of == epoch => Some((*basis, *put)),
        _ => None,
    });
    found.unwrap_or((0, 0))
}

/// Returns the end of a member's gap-free durable prefix.
pub(crate) fn prefix_end(model: &Sync, state: &State, of: usize) -> u8 {
    let member = &state.members[of];
    let mut end =
        if model.rules.adopt_interrupted { member.applied.max(member.basis_end) } else { member.applied };
    loop {
        let first = member.epoch * SERIALS + 1;
        let after = if !model.rules.unique_op_ids || end >= first { end + 1 } else { first };
        if slots(member.tail).any(|slot| state.op_ids[slot] == after) {
            end = after;
        } else {
            return end;
        }
    }
}
