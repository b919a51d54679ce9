use super::*;
use crate::route::wire::commit_messages::{GroupWrites, SpaceClaim};
use kvorum_commit::{BatchId, Scope};
use kvorum_execute::across::StoredEntry;
use kvorum_execute::commit_records::{ElementWrite, KeyChange, ShardChanges};
use kvorum_execute::history::HistoryWork;
use kvorum_history::{Change, ChangeKind, FeedPage, FeedQuery, Position, Stamp, Wanted};
use kvorum_model::{ErrorReply, ValueType};
use kvorum_sync::OpId;
use proptest::prelude::*;

fn bytes() -> impl Strategy<Value = Bytes> {
    proptest::collection::vec(any::<u8>(), 0..40).prop_map(Bytes::from)
}

fn words() -> impl Strategy<Value = Vec<Bytes>> {
    proptest::collection::vec(bytes(), 0..5)
}

fn commands() -> impl Strategy<Value = Vec<Vec<Bytes>>> {
    proptest::collection::vec(words(), 0..5)
}

fn work() -> impl Strategy<Value = Work<Bytes>> {
    let maybe = || proptest::option::of(bytes());
    prop_oneof![
        commands().prop_map(Work::Commands),
        (proptest::collection::vec((bytes(), any::<u64>()), 0..4), commands())
            .prop_map(|(watched, commands)| Work::Transaction { watched, commands }),
        words().prop_map(Work::Versions),
        call().prop_map(Work::CloseCall),
        (1..4_u16, maybe(), any::<u32>(), maybe(), maybe()).prop_map(
            |(shards, after, looked_at_max, pattern, type_name)| {
                Work::Page { shards, after, looked_at_max, pattern, type_name }
            }
        ),
        (bytes(), bytes(), bytes(), any::<u32>()).prop_map(|(prefix, delimiter, from, entries_max)| {
            Work::Folders(FolderQuery { prefix, delimiter, from, entries_max })
        }),
        words().prop_map(Work::LongRead),
        any::<u64>().prop_map(Work::NextPage),
        any::<u16>().prop_map(Work::ClearShards),
        any::<u16>().prop_map(Work::CountShards),
        (any::<u16>(), bytes()).prop_map(|(shards, pattern)| Work::KeysOfShards(shards, pattern)),
        (any::<u16>(), bytes()).prop_map(|(shards, id)| Work::RecordsOfShards(shards, id)),
        (any::<u64>(), bytes(), proptest::option::of(bytes()))
            .prop_map(|(number, key, value)| prepare(number, key, value)),
        (any::<u64>(), bytes()).prop_map(|(stamp, prefix)| feed_request(Stamp(stamp), prefix)),
        Just(Work::RandomKey),
        any::<u64>().prop_map(Work::ResolveCursor),
        (any::<u64>(), holders()).prop_map(|(op, wanted)| Work::Held { op, wanted }),
    ]
}

fn prepare(number: u64, key: Bytes, value: Option<Bytes>) -> Work<Bytes> {
    let elements =
        vec![(key.clone(), vec![ElementWrite { key: key.clone(), value: value.clone(), was_there: true }])];
    let keys = vec![KeyChange { key, value, expires_at: Some(number), value_type: ValueType::List }];
    let changes = ShardChanges {
        index: 3,
        used: Scope::from_iter([1, number]),
        keys,
        elements,
        ..ShardChanges::default()
    };
    let shards = vec![changes, ShardChanges { used: Scope::All, clears: true, ..ShardChanges::default() }];
    let (grant, writes) =
        (OpId::from_version(number), GroupWrites { shards, time_ms: 5, space: SpaceClaim::LeaderMustCharge });
    let batch = BatchId { home: ShardId { namespace: 7, index: 8 }, grant };
    Work::Commit(Box::new(CommitRequest::Prepare { grant, batch, writes }))
}

fn granted(version: u64, value: Option<Bytes>) -> ForwardReply {
    let entries = vec![None, Some(StoredEntry { exists: true, version, value, ..StoredEntry::default() })];
    ForwardReply::Commit(Box::new(CommitReply::Granted {
        grant: OpId::from_version(9),
        time_ms: 5,
        stamp: Stamp(version),
        entries,
    }))
}

