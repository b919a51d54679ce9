//! Transfers between slow disks. These tests guard against a receiver giving up after three retries while the
//! source is still reading, which leaves the source to work through all the abandoned transfers first.

use kvorum_sync::{
    Applied, Config, Durable, Effect, Effects, Fetch, Hello, Input, Message, Moment, Piece, Promise, Replica,
    ReplicaState, ShortList, TransferId, TransferKind, Want,
};

use crate::group::{Group, config, epoch, op, store};

const RESEND_MICROS: u64 = 100;
const FIRST: TransferId = TransferId { nonce: 1, number: 1 };

struct Follower {
    replica: Replica,
    now: u64,
}

impl Follower {
    fn applied_up_to(serial: u64) -> Follower {
        let promise = Promise { epoch: epoch(2), manager: store(2), nonce: 1 };
        let mut durable = Durable { promise, epoch: epoch(2), ..Durable::default() };
        durable.applied.op = op(2, serial);
        let config = Config { resend_micros: RESEND_MICROS, ..config() };
        Follower {
            replica: Replica::recover(store(1), 1, config, &durable, true, &mut Effects::new()),
            now: 0,
        }
    }

    /// Returns a follower that has started a catch-up transfer and requested its first piece.
    fn receiving() -> Follower {
        let mut follower = Follower::applied_up_to(1);
        let upto = Applied { op: op(2, 6), ..Applied::default() };
        let asked =
            follower.hears(Message::Resume { epoch: epoch(2), upto, sources: ShortList::one(store(2)) });
        assert_eq!(fetched(&asked), [FIRST]);
        follower
    }

    fn step(&mut self, input: Input) -> Vec<Effect> {
        let mut out = Effects::new();
        self.replica.step(Moment(self.now), input, &mut out);
        out.drain().collect()
    }

    fn hears(&mut self, message: Message) -> Vec<Effect> {
        self.step(Input::Message { from: store(2), message })
    }

    /// Lets one resend period pass, and returns the transfers that were requested.
    fn tick(&mut self) -> Vec<TransferId> {
        self.now += RESEND_MICROS;
        fetched(&self.step(Input::Tick))
    }
}

fn fetched(effects: &[Effect]) -> Vec<TransferId> {
    let of = |effect: &Effect| match effect {
        Effect::Send { message: Message::Fetch(fetch), .. } => Some(fetch.transfer),
        _ => None,
    };
    effects.iter().filter_map(of).collect()
}

fn fetch(number: u64) -> Message {
    let want = Want::Final { since: op(2, 1), upto: op(2, 6), doubtful: vec![] };
    let transfer = TransferId { nonce: 9, number };
    Message::Fetch(Box::new(Fetch { transfer, epoch: epoch(2), want, next: 0, credit: 1, cursor: [].into() }))
}

#[test]
fn a_receiver_waits_for_a_source_that_is_still_reading() {
    let mut receiver = Follower::receiving();
    for _ in 0..50 {
        assert_eq!(receiver.tick(), [FIRST]);
        receiver.hears(Message::Preparing { transfer: FIRST });
    }
}

#[test]
fn a_receiver_abandons_a_source_whose_read_never_ends() {
    let mut receiver = Follower::receiving();
    let has_left = (0..400).any(|_| {
        receiver.hears(Message::Preparing { transfer: FIRST });
        receiver.tick() != [FIRST]
    });
    assert!(has_left);
}

#[test]
fn a_source_that_is_still_reading_replies_with_preparing() {
    let mut source = Follower::applied_up_to(6);
    assert!(matches!(source.hears(fetch(1))[..], [Effect::ReadPiece { .. }]));
    let answer = source.hears(fetch(1));
    assert!(matches!(answer[0], Effect::Send { message: Message::Preparing { .. }, .. }), "{answer:?}");
}

#[test]
fn a_receiver_whose_own_disk_is_slow_keeps_the_transfer_alive() {
    let mut receiver = Follower::receiving();
    let (transfer_kind, cursor) = (TransferKind::Delta, [].into());
    let piece = Piece {
        transfer: FIRST,
        epoch: epoch(2),
        number: 0,
        transfer_kind,
        items: vec![],
        cursor,
        end: None,
    };
    receiver.hears(Message::Piece(Box::new(piece)));
    for _ in 0..50 {
        assert_eq!(receiver.tick(), [FIRST]);
    }
}

/// Runs a transfer for `periods` resend periods, in which no piece reaches the receiver. Returns the periods in which the
/// source read its first piece again.
fn repetitions(periods: u32, arriving_from: u64) -> Vec<u32> {
    let mut receiver = Follower::receiving();
    let mut source = Follower::applied_up_to(6);
    let mut repetitions = Vec::new();

    // The first repeated request stands for the original one.
    for period in 0..periods {
        if period > 0 {
            receiver.step(Input::PieceArriving { from: store(arriving_from) });
        }
        receiver.now += RESEND_MICROS;
        source.now += RESEND_MICROS;

        let mut served = source.step(Input::Tick);
        for effect in receiver.step(Input::Tick) {
            if let Effect::Send { message: message @ Message::Fetch(_), .. } = effect {
                served.extend(source.hears(message));
            }
        }

        for effect in served {
            match effect {
                Effect::ReadPiece { number: 0, .. } if period > 0 => repetitions.push(period),
                Effect::Send { message, .. } => drop(receiver.hears(message)),
                Effect::EndServing { .. } => panic!("the source has ended the transfer in period {period}"),
                _ => {}
            }
        }
    }
    repetitions
}

