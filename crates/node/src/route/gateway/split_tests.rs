use super::*;
use kvorum_catalog::NamespaceId;

/// Returns the shard of a key. The hash tags `{a}`, `{b}` and `{c}` map to three different shards.
fn shard(key: &str) -> ShardId {
    shard_of(NamespaceId::ZERO, key.as_bytes())
}

fn split_commands<'r>(commands: &'r [Vec<&'r [u8]>]) -> SplitRequests<'r> {
    let requests: Vec<Request<'r>> =
        commands.iter().map(|words| Request::resolve(NamespaceId::ZERO, words).unwrap()).collect();
    SplitRequests::of(&Default::default(), &requests)
}

fn words(text: &'static str) -> Vec<&'static [u8]> {
    text.split(' ').map(str::as_bytes).collect()
}

fn shown(part: &ShardPart<'_>) -> Vec<String> {
    let show = |piece: &Piece<'_>| {
        let words: Vec<_> = piece.words.iter().map(|word| String::from_utf8_lossy(word)).collect();
        format!("{}: {}", piece.at, words.join(" "))
    };
    part.pieces.iter().map(show).collect()
}

fn refusal() -> ErrorReply {
    ErrorReply::new("TRYAGAIN no leader")
}

/// Calls `execute` for every per-group portion of the requests, visiting the replica groups in reverse order,
/// and merges the replies.
fn merge(parts: SplitRequests<'_>, execute: impl Fn(&Piece<'_>) -> CommandOutcome) -> Vec<Reply> {
    let SplitRequests { parts, mut merging } = parts;
    for part in parts.iter().rev() {
        for piece in &part.pieces {
            merging.add(piece, execute(piece), refusal);
        }
    }
    merging.into_replies()
}

#[test]
fn each_shard_gets_its_commands_in_order() {
    let commands = [
        words("SET {a}1 x"),
        words("SET {b}1 y"),
        words("GET {a}1"),
        words("PING"),
        words("MSET {a}1 x {a}2 y"),
    ];
    let parts = split_commands(&commands);
    assert_ne!(shard("{a}1"), shard("{b}1"));
    assert_eq!(parts.parts.len(), 2);
    assert_eq!(parts.parts[0].shard, shard("{a}1"));
    assert_eq!(shown(&parts.parts[0]), ["0: SET {a}1 x", "2: GET {a}1", "4: MSET {a}1 x {a}2 y"]);
    assert_eq!(shown(&parts.parts[1]), ["1: SET {b}1 y"]);
    let replies = merge(parts, |piece| CommandOutcome::Reply(Reply::Integer(piece.at as i64)));
    let number = Reply::Integer;
    assert_eq!(replies, [number(0), number(1), number(2), Reply::Simple("PONG".into()), number(4)]);
}

#[test]
fn reads_and_deletes_over_several_shards_are_split_and_merged() {
    let commands =
        [words("MGET {a}1 {b}1 {a}2 {c}1 {a}1"), words("DEL {a}1 {b}1 {b}2"), words("EXISTS {a}1 {a}2")];
    let parts = split_commands(&commands);
    assert_eq!(shown(&parts.parts[0]), ["0: MGET {a}1 {a}2 {a}1", "1: DEL {a}1", "2: EXISTS {a}1 {a}2"]);
    assert_eq!(shown(&parts.parts[1]), ["0: MGET {b}1", "1: DEL {b}1 {b}2"]);
    let replies = merge(parts, |piece| {
        let keys = piece.args().from(1);
        CommandOutcome::Reply(match piece.spec.name {
            "mget" => Reply::Array(keys.iter().map(Reply::bulk).collect()),
            _ => Reply::count(keys.len()),
        })
    });
    let keys = ["{a}1", "{b}1", "{a}2", "{c}1", "{a}1"];
    assert_eq!(replies[0], Reply::Array(keys.iter().map(Reply::bulk).collect()));
    assert_eq!(replies[1..], [Reply::Integer(3), Reply::Integer(2)]);
}

