//! Compares the rights of random users with a real Redis. `scripts/ci/compare-redis` starts one and runs
//! the ignored test here.

use crate::client::{Client, encode, start};
use crate::compare::redis;
use kvorum_model::{Categories, CommandSpec, table};

const USERS: usize = 40;

/// Commands that need more permissions in Kvorum than in Redis; see `docs/guide/coming-from-redis.md`.
const STRICTER: [&str; 5] =
    ["randomkey", "flushdb", "flushall", "cluster|getkeysinslot", "cluster|countkeysinslot"];

const KEYS: [&str; 8] = ["a", "b", "app:1", "app:2", "ro:1", "w:1", "x?", "{a}:1"];

/// Arguments that appear between keys.
const WORDS: [&str; 14] = [
    "1", "2", "GET", "STORE", "BY", "LIMIT", "COUNT", "EX", "KEYS", "INCRBY", "SET", "LEFT", "news:1",
    "REPLACE",
];

fn commands() -> Vec<&'static CommandSpec> {
    let all = table().iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    all.filter(|spec| spec.subcommands.is_empty() && !STRICTER.contains(&spec.name)).collect()
}

fn rule(dice: &mut fastrand::Rng, names: &[String]) -> String {
    let categories: Vec<&str> = Categories::all().collect();
    let pattern = ["app:*", "ro:*", "w:*", "a", "*:1", "x\\?", "[ab]"][dice.usize(..7)];
    let sign = if dice.bool() { '+' } else { '-' };
    match dice.u8(..10) {
        0 => format!("~{pattern}"),
        1 => format!("%R~{pattern}"),
        2 => format!("%W~{pattern}"),
        3 => format!("&{}", ["news:*", "news:1", "a"][dice.usize(..3)]),
        4 => "allkeys".to_owned(),
        5 => "+@all".to_owned(),
        6 | 7 => format!("{sign}{}", names[dice.usize(..names.len())]),
        _ => format!("{sign}@{}", categories[dice.usize(..categories.len())]),
    }
}

/// Extracts the verdict from a reply of `ACL DRYRUN`, without the surrounding sentence, in which later Redis
/// releases name the user.
fn verdict(reply: &str) -> String {
    let quoted = reply.split('\'').nth(1).unwrap_or_default();
    match reply {
        "+OK|" => "yes".to_owned(),
        _ if reply.contains("permissions to run") => "command".to_owned(),
        _ if reply.ends_with("key|") => format!("key {quoted}"),
        _ if reply.ends_with("channel|") => format!("channel {quoted}"),
        _ => reply.to_owned(),
    }
}

fn call(client: &mut Client, words: &[&str]) -> String {
    client.send(&encode(&words.iter().map(|word| word.as_bytes()).collect::<Vec<_>>()));
    client.reply()
}

#[test]
#[ignore = "needs a Redis: scripts/ci/compare-redis"]
fn permissions_of_random_users_match_a_real_redis() {
    let seed = std::env::var("SEED").map_or(1, |text| text.parse().expect("SEED is a number"));
    let mut dice = fastrand::Rng::with_seed(seed);
    let server = start();
    let (mut ours, mut theirs) = (server.connect(), redis());
    let known = |spec: &&CommandSpec| {
        let reply = call(&mut theirs, &["COMMAND", "INFO", spec.name]);
        reply.starts_with("*1|*10|")
    };
    let commands: Vec<&CommandSpec> = commands().into_iter().filter(known).collect();
    let names: Vec<String> = commands.iter().map(|spec| spec.name.to_owned()).collect();
    let (mut allowed, mut refused) = (0, 0);
    for number in 0..USERS {
        let user = format!("u{number}");
        let mut rules = vec!["reset".to_owned()];
        rules.extend((0..dice.usize(2..10)).map(|_| rule(&mut dice, &names)));
        if dice.bool() {
            let inner: Vec<_> = (0..3).map(|_| rule(&mut dice, &names)).collect();
            rules.push(format!("({})", inner.join(" ")));
        }
        for rule in &rules {
            let words = ["ACL", "SETUSER", &user, rule];
            assert_eq!(call(&mut ours, &words), call(&mut theirs, &words), "SEED={seed} {rule}");
        }
        for spec in &commands {
            for key in KEYS {
                let mut words: Vec<&str> = vec!["ACL", "DRYRUN", &user];
                words.extend(spec.name.split('|'));
                let least = spec.arity.unsigned_abs() as usize + 3;
                while words.len() < least {
                    words.push(if dice.u8(..3) > 0 { key } else { WORDS[dice.usize(..WORDS.len())] });
                }
                if spec.arity < 0 {
                    words.extend((0..dice.usize(..4)).map(|_| WORDS[dice.usize(..WORDS.len())]));
                }
                let (our, their) = (verdict(&call(&mut ours, &words)), verdict(&call(&mut theirs, &words)));
                // Some commands accept more arguments than they did in this Redis release.
                if their.starts_with("-ERR wrong number") {
                    continue;
                }
                // Redis checks no keys if it cannot locate them in a command, for example when the key count
                // is wrong.
                let keys = [&["COMMAND", "GETKEYS"], &words[3..]].concat();
                if our.starts_with("key")
                    && their == "yes"
                    && call(&mut theirs, &keys).starts_with("-ERR Invalid")
                {
                    continue;
                }
                assert_eq!(our, their, "SEED={seed} {words:?} with {rules:?}");
                if our == "yes" { allowed += 1 } else { refused += 1 }
            }
        }
    }
    println!("{allowed} calls allowed and {refused} refused alike");
    assert!(allowed > 1000 && refused > 1000);
}