fn feed_request(stamp: Stamp, prefix: Bytes) -> Work<Bytes> {
    let (shards, query) = (
        ShardId { namespace: 7, index: 3 }.into(),
        FeedQuery { count: 9, bytes_max: 99, values_of: Some(ValueType::String), wanted: Wanted::default() },
    );
    let work = HistoryWork::Feed { after: Position::end_of(stamp.previous()), prefix, query };
    Work::History(Box::new(HistoryRequest { shards, stamp, work }))
}

fn feed_reply(stamp: Stamp, key: Option<Bytes>) -> ForwardReply {
    let (position, value) = (Position { stamp, shard: 3, index: 1 }, key.clone());
    let change = Change {
        position,
        kind: ChangeKind::Write,
        key,
        version: 8,
        value_type: ValueType::String,
        expires_at: Some(5),
        value,
        details: kvorum_history::Details::default(),
    };
    let page = FeedPage { changes: vec![change], end: Position::end_of(stamp) };
    ForwardReply::History(Box::new(HistoryReply::Feed { page }))
}

fn holders() -> impl Strategy<Value = Holders> {
    (any::<bool>(), any::<u8>()).prop_map(|(leader, others)| Holders { leader, others: others.into() })
}

fn reply() -> impl Strategy<Value = Reply> {
    let leaf = prop_oneof![
        Just(Reply::Ok),
        Just(Reply::Nil),
        Just(Reply::NilArray),
        Just(Reply::by_protocol(Reply::bulk("[1]"), Reply::Array(vec![Reply::Integer(1)]))),
        any::<i64>().prop_map(Reply::Integer),
        any::<bool>().prop_map(Reply::Boolean),
        (-1e300..1e300f64).prop_map(Reply::Double),
        (-1e300..1e300f64).prop_map(Reply::Decimal),
        bytes().prop_map(Reply::Bulk),
        "[a-z ]{0,20}".prop_map(|text| Reply::Simple(text.into())),
        "[A-Z]{1,8} .{0,20}".prop_map(|text| Reply::Error(ErrorReply::new(text))),
        ".{0,20}".prop_map(Reply::Verbatim),
    ];
    leaf.prop_recursive(4, 32, 6, |inner| {
        let list = proptest::collection::vec(inner.clone(), 0..6);
        prop_oneof![
            list.clone().prop_map(Reply::Array),
            list.prop_map(Reply::Set),
            proptest::collection::vec((inner.clone(), inner.clone()), 0..4).prop_map(Reply::Map),
            proptest::collection::vec((inner.clone(), inner.clone()), 0..4).prop_map(Reply::Pairs),
            proptest::collection::vec((inner.clone(), inner), 0..4).prop_map(Reply::ByKey),
        ]
    })
}

fn outcome() -> impl Strategy<Value = CommandOutcome> {
    prop_oneof![
        reply().prop_map(CommandOutcome::Reply),
        Just(CommandOutcome::Again),
        Just(CommandOutcome::Unknown)
    ]
}

fn answer() -> impl Strategy<Value = ForwardReply> {
    prop_oneof![
        (any::<u64>(), proptest::collection::vec(outcome(), 0..5))
            .prop_map(|(last, all)| ForwardReply::CommandOutcome { last, all }),
        (any::<u64>(), proptest::collection::vec(outcome(), 0..5))
            .prop_map(|(last, all)| ForwardReply::Recorded { last, all }),
        call().prop_map(|call| ForwardReply::LaterEpoch(call.epoch)),
        Just(ForwardReply::Changed),
        (any::<u64>(), proptest::option::of(bytes())).prop_map(|(number, value)| granted(number, value)),
        (any::<u64>(), proptest::option::of(bytes())).prop_map(|(stamp, key)| feed_reply(Stamp(stamp), key)),
        Just(ForwardReply::one(0, CommandOutcome::OtherGroups)),
        proptest::collection::vec(any::<u64>(), 0..5).prop_map(ForwardReply::Versions),
        (proptest::option::of(bytes()), words()).prop_map(|(next, keys)| ForwardReply::Page { next, keys }),
        any::<u64>().prop_map(ForwardReply::Count),
        any::<u32>().prop_map(|commands| ForwardReply::Retry { hindrance: Hindrance::Sealed, commands }),
        holders().prop_map(ForwardReply::Held),
        proptest::option::of(any::<u64>()).prop_map(|leader| ForwardReply::NotHere(leader.map(StoreId))),
        ".{0,30}".prop_map(|text| ForwardReply::Refused(ErrorReply::new(text))),
    ]
}