// Regression: a single command with very many keys blocked a shard until it had finished.
#[test]
fn a_command_with_many_keys_is_split_into_pieces() {
    let keys: Vec<String> = (0..=2 * ATOMIC_KEYS_MAX).map(|key| format!("{{a}}{key}")).collect();
    let mut words: Vec<&[u8]> = vec![b"DEL"];
    words.extend(keys.iter().map(String::as_bytes));
    let commands = [words];
    let parts = split_commands(&commands);
    assert_eq!((parts.parts.len(), parts.parts[0].pieces.len()), (1, 3));
    let replies = merge(parts, |piece| CommandOutcome::Reply(Reply::count(piece.args().from(1).len())));
    assert_eq!(replies, [Reply::count(keys.len())]);
}

#[test]
fn atomic_commands_over_several_shards_are_refused() {
    let commands = [words("MSET {a}1 x {b}1 y"), words("MSETNX {a}1 x {b}1 y"), words("GET {a}1")];
    let parts = split_commands(&commands);
    assert_eq!(parts.parts.len(), 1, "the others go on");
    let replies = merge(parts, |_| CommandOutcome::Reply(Reply::Nil));
    assert!(matches!(&replies[0], Reply::Error(error) if error.first_word() == "TRYAGAIN"));
    assert!(matches!(&replies[1], Reply::Error(error) if error.first_word() == "TRYAGAIN"));
    assert_eq!(replies[2], Reply::Nil);
}

#[test]
fn a_partially_executed_delete_has_an_unknown_outcome() {
    let commands = [words("DEL {a}1 {b}1")];
    let code = |execute: &dyn Fn(&Piece<'_>) -> CommandOutcome| match &merge(
        split_commands(&commands),
        execute,
    )[0]
    {
        Reply::Error(error) => error.first_word().to_owned(),
        reply => format!("{reply:?}"),
    };
    let is_a = |piece: &Piece<'_>| piece.words[1].starts_with(b"{a}");
    let one = || CommandOutcome::Reply(Reply::Integer(1));
    assert_eq!(code(&|_| CommandOutcome::Again), "TRYAGAIN");
    assert_eq!(code(&|piece| if is_a(piece) { one() } else { CommandOutcome::Again }), "UNKNOWN");
    assert_eq!(code(&|piece| if is_a(piece) { CommandOutcome::Again } else { one() }), "UNKNOWN");
    assert_eq!(code(&|piece| if is_a(piece) { CommandOutcome::Unknown } else { one() }), "UNKNOWN");
    assert_eq!(
        code(&|piece| if is_a(piece) { CommandOutcome::Again } else { CommandOutcome::Unknown }),
        "UNKNOWN"
    );
    let busy = || CommandOutcome::Reply(Reply::Error(ErrorReply::new("BUSY later")));
    assert_eq!(code(&|piece| if is_a(piece) { one() } else { busy() }), "UNKNOWN", "clients repeat it");
    assert_eq!(code(&|_| busy()), "BUSY");
    let reads = [words("MGET {a}1 {b}1")];
    let half = merge(split_commands(&reads), |piece| match is_a(piece) {
        true => CommandOutcome::Reply(Reply::Array(vec![Reply::Nil])),
        false => CommandOutcome::Again,
    });
    assert!(
        matches!(&half[0], Reply::Error(error) if error.first_word() == "TRYAGAIN"),
        "a read changes nothing"
    );
}

// Regression: the router replied that the command has no key, regardless of what was wrong with its
// arguments.
#[test]
fn a_command_with_an_invalid_key_count_returns_its_own_error() {
    let commands = [words("SINTERCARD x {a}1"), words("SINTERCARD 3 {a}1 {a}2"), words("SINTERCARD 1 {a}1")];
    let parts = split_commands(&commands);
    assert_eq!(parts.parts.len(), 1);
    let replies = merge(parts, |_| CommandOutcome::Reply(Reply::Integer(1)));
    let text = |reply: &Reply| match reply {
        Reply::Error(error) => error.text().to_owned(),
        reply => format!("{reply:?}"),
    };
    assert_eq!(text(&replies[0]), "ERR numkeys should be greater than 0");
    assert_eq!(text(&replies[1]), "ERR Number of keys can't be greater than number of args");
    assert_eq!(replies[2], Reply::Integer(1));
}