/// Regression test: the receiver asked again after each pause, and the duplicates delayed the next pieces even more.
#[test]
fn pieces_that_may_be_queued_on_a_busy_link_are_rarely_sent_again() {
    assert_eq!(repetitions(2500, 2), [1201]);
    assert_eq!(repetitions(4, 3), [1, 2, 3], "only the link from the source counts");
}

#[test]
fn a_receiver_waits_longer_after_it_has_given_up_a_source() {
    let mut receiver = Follower::receiving();
    let mut periods_until_given_up = Vec::new();
    for _ in 0..3 {
        let current = (0..10).find_map(|_| receiver.tick().pop()).unwrap();
        let mut periods = 0;
        while !receiver.tick().iter().any(|transfer| *transfer != current) && periods < 200 {
            periods += 1;
            let upto = Applied { op: op(2, 6), ..Applied::default() };
            let resume = Message::Resume { epoch: epoch(2), upto, sources: ShortList::one(store(2)) };
            if fetched(&receiver.hears(resume)).iter().any(|transfer| *transfer != current) {
                break;
            }
        }
        periods_until_given_up.push(periods);
    }
    assert!(periods_until_given_up.is_sorted_by(|a, b| 2 * a <= *b), "{periods_until_given_up:?}");
}

#[test]
fn a_source_ends_the_transfer_that_its_receiver_has_abandoned() {
    let mut source = Follower::applied_up_to(6);
    source.hears(fetch(1));
    let effects = source.hears(fetch(2));
    let is_ended = matches!(effects[0], Effect::EndServing { transfer } if transfer.number == 1);
    assert!(is_ended && matches!(effects[1], Effect::ReadPiece { .. }), "{effects:?}");
}

/// Regression test: the source ended a transfer of files a second after its last piece, and purged tombstones
/// while the receiver was still installing the files. The receiver then needed all files again.
#[test]
fn a_source_keeps_a_finished_transfer_of_files_while_the_receiver_installs_them() {
    let mut source = Follower::applied_up_to(6);
    source.step(Input::GcWatermarks { floor: op(2, 5), gc_floor: op(2, 5) });
    let read = source.hears(fetch(1));
    let [Effect::ReadPiece { transfer, transfer_kind: TransferKind::Files, .. }] = read[..] else {
        panic!("{read:?}")
    };
    source.step(Input::PieceRead {
        transfer,
        number: 0,
        items: vec![],
        cursor: [].into(),
        end: Some(vec![]),
    });
    let mut has_ended_after = |periods| {
        source.now += periods * RESEND_MICROS;
        source.step(Input::Tick).iter().any(|effect| matches!(effect, Effect::EndServing { .. }))
    };
    assert!(!has_ended_after(50));
    assert!(has_ended_after(50));
}

/// Regression test: every `Hello` of a member that was catching up made the leader drop the items after the
/// target of the running transfer. Under steady writes, one transfer followed another without end.
#[test]
fn a_leader_keeps_the_items_after_the_target_of_a_running_transfer() {
    let mut group = Group::led(&Config { retain_items: 2, window_items: 64, ..config() });
    group.cut_off(3);
    group.input(1, Input::Peer { store: store(3), reachable: false });
    let write_and_report = |group: &mut Group| {
        for _ in 0..10 {
            group.propose(1, &[]).unwrap();
            group.settle();
        }
        let (promised, applied, replica_state) = (epoch(1), op(1, 0), ReplicaState::Complete);
        let hello = Hello { promised, epoch: promised, applied, held: vec![], replica_state };
        group.input(1, Input::Message { from: store(3), message: Message::Hello(Box::new(hello)) });
        group.replica(1).floor_limit()
    };
    for _ in 0..5 {
        assert_eq!(write_and_report(&mut group), op(1, 10));
    }
    // The items are kept only as long as they fit in the window.
    let later = (0..4).map(|_| write_and_report(&mut group)).max().unwrap();
    assert!(later > op(1, 64), "{later}");
}

/// Regression test: a member that halted during its transfer kept an idle leader from freeing deleted data for good.
#[test]
fn a_leader_gives_up_the_target_of_a_silent_member() {
    let mut group =
        Group::led(&Config { retain_items: 2, window_items: 64, resend_micros: 10_000, ..config() });
    group.cut_off(3);
    group.input(1, Input::Peer { store: store(3), reachable: false });
    let write = |group: &mut Group| {
        for _ in 0..5 {
            group.propose(1, &[]).unwrap();
            group.settle();
        }
    };
    write(&mut group);

    group.input(1, Input::Peer { store: store(3), reachable: true });
    let promised = epoch(1);
    let replica_state = ReplicaState::Complete;
    let hello = Hello { promised, epoch: promised, applied: op(1, 0), held: vec![], replica_state };
    group.input(1, Input::Message { from: store(3), message: Message::Hello(Box::new(hello)) });
    write(&mut group);
    assert_eq!(group.replica(1).floor_limit(), op(1, 5));

    group.now = group.now.after_micros(1_000_000);
    group.settle();
    assert_eq!(group.replica(1).floor_limit(), op(1, 10));
}