/// Returns named sample requests.
fn sample_requests() -> Vec<(&'static str, Work<Bytes>)> {
    let word = |word: &'static str| Bytes::from_static(word.as_bytes());
    let commands =
        || vec![vec![word("SET"), word("key"), word("value")], vec![word("GET"), word("")], Vec::new()];
    let some = |text| Some(word(text));
    let page = Work::Page {
        shards: 1,
        after: some("after"),
        looked_at_max: 10,
        pattern: some("k*"),
        type_name: some("string"),
    };
    vec![
        ("commands", Work::Commands(commands())),
        (
            "transaction",
            Work::Transaction { watched: vec![(word("key"), u64::MAX), (word(""), 0)], commands: commands() },
        ),
        ("versions", Work::Versions(vec![word("a"), word("b")])),
        ("clear", Work::ClearShards(2)),
        ("page", page),
        ("keys", Work::KeysOfShards(2, word("*"))),
        (
            "folders",
            Work::Folders(FolderQuery {
                prefix: word("a:"),
                delimiter: word(":"),
                from: word("a:b"),
                entries_max: 100,
            }),
        ),
        ("count", Work::CountShards(2)),
        ("random_key", Work::RandomKey),
        ("behind", Work::ResolveCursor(7 << 43)),
        ("held", Work::Held { op: 7 << 40, wanted: Holders { leader: true, others: 2 } }),
    ]
}

/// Returns named sample replies.
fn sample_replies() -> Vec<(&'static str, ForwardReply)> {
    let list = Reply::Array(vec![Reply::Integer(-7), Reply::Nil, Reply::Set(vec![Reply::bulk("member")])]);
    let map = Reply::Map(vec![(Reply::bulk("field"), Reply::Double(0.5)), (Reply::Ok, Reply::Boolean(true))]);
    let pairs = Reply::Pairs(vec![(Reply::bulk("member"), Reply::Decimal(1.5))]);
    let texts = vec![Reply::Simple("PONG".into()), Reply::Verbatim("text".into()), Reply::NilArray];
    let error = Reply::Error(ErrorReply::new("ERR why"));
    let replies = [list, map, Reply::Array(texts), error].map(CommandOutcome::Reply);
    let all = replies.into_iter().chain([CommandOutcome::Again, CommandOutcome::Unknown]).collect();
    vec![
        ("said", ForwardReply::CommandOutcome { last: 9 << 40, all }),
        ("pairs", ForwardReply::CommandOutcome { last: 0, all: vec![CommandOutcome::Reply(pairs)] }),
        ("changed", ForwardReply::Changed),
        ("versions", ForwardReply::Versions(vec![0, u64::MAX])),
        ("page", ForwardReply::Page { next: Some("next".into()), keys: vec!["a".into(), Bytes::new()] }),
        ("count", ForwardReply::Count(3)),
        ("held", ForwardReply::Held(Holders { leader: false, others: 1 })),
        ("not_here", ForwardReply::NotHere(Some(StoreId(5)))),
        ("refused", ForwardReply::Refused(ErrorReply::new("why"))),
    ]
}

/// Returns the seed inputs for the decoders: the name of a target in `fuzz/`, a sample name, and the bytes.
pub(crate) fn corpus() -> Vec<(&'static str, String, Vec<u8>)> {
    let ask = |(name, work): (&str, Work<Bytes>)| {
        let (shard, request_id) = (ShardId { namespace: 7, index: 3 }, Some("request".into()));
        let bytes =
            encode(&ForwardRequest { shard, timeout_ms: 1000, request_id, sender: Sender::Plain, work });
        ("forward_ask", name.to_owned(), bytes.to_vec())
    };
    let answer =
        |(name, answer): (&str, ForwardReply)| ("forward_answer", name.to_owned(), answer.encode().to_vec());
    sample_requests().into_iter().map(ask).chain(sample_replies().into_iter().map(answer)).collect()
}

