//! The items that a leader keeps in memory after all followers have acknowledged them.

use kvorum_sync::{AskRead, Config, Input, KeyHash, Keys, Message, OpId, Proposal, ReadScope, ShortList};

use crate::group::{Group, config, epoch, op, store};

/// Returns the op id that a follower at `applied` must wait for before a read. It is zero if the leader still
/// knows the keys of all later items.
fn wait_for_read(group: &mut Group, applied: OpId) -> OpId {
    state_of_key(group, applied).wait
}

/// Returns what the leader tells a follower at `applied` about the key with hash 1.
fn state_of_key(group: &mut Group, applied: OpId) -> kvorum_sync::KeyState {
    let ask = AskRead { epoch: epoch(1), id: 0, applied, what: ReadScope::Keys(ShortList::one(KeyHash(1))) };
    group.input(1, Input::Message { from: store(2), message: Message::AskRead(Box::new(ask)) });
    loop {
        if let Some((.., Message::ReadAnswer(answer))) = group.network.front().cloned() {
            group.run();
            return answer.keys.as_slice()[0];
        }
        assert!(group.deliver(), "the leader answers");
    }
}

/// Regression test: only the number of items was limited. After a large collection had been written, the keys
/// of those items took more than 200 MiB on the leader.
#[test]
fn retained_items_are_limited_by_their_keys() {
    let mut group = Group::led(&Config { retain_items: 100, retain_keys: 10, ..config() });
    for _ in 0..10 {
        let keys = Keys::Of(ShortList::of(&[1, 2, 3].map(KeyHash)));
        group.input(1, Input::Propose(Proposal { keys, ..Proposal::default() }));
        group.run();
    }
    group.settle();
    assert_eq!(wait_for_read(&mut group, op(1, 7)), OpId::ZERO, "three items are retained");
    assert_eq!(wait_for_read(&mut group, op(1, 6)), op(1, 10));
}

#[test]
fn the_key_index_is_built_for_the_first_follower_read_and_again_after_it_was_dropped() {
    let mut group = Group::led(&Config { retain_items: 100, retain_keys: usize::MAX, ..config() });
    for (serial, count) in [(1, 1), (2, 2), (3, 70_000), (4, 1)] {
        let keys = Keys::Of(ShortList::of(&(1..=count).map(KeyHash).collect::<Vec<_>>()));
        group.input(1, Input::Propose(Proposal { keys, ..Proposal::default() }));
        group.settle();
        assert_eq!(state_of_key(&mut group, op(1, serial - 1)).committed, op(1, serial));
    }
}
