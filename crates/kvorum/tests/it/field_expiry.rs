//! A hash whose fields all expire has no time to live of its own, although its entry expires with the last field.

use crate::process::{Client, Node, Reply};

fn call(client: &mut Client, command: &str) -> Reply {
    client.call(&command.split(' ').collect::<Vec<_>>())
}

/// Writes the hashes `fields`, which has no time to live, and `both`, whose time to live exceeds that of its field.
fn write_hashes(client: &mut Client) {
    for key in ["fields", "both"] {
        assert_eq!(call(client, &format!("HSET {key} a 1")), Reply::Integer(1));
        assert_eq!(
            call(client, &format!("HEXPIRE {key} 9999 FIELDS 1 a")),
            Reply::Array(vec![Reply::Integer(1)])
        );
    }
    assert_eq!(call(client, "EXPIRE both 99999"), Reply::Integer(1));
    assert_eq!(call(client, "TTL fields"), Reply::Integer(-1));
}

/// Regression: eviction took the expiry of the entry for that of the key.
#[test]
fn volatile_lru_keeps_a_hash_without_a_time_to_live() {
    let folder = tempfile::tempdir().expect("a directory");
    let node = Node::start(folder.path(), &[]);
    let mut client = node.connect();
    assert_eq!(call(&mut client, "CONFIG SET maxmemory 1mb maxmemory-policy volatile-lru"), Reply::ok());
    write_hashes(&mut client);
    // The cache refuses writes once it has evicted all that it may.
    let value = "v".repeat(16 << 10);
    let mut replies = (0..1000).map(|key| call(&mut client, &format!("SET lasting:{key} {value}")));
    let refusal = replies.find(|reply| *reply != Reply::ok());
    assert!(matches!(&refusal, Some(Reply::Error(text)) if text.contains("finds no key")), "{refusal:?}");
    assert_eq!(["fields", "both"].map(|key| client.call(&["EXISTS", key])), [1, 0].map(Reply::Integer));
}

/// Regression: `expires` and `avg_ttl` counted the expiry of the entry.
#[test]
fn info_counts_only_the_time_to_live_of_keys() {
    let folder = tempfile::tempdir().expect("a directory");
    let node = Node::start(folder.path(), &[]);
    let mut client = node.connect();
    write_hashes(&mut client);
    let Reply::Bulk(info) = call(&mut client, "INFO keyspace") else { panic!("INFO has failed") };
    let info = String::from_utf8_lossy(&info);
    assert!(info.contains("keys=2,expires=1,avg_ttl=99"), "{info}");
}

/// Regression: the listing reported the expiry of the entry.
#[test]
fn a_listing_reports_the_time_to_live_of_keys() {
    let folder = tempfile::tempdir().expect("a directory");
    let node = Node::start(folder.path(), &[]);
    write_hashes(&mut node.connect());
    let listing = crate::administration::get(&node, "/v1/ns/0/keys?delimiter=:&details=true");
    let [both, fields] = [0, 1].map(|at| listing["keys"][at]["ttl_ms"].as_u64());
    assert!(both > Some(10_000_000) && fields.is_none(), "{listing}");
}