fn call() -> impl Strategy<Value = Call> {
    any::<(u64, u64, u64, u16)>().prop_map(|(session, slot, number, epoch)| Call {
        session,
        slot,
        number,
        epoch: Epoch::new(epoch.into()).unwrap(),
    })
}

fn encode(ask: &ForwardRequest) -> Bytes {
    encode_request(ask.shard, ask.timeout_ms, ask.request_id.as_deref(), ask.sender, &ask.work)
}

proptest! {
    #[test]
    fn requests_round_trip_and_truncated_ones_are_rejected(
        namespace: u16, index: u16, timeout_ms: u32, request_id in proptest::option::of(bytes()), work in work(),
        sender in prop_oneof![Just(Sender::Plain), call().prop_map(Sender::Calls), call().prop_map(|call| Sender::Follows(call.epoch))],
    ) {
        let ask = ForwardRequest { shard: ShardId { namespace, index }, timeout_ms, request_id, sender, work };
        let encoded = encode(&ask);
        let borrowed = decode_commands(&encoded).unwrap().map(|(head, commands)| {
            let owned = |words: Vec<&[u8]>| words.into_iter().map(Bytes::copy_from_slice).collect();
            ForwardRequest { work: Work::Commands(commands.into_iter().map(owned).collect()), ..head }
        });
        prop_assert_eq!(borrowed.as_ref(), matches!(ask.work, Work::Commands(_)).then_some(&ask));
        prop_assert_eq!(decode_request(encoded.clone()), Ok(ask));
        for cut in 0..encoded.len() {
            prop_assert!(decode_request(encoded.slice(..cut)).is_err(), "cut at {}", cut);
            prop_assert!(!matches!(decode_commands(&encoded.slice(..cut)), Ok(Some(_))), "cut at {}", cut);
        }
    }

    #[test]
    fn replies_round_trip_and_truncated_ones_are_rejected(answer in answer()) {
        let encoded = answer.encode();
        prop_assert_eq!(decode_reply(encoded.clone()), Ok(answer));
        for cut in 0..encoded.len() {
            prop_assert!(decode_reply(encoded.slice(..cut)).is_err(), "cut at {}", cut);
        }
    }

    #[test]
    fn arbitrary_bytes_are_decoded_without_a_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        // Any input that decodes must survive another round trip.
        if let Ok(ask) = decode_request(bytes.clone().into()) {
            prop_assert_eq!(decode_request(encode(&ask)), Ok(ask));
        }
        _ = decode_reply(bytes.into());
    }
}

#[test]
fn counts_are_checked_before_memory_is_allocated() {
    let huge = [1, 0, 0, 0, 0, 0, 0, 0, 0, 0, VERSIONS, 0xff, 0xff, 0xff, 0x7f];
    assert_eq!(
        decode_request(Bytes::copy_from_slice(&huge)),
        Err(DecodeError("a count that fits into the rest"))
    );
    let mut nested = ForwardReply::one(0, CommandOutcome::Reply(Reply::Nil)).encode().to_vec();
    nested.pop();
    nested.extend([8, 1, 0, 0, 0].repeat(10_000));
    nested.push(1);
    assert_eq!(decode_reply(nested.into()), Err(DecodeError("replies nested at most 136 deep")));
}

#[test]
fn the_requests_of_release_0_5_for_a_single_shard_are_understood() {
    let head = [1, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    for (body, work) in [
        (&[4][..], Work::ClearShards(1)),
        (&[7], Work::CountShards(1)),
        (&[6, 1, 0, 0, 0, b'*'], Work::KeysOfShards(1, "*".into())),
    ] {
        assert_eq!(decode_request([&head, body].concat().into()).unwrap().work, work);
    }
}
