use super::examples::{Draw, bytes_of};
use super::*;
use crate::bytes_in::put_varint;
use kvorum_catalog::testing::shard_id;
use kvorum_sync::Promise;

#[test]
fn a_frame_round_trips_in_order_and_truncation_is_reported() {
    let mut draw = Draw(fastrand::Rng::with_seed(14));
    let all: Vec<_> =
        (kind::GATHER..=kind::QUARANTINE).map(|kind| ShardMessage::of(draw.message(kind))).collect();
    let mut frame = Vec::new();
    all.iter().for_each(|message| push(shard_id(7), message, &mut frame));
    let frame = Bytes::from(frame);
    let bytes: Vec<_> = all.iter().map(|message| Ok(bytes_of(message))).collect();
    assert_eq!(messages(&frame).collect::<Vec<_>>(), bytes);
    assert_eq!(messages(&Bytes::new()).count(), 0);
    for length in 0..frame.len() {
        let found: Vec<_> = messages(&frame.slice(..length)).collect();
        let whole = found.iter().take_while(|message| message.is_ok()).count();
        assert_eq!(found[..whole], bytes[..whole]);
        let ends: usize = bytes[..whole].iter().flatten().map(|bytes| LENGTH_BYTES + bytes.len()).sum();
        assert_eq!(found.len() - whole, usize::from(ends < length), "one error, where it is cut: {length}");
    }
}

#[test]
fn every_message_round_trips() {
    let mut draw = Draw(fastrand::Rng::with_seed(11));
    for round in 0..200 {
        for kind in kind::GATHER..=kind::QUARANTINE {
            let message = draw.message(kind);
            let payload = match message {
                Message::Write { .. } | Message::Piece(_) => Bytes::from_static(b"beside"),
                _ => Bytes::new(),
            };
            let message = ShardMessage { message, payload, origin: Epoch::new(u32::from(kind % 3)).unwrap() };
            let bytes = bytes_of(&message);
            let kind_at = if message.origin == Epoch::ZERO { 4 } else { 8 };
            assert_eq!(bytes[kind_at], kind, "each kind is drawn");
            assert_eq!(decode(&bytes), Ok((shard_id(7), message)), "kind {kind}, round {round}");
        }
    }
}

#[test]
fn truncated_and_corrupted_messages_never_panic() {
    let mut draw = Draw(fastrand::Rng::with_seed(12));
    for kind in kind::GATHER..=kind::QUARANTINE {
        for _ in 0..40 {
            let bytes = bytes_of(&ShardMessage::of(draw.message(kind)));
            for length in 0..bytes.len() {
                let beside = matches!(kind, kind::WRITE | kind::PIECE);
                assert!(decode(&bytes.slice(..length)).is_err() || beside, "kind {kind} cut at {length}");
            }
            let mut changed = bytes.to_vec();
            let at = draw.0.usize(..changed.len());
            changed[at] ^= 1 << draw.0.u32(..8);
            let _may_be_read = decode(&changed.into());
        }
    }
}

#[test]
fn arbitrary_bytes_never_panic_a_decoder() {
    let mut draw = Draw(fastrand::Rng::with_seed(13));
    for _ in 0..20_000 {
        let bytes: Vec<u8> = (0..draw.0.usize(..80)).map(|_| draw.0.u8(..) >> draw.0.u8(..8)).collect();
        crate::read_data(&bytes.into());
    }
}

#[test]
fn a_list_that_is_longer_than_the_message_is_refused_before_memory_is_allocated() {
    let mut bytes = bytes_of(&ShardMessage::of(Message::Announce { promise: Promise::default() })).to_vec();
    bytes.truncate(4);
    bytes.push(kind::PROMISED);
    bytes.extend_from_slice(&[0; 4 + 8 + 8 + 4 + 8 + 8 + 1]);
    put_varint(&mut bytes, u64::MAX);
    assert_eq!(decode(&bytes.into()), Err("items"));
}

#[test]
fn preparing_is_sent_as_a_piece_that_earlier_releases_ignore() {
    let transfer = kvorum_sync::TransferId { nonce: 3, number: 4 };
    let message = ShardMessage::of(Message::Preparing { transfer });
    let bytes = bytes_of(&message);
    assert_eq!(bytes[4], kind::PIECE);
    assert_eq!(decode(&bytes), Ok((shard_id(7), message)));
}
