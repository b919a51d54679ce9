//! Transfers between slow disks. These tests guard against a receiver giving up after three retries while the
//! source is still reading, which leaves the source to work through all the abandoned transfers first.

use kvorum_sync::{
    Applied, Config, Durable, Effect, Effects, Fetch, Input, Message, Moment, Piece, Promise, Replica,
    ShortList, TransferId, TransferKind, Want,
};

use crate::group::{config, epoch, op, store};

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

    /// Returns a follower that has requested its first piece.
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
fn a_receiver_leaves_a_source_whose_read_never_ends() {
    let mut receiver = Follower::receiving();
    let has_left = (0..400).any(|_| {
        receiver.hears(Message::Preparing { transfer: FIRST });
        receiver.tick() != [FIRST]
    });
    assert!(has_left);
}

#[test]
fn a_source_that_is_still_reading_says_so() {
    let mut source = Follower::applied_up_to(6);
    assert!(matches!(source.hears(fetch(1))[..], [Effect::ReadPiece { .. }]));
    let answer = source.hears(fetch(1));
    assert!(matches!(answer[0], Effect::Send { message: Message::Preparing { .. }, .. }), "{answer:?}");
}

#[test]
fn a_receiver_whose_own_disk_is_slow_keeps_the_transfer_alive() {
    let mut receiver = Follower::receiving();
    let (way, cursor) = (TransferKind::Delta, [].into());
    let piece = Piece { transfer: FIRST, epoch: epoch(2), number: 0, way, items: vec![], cursor, end: None };
    receiver.hears(Message::Piece(Box::new(piece)));
    for _ in 0..50 {
        assert_eq!(receiver.tick(), [FIRST]);
    }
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
