//! The keys, their live data, and their past.

use super::super::fixtures::document;
use super::super::grammar::{Words, words};
use super::super::values::pipeline;
use super::clock::HOUR_MS;
use crate::client::Client;
use fastrand::Rng;
use kvorum_model::Group;

/// Programs and the writer beside them increment this key, so a lost update shows in its sum.
pub(super) const COUNTER: &str = "counter";

const TYPES: [&str; 8] = ["string", "hash", "list", "set", "zset", "stream", "ReJSON-RL", "MBbloom--"];

pub(super) fn all_keys() -> Vec<String> {
    TYPES.into_iter().chain(["geo", "registers"]).flat_map(keys_of_type).collect()
}

fn keys_of_type(name: &str) -> Vec<String> {
    vec![format!("{name}:1"), format!("{name}:2")]
}

/// Returns the keys on which the commands of a group usually succeed.
pub(super) fn keys_for(group: Group) -> Vec<String> {
    keys_of_type(match group {
        Group::String | Group::Bitmap => "string",
        Group::Hash => "hash",
        Group::List => "list",
        Group::Set => "set",
        Group::SortedSet => "zset",
        Group::Stream => "stream",
        Group::Json => "ReJSON-RL",
        Group::Bloom => "MBbloom--",
        Group::Geo => "geo",
        Group::HyperLogLog => "registers",
        _ => return all_keys(),
    })
}

/// Returns numbers, all behind one prefix of a random length.
fn names(rng: &mut Rng, prefix: &str) -> Vec<String> {
    let padding = "x".repeat(if rng.bool() { 0 } else { 1 << rng.u8(4..11) });
    let count = rng.usize(1..60);
    (0..count).map(|_| format!("{prefix}{padding}{}", rng.u8(..100))).collect()
}

fn joined(names: &[String], mut format: impl FnMut(&str) -> String) -> String {
    Vec::from_iter(names.iter().map(|name| format(name))).join(" ")
}

/// Returns a time at the end of this hour or one of the next.
fn expiry(hour_ms: u64, rng: &mut Rng) -> u64 {
    hour_ms + rng.u64(1..4) * HOUR_MS - 1
}

fn type_of(client: &mut Client, key: &str) -> String {
    pipeline(client, &[words(&format!("TYPE {key}"))]).concat().concat()
}

/// Returns commands that add data of its type to each key.
pub(super) fn live(client: &mut Client, hour_ms: u64, rng: &mut Rng) -> Vec<Words> {
    let mut lines = vec![format!("INCR {COUNTER}")];
    for kind in TYPES {
        for key in keys_of_type(kind) {
            if type_of(client, &key) != kind {
                lines.push(format!("DEL {key}"));
            }

            lines.extend(additions(kind, &key, hour_ms, rng));
            if rng.u8(..8) == 0 {
                lines.push(format!("PEXPIREAT {key} {}", expiry(hour_ms, rng)));
            }
        }
    }
    lines.iter().map(|line| words(line)).collect()
}

fn additions(kind: &str, key: &str, hour_ms: u64, rng: &mut Rng) -> Vec<String> {
    let names = names(rng, "");
    match kind {
        "string" => vec![format!("SET {key} {}", names[0].repeat(1 << rng.u8(..4)))],
        "hash" => {
            let expiring = &names[..rng.usize(1..=names.len())];
            let at = expiry(hour_ms, rng);
            vec![
                format!("HSET {key} {}", joined(&names, |name| format!("{name} {name}"))),
                format!("HPEXPIREAT {key} {at} FIELDS {} {}", expiring.len(), expiring.join(" ")),
            ]
        }
        "list" => vec![format!("RPUSH {key} {}", names.join(" "))],
        "set" => vec![format!("SADD {key} {}", names.join(" "))],
        "ReJSON-RL" => vec![
            format!("JSON.SET {key} $ {} NX", document("")),
            format!("JSON.ARRAPPEND {key} $..a {}", joined(&names, |name| format!("{name:?}"))),
        ],
        "MBbloom--" => vec![format!("BF.MADD {key} {}", names.join(" "))],
        "zset" => {
            let scores = [1, 2, expiry(hour_ms, rng), 50];
            let scores = &scores[..rng.usize(1..=scores.len())];
            let members = joined(&names, |name| format!("{} {name}", rng.choice(scores).unwrap()));
            vec![format!("ZADD {key} {members}")]
        }
        _ => {
            let time_ms = hour_ms + HOUR_MS - 1;
            let mut lines =
                Vec::from_iter(names.iter().map(|name| format!("XADD {key} {time_ms}-* f {name}")));
            lines.push(format!("XGROUP CREATE {key} readers 0"));
            lines
        }
    }
}

/// Returns commands of which no effect is visible in the next hour.
pub(super) fn past(hour_ms: u64, rng: &mut Rng) -> Vec<Words> {
    let end_ms = hour_ms + HOUR_MS - 1;
    let mut lines = Vec::new();
    for number in [1, 2] {
        let names = names(rng, "old");
        let count = names.len();
        let all = names.join(" ");
        let pairs = joined(&names, |name| format!("{name} 1"));

        let changes = [
            format!("HSETEX hash:{number} PXAT {end_ms} FIELDS {count} {pairs}"),
            format!("HSET hash:{number} {pairs}\nHDEL hash:{number} {all}"),
            format!("LPUSH list:{number} {all}\nLPOP list:{number} {count}"),
            format!("SADD set:{number} {all}\nSREM set:{number} {all}"),
            format!(
                "ZADD zset:{number} {}\nZREM zset:{number} {all}",
                joined(&names, |name| format!("0 {name}"))
            ),
            format!("MSET {pairs}\nDEL {all}"),
            format!("MSETEX {count} {pairs} PXAT {end_ms}"),
        ];
        lines.extend(changes.into_iter().filter(|_| rng.bool()));
    }
    lines.iter().flat_map(|change| change.lines()).map(words).collect()
}

/// Returns commands that add `count` keys, and as many elements to collections, and remove them again.
pub(super) fn turnover(count: usize) -> Vec<Words> {
    let names = Vec::from_iter((0..count).map(|number| format!("passed{number}")));
    let mut lines = Vec::new();
    for names in names.chunks(200) {
        let all = names.join(" ");
        let pairs = joined(names, |name| format!("{name} 1"));
        let scored = joined(names, |name| format!("1 {name}"));

        lines.extend([format!("HSET hash:1 {pairs}"), format!("HDEL hash:1 {all}")]);
        lines.extend([format!("SADD set:1 {all}"), format!("SREM set:1 {all}")]);
        lines.extend([format!("ZADD zset:1 {scored}"), format!("ZREM zset:1 {all}")]);
        lines.extend([format!("MSET {pairs}"), format!("DEL {all}")]);
    }
    lines.iter().map(|line| words(line)).collect()
}

/// Returns commands that read all data.
pub(super) fn reads(client: &mut Client) -> Vec<Words> {
    let mut lines = vec!["KEYS *".to_owned(), format!("GET {COUNTER}")];
    for key in all_keys() {
        let read = match type_of(client, &key).as_str() {
            "hash" => "HGETALL #",
            "list" => "LRANGE # 0 -1",
            "set" => "SMEMBERS #",
            "zset" => "ZRANGE # 0 -1 WITHSCORES",
            "stream" => "XRANGE # - +",
            _ => "GET #",
        };
        lines.extend([read, "PEXPIRETIME #"].map(|read| read.replace('#', &key)));
    }
    lines.iter().map(|line| words(line)).collect()
}
