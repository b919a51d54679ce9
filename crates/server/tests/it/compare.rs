//! Compares functions, databases and scripts with a real Redis. `scripts/ci/compare-redis` starts one
//! and runs the ignored tests here.

use crate::client::{Client, TestServer, encode, start};

/// The Redis that `scripts/ci/compare-redis` has started, without keys.
pub(crate) fn redis() -> Client {
    let address = std::env::var("REDIS").expect("REDIS=host:port, as scripts/ci/compare-redis sets it");
    let mut redis = TestServer::connect_to(address.parse().unwrap());
    redis.script(&[("FLUSHALL", "+OK|"), ("FUNCTION FLUSH", "+OK|"), ("SELECT 0", "+OK|")]);
    redis
}

/// Sends a command to both servers, compares the replies and returns them.
fn both(ours: &mut Client, theirs: &mut Client, words: &[&[u8]]) -> String {
    let request = encode(words);
    ours.send(&request);
    theirs.send(&request);
    let (our, their) = (ours.reply(), theirs.reply());
    // If several of the loaded functions already exist, the error may name any of them, so the two servers'
    // errors are not compared.
    let is_taken = |reply: &str| reply.starts_with("-ERR Function ") && reply.ends_with(" already exists|");
    if !(is_taken(&our) && is_taken(&their)) {
        assert_eq!(our, their, "ours and theirs of {}", request.escape_ascii());
    }
    our
}

/// One command per line, with `·` between the arguments.
const COMMANDS: &str = "
SET·a·1·PX·1000000
RPUSH·l·x·y
MOVE·a·5
MOVE·a·5
MOVE·l·0
MOVE·l·99
MOVE·l·x
COPY·l·l2·DB·5
COPY·l·l2·DB·5
COPY·l·l2·DB·5·REPLACE
COPY·l·l·DB·0
COPY·l·l2·DB·99
COPY·l·l2·DB
COPY·l·l2·DB·5·x
SELECT·5
GET·a
LRANGE·l2·0·-1
SELECT·0
EVAL·return redis.call('KEYS', 'l*')·0
EVAL·redis.call('DEL', 'l') return {redis.call('DBSIZE'), redis.call('RANDOMKEY'), redis.call('KEYS', '*')}·0
EVAL·redis.call('SET', 'only', 1) return redis.call('SCAN', 0, 'MATCH', 'o*')·0
EVAL·return redis.call('RANDOMKEY')·0
FUNCTION·LOAD·#!lua name=one\\nredis.register_function{function_name='f', description='d', callback=function(k, a) return {k, a} end, flags={'no-writes', 'allow-stale'}}
FUNCTION·LIST
FUNCTION·LIST·WITHCODE·LIBRARYNAME·O?E
FUNCTION·LIST·LIBRARYNAME·two
FUNCTION·LIST·LIBRARYNAME
FUNCTION·LIST·WITHCODE·WITHCODE
FUNCTION·LIST·x
FUNCTION·STATS
FUNCTION·KILL
FUNCTION·LOAD·x
FUNCTION·LOAD·x·y
FUNCTION·LOAD·#!lua name=two\\nreturn 1
FUNCTION·LOAD·#!lua name=two\\nredis.register_function('F', function() end)
FUNCTION·LOAD·REPLACE·#!lua name=two\\nredis.register_function('F', function() end)
FUNCTION·LOAD·#!lua name=two\\nredis.register_function('w', function(k) return redis.call('SET', k[1], 'v') end)
FUNCTION·DELETE·three
FUNCTION·DELETE
FUNCTION·FLUSH·x
FUNCTION·RESTORE·abc
FUNCTION·RESTORE·abc·x
FUNCTION·NONE
FCALL·f·2·a·b·c
FCALL·F·0·c
FCALL_RO·f·1·a
FCALL_RO·w·1·a
FCALL·w·1·a
FCALL·none·0
FCALL·f·x
FCALL·f·-1
FCALL·f·2·a
FCALL·f
GET·a
";

#[test]
#[ignore = "needs a Redis: scripts/ci/compare-redis"]
fn function_and_database_commands_match_a_real_redis() {
    let server = start();
    let (mut ours, mut theirs) = (server.connect(), redis());
    let mut compared = 0;
    for line in COMMANDS.lines().filter(|line| !line.is_empty()) {
        let line = line.replace("\\n", "\n");
        both(&mut ours, &mut theirs, &line.split('·').map(str::as_bytes).collect::<Vec<_>>());
        compared += 1;
    }
    println!("{compared} commands answered alike");
}

/// The payload of `FUNCTION DUMP`.
fn dump(client: &mut Client) -> Vec<u8> {
    client.send(&encode(&[b"FUNCTION", b"DUMP"]));
    client.bytes()
}

#[test]
#[ignore = "needs a Redis: scripts/ci/compare-redis"]
fn random_library_changes_match_a_real_redis() {
    let seed = std::env::var("SEED").map_or(1, |text| text.parse().expect("SEED is a number"));
    let mut dice = fastrand::Rng::with_seed(seed);
    let server = start();
    let (mut ours, mut theirs) = (server.connect(), redis());
    let (mut kept, mut changed) = (Vec::new(), 0);
    for number in 0..400 {
        let library = ["a", "b", "c", "A"][dice.usize(..4)];
        let functions = ["f", "g", "h", "i"];
        let reply = match dice.u8(..12) {
            0..5 => {
                let mut text = format!("#!lua name={library}\n");
                for function in dice.choose_multiple(functions.iter(), 1 + usize::from(number % 3 == 0)) {
                    text +=
                        &format!("redis.register_function('{function}', function() return {number} end)\n");
                }
                let replace: &[&[u8]] = if dice.bool() { &[b"REPLACE"] } else { &[] };
                let words = [&[&b"FUNCTION"[..], b"LOAD"], replace, &[text.as_bytes()]].concat();
                both(&mut ours, &mut theirs, &words)
            }
            5 => both(&mut ours, &mut theirs, &[b"FUNCTION", b"DELETE", library.as_bytes()]),
            6 => {
                kept = dump(if dice.bool() { &mut ours } else { &mut theirs });
                continue;
            }
            7..9 if !kept.is_empty() => {
                // If several of the restored functions or libraries exist already, the error may name any of
                // them.
                let policy: &[u8] = [&b"FLUSH"[..], b"REPLACE", b"APPEND"][dice.usize(..3)];
                let request = encode(&[b"FUNCTION", b"RESTORE", &kept, policy]);
                ours.send(&request);
                theirs.send(&request);
                let (our, their) = (ours.reply(), theirs.reply());
                assert_eq!(our == "+OK|", their == "+OK|", "SEED={seed}: ours {our}, theirs {their}");
                our
            }
            _ => "-".to_owned(),
        };
        changed += usize::from(!reply.starts_with('-'));
        for function in functions {
            let function = if dice.bool() { function.to_owned() } else { function.to_uppercase() };
            both(&mut ours, &mut theirs, &[b"FCALL", function.as_bytes(), b"0"]);
        }
        both(&mut ours, &mut theirs, &[b"FUNCTION", b"STATS"]);
    }
    assert!(changed > 80, "only {changed} changes");
}
