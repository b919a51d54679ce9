use super::*;
use proptest::prelude::*;

const HEAD: RequestHeader = RequestHeader { namespace: 16, nodes: 7, durability: None };

fn some_entry(value: Option<&'static [u8]>, expires_at: Option<u64>) -> Entry {
    Entry {
        version: 7 << 22,
        value: value.map(Bytes::from_static),
        expires_at,
        from: 3,
        shadow: false,
        base: None,
    }
}

fn asks() -> Vec<ReplicaRequest> {
    let key = Bytes::from_static(b"key");
    vec![
        ReplicaRequest::Write {
            key: key.clone(),
            entry: some_entry(Some(b"value"), Some(9)),
            reason: WriteReason::Client { ack: 2 },
        },
        ReplicaRequest::Write {
            key: Bytes::new(),
            entry: some_entry(None, None),
            reason: WriteReason::Repair,
        },
        ReplicaRequest::Read { key: key.clone(), ack: 1, from: 3 },
        ReplicaRequest::Digests { index: 15 },
        ReplicaRequest::List { index: 3, slots: vec![1, 16383], after: Some(Bytes::new()) },
        ReplicaRequest::List { index: 3, slots: vec![], after: None },
        ReplicaRequest::Fetch { index: 3, keys: vec![key, Bytes::new()] },
        ReplicaRequest::Status,
        ReplicaRequest::Range { from: Bytes::new(), is_first: true, end: Some("z".into()) },
        ReplicaRequest::Range { from: "a".into(), is_first: false, end: None },
        ReplicaRequest::LiveDigests { index: 3, peer: StoreId(u64::MAX), now_ms: 7 },
        ReplicaRequest::StrongDigest { index: 3, at: Some(7), expired_ms: 9 },
        ReplicaRequest::StrongDigest { index: 3, at: None, expired_ms: 9 },
        ReplicaRequest::Siblings { key: "a".into(), ack: 2, from: 2 },
        ReplicaRequest::Keys { from: Bytes::new(), is_first: true, end: Some("z".into()), most: 7 },
        ReplicaRequest::Keys { from: "a".into(), is_first: false, end: None, most: u16::MAX },
        ReplicaRequest::KeyOfCursor { cursor: u64::MAX, search: true },
        ReplicaRequest::RandomKey { seed: 7 },
        ReplicaRequest::Heartbeat { now_ms: 5, seen_ms: u64::MAX },
        ReplicaRequest::Write {
            key: "a".into(),
            entry: Entry { base: Some(7), ..some_entry(Some(b"v"), Some(1)) },
            reason: WriteReason::Move,
        },
    ]
}

fn answers() -> Vec<ReplicaResponse> {
    let key = Bytes::from_static(b"key");
    vec![
        ReplicaResponse::Stored { newer: 1, wider: 2 },
        ReplicaResponse::Found(None),
        ReplicaResponse::Found(Some(some_entry(Some(b""), None))),
        ReplicaResponse::Digests(vec![(1, 2), (3, u64::MAX)]),
        ReplicaResponse::List {
            listed: vec![KeyVersion {
                key: key.clone(),
                version: 4,
                from: 1,
                shadow: true,
                siblings_digest: 9,
            }],
            more: true,
        },
        ReplicaResponse::Fetched(vec![(key, Entry { shadow: true, ..some_entry(None, Some(1)) })]),
        ReplicaResponse::PlacementMismatch,
        ReplicaResponse::Status(ReplicaStatus {
            floor: 9,
            is_stale: true,
            is_complete: true,
            is_unused: false,
        }),
        ReplicaResponse::HeartbeatAck {
            now_ms: 8,
            is_unused: true,
            suspected: vec![StoreId(1), StoreId(u64::MAX)],
        },
        ReplicaResponse::Rebuilding,
        ReplicaResponse::Ahead,
        ReplicaResponse::Unreadable,
        ReplicaResponse::Key(None),
        ReplicaResponse::Key(Some("key".into())),
        ReplicaResponse::StrongDigest { checkpoint: 7, digest: Some(u64::MAX) },
        ReplicaResponse::StrongDigest { checkpoint: 7, digest: None },
    ]
}

#[test]
fn messages_round_trip_and_truncated_ones_are_rejected() {
    for ask in asks() {
        for durability in DURABILITIES {
            let head = RequestHeader { durability, ..HEAD };
            assert_eq!(decode_request(encode_request(&head, &ask)), Some((head, ask.clone())));
        }
        let bytes = encode_request(&HEAD, &ask);
        assert!((0..bytes.len()).all(|end| decode_request(bytes.slice(..end)).is_none()));
    }
    for answer in answers() {
        let bytes = encode_response(&answer);
        assert_eq!(decode_response(bytes.clone()), Some(answer));
        assert!((0..bytes.len()).all(|end| decode_response(bytes.slice(..end)).is_none()));
    }
}

#[test]
fn an_entry_whose_from_is_out_of_range_is_rejected() {
    for from in [0, COPIES_MAX + 1] {
        let ask = ReplicaRequest::Write {
            key: Bytes::new(),
            entry: Entry { from, ..some_entry(None, None) },
            reason: WriteReason::Repair,
        };
        assert_eq!(decode_request(encode_request(&HEAD, &ask)), None);
    }
}

proptest! {
    #[test]
    fn any_bytes_are_read_without_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        let _ = decode_request(Bytes::from(bytes.clone()));
        let _ = decode_response(Bytes::from(bytes));
    }

    #[test]
    fn changed_bytes_are_read_without_panic(at in any::<usize>(), byte in any::<u8>()) {
        for ask in asks() {
            let mut bytes = encode_request(&HEAD, &ask).to_vec();
            let at = at % bytes.len();
            bytes[at] = byte;
            let _ = decode_request(bytes.into());
        }
        for answer in answers() {
            let mut bytes = encode_response(&answer).to_vec();
            let at = at % bytes.len();
            bytes[at] = byte;
            let _ = decode_response(bytes.into());
        }
    }
}
