//! Values of other types than strings, over RESP2 and RESP3.

use crate::client::{encode, start, start_in};
use crate::openapi::Api;
use serde_json::json;
use std::sync::Arc;

const NO_STRING: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value|";

#[test]
fn hashes_and_sets_in_both_protocols_and_after_a_restart() {
    let server = start();
    let mut client = server.connect();
    client.script(&[
        ("HSET h a 1 b 2", ":2|"),
        ("HGETALL h", "*4|$1|a|$1|1|$1|b|$1|2|"),
        ("HINCRBYFLOAT h a 0.5", "$3|1.5|"),
        ("HRANDFIELD h 2 WITHVALUES", "*4|$1|a|$3|1.5|$1|b|$1|2|"),
        ("SADD s x", ":1|"),
        ("SMEMBERS s", "*1|$1|x|"),
        ("SADD t x y", ":2|"),
        ("SDIFFSTORE u t s", ":1|"),
        ("TYPE h", "+hash|"),
        ("GET h", NO_STRING),
        ("HGETALL s", NO_STRING),
        ("MGET h s", "*2|$-1|$-1|"),
        ("SINTERCARD 3 s t", "-ERR Number of keys can't be greater than number of args|"),
        ("SELECT entity", "+OK|"),
        ("HSET h a 1", "-ERR needs a strong namespace|"),
    ]);
    let folder = Arc::clone(&server.folder);
    drop((client, server));
    let server = start_in(folder, |_| {});
    let mut client = server.connect();
    assert!(client.call("HELLO 3").starts_with("%8|"));
    client.script(&[
        ("HGETALL h", "%2|$1|a|$3|1.5|$1|b|$1|2|"),
        ("HRANDFIELD h 2 WITHVALUES", "*2|*2|$1|a|$3|1.5|*2|$1|b|$1|2|"),
        ("SMEMBERS s", "~1|$1|x|"),
        ("SMEMBERS u", "~1|$1|y|"),
        ("SMEMBERS none", "~0|"),
        ("RENAME h g", "+OK|"),
        ("HGET g a", "$3|1.5|"),
        ("DEL g s t u", ":4|"),
        ("DBSIZE", ":0|"),
    ]);
}

#[test]
fn sort_reads_keys_of_any_slot_on_a_standalone_node() {
    // Regression: `SORT` patterns without a hash tag were rejected on a standalone node, as they are in a
    // cluster.
    let server = start();
    let mut client = server.connect();
    client.script(&[
        ("RPUSH ids 1 2 3", ":3|"),
        ("MSET weight:1 30 weight:2 10 weight:3 20", "+OK|"),
        ("HSET user:2 name ada", ":1|"),
        ("SORT ids BY weight:* GET #", "*3|$1|2|$1|3|$1|1|"),
        ("SORT_RO ids BY weight:* LIMIT 0 2 GET user:*->name GET weight:*", "*4|$3|ada|$2|10|$-1|$2|20|"),
        ("SORT ids BY weight:* DESC STORE sorted", ":3|"),
        ("LRANGE sorted 0 -1", "*3|$1|1|$1|3|$1|2|"),
        ("MULTI", "+OK|"),
        ("SET weight:1 0", "+QUEUED|"),
        ("SORT ids BY weight:*", "+QUEUED|"),
        ("EXEC", "*2|+OK|*3|$1|1|$1|2|$1|3|"),
    ]);
    let script = "return redis.call('SORT', KEYS[1], 'BY', 'weight:*')";
    client.send(&crate::client::encode(&[b"EVAL", script.as_bytes(), b"1", b"ids"]));
    assert_eq!(client.reply(), "*3|$1|1|$1|2|$1|3|");
}

#[test]
fn a_transaction_sees_its_own_hash_writes_and_watch_detects_others() {
    let server = start();
    let (mut one, mut two) = (server.connect(), server.connect());
    one.script(&[
        ("MULTI", "+OK|"),
        ("HSET h a 1", "+QUEUED|"),
        ("HINCRBY h a 2", "+QUEUED|"),
        ("SADD s x", "+QUEUED|"),
        ("SPOP s", "+QUEUED|"),
        ("EXISTS s", "+QUEUED|"),
        ("HGETALL h", "+QUEUED|"),
        ("EXEC", "*6|:1|:3|:1|$1|x|:0|*2|$1|a|$1|3|"),
        ("WATCH h", "+OK|"),
    ]);
    two.script(&[("HSET h b 1", ":1|")]);
    one.script(&[("MULTI", "+OK|"), ("HDEL h a", "+QUEUED|"), ("EXEC", "*-1|"), ("HLEN h", ":2|")]);
}

#[test]
fn lists_can_be_modified_and_sorted() {
    let server = start();
    let mut client = server.connect();
    client.script(&[
        ("RPUSH {l} 2 10 1", ":3|"),
        ("LPUSH {l} 3", ":4|"),
        ("MSET {l}:1 c {l}:2 b {l}:3 a {l}:10 d", "+OK|"),
        ("SORT {l}", "*4|$1|1|$1|2|$1|3|$2|10|"),
        ("SORT {l} BY {l}:* ALPHA GET # LIMIT 0 2", "*2|$1|3|$1|2|"),
        ("SORT {l} BY {l}:* ALPHA STORE sorted", ":4|"),
        ("LRANGE sorted 0 -1", "*4|$1|3|$1|2|$1|1|$2|10|"),
        ("LPOP sorted 2", "*2|$1|3|$1|2|"),
        ("LMOVE sorted {l} LEFT RIGHT", "$1|1|"),
        ("LLEN sorted", ":1|"),
        ("SORT {l} STORE", "-ERR syntax error|"),
        ("MULTI", "+OK|"),
        ("SET {l}:3 z", "+QUEUED|"),
        ("SORT {l} BY {l}:* ALPHA LIMIT 4 1", "+QUEUED|"),
        ("EXEC", "*2|+OK|*1|$1|3|"),
    ]);
}

#[test]
fn sorted_sets_and_geo_commands_work_in_both_protocols() {
    let server = start();
    let mut client = server.connect();
    client.script(&[
        ("ZADD z 1 a 2.5 b", ":2|"),
        ("ZSCORE z b", "$3|2.5|"),
        ("ZRANGE z 0 -1 WITHSCORES", "*4|$1|a|$1|1|$1|b|$3|2.5|"),
        ("ZADD z INCR 1e20 b", "$5|1e+20|"),
        ("ZUNIONSTORE y 1 z WEIGHTS 2", ":2|"),
        ("ZINTER 3 z y", "-ERR syntax error|"),
        ("GEOADD g 13.361389 38.115556 Palermo 15.087269 37.502669 Catania", ":2|"),
        ("GEODIST g Palermo Catania km", "$8|166.2742|"),
        ("GEOSEARCHSTORE near g FROMMEMBER Palermo BYRADIUS 100 km", ":1|"),
        ("GEORADIUS g 15 37 100 km STORE near", ":1|"),
        ("ZRANGE near 0 -1", "*1|$7|Catania|"),
    ]);
    assert!(client.call("HELLO 3").starts_with("%8|"));
    client.script(&[
        ("ZSCORE z a", ",1|"),
        ("ZRANGE y 0 -1 WITHSCORES", "*2|*2|$1|a|,2|*2|$1|b|,2e+20|"),
        ("GEOPOS g Palermo", "*1|*2|,13.36138933897018433|,38.11555639549629859|"),
        ("ZPOPMIN z", "*2|$1|a|,1|"),
        ("ZPOPMIN y 1", "*1|*2|$1|a|,2|"),
        ("ZPOPMIN none", "*0|"),
    ]);
}

// Regression: each command chose the same members, because the generator had no seed.
#[test]
fn random_choices_differ_from_command_to_command() {
    let server = start();
    let mut client = server.connect();
    let members = (0..100).map(|number| number.to_string()).collect::<Vec<_>>().join(" ");
    assert_eq!(client.call(&format!("SADD s {members}")), ":100|");
    let mut chosen: Vec<String> = (0..20).map(|_| client.call("SRANDMEMBER s")).collect();
    client.send("SRANDMEMBER s\r\n".repeat(20).as_bytes());
    chosen.extend((0..20).map(|_| client.reply()));
    chosen.sort();
    chosen.dedup();
    // Of 40 choices among 100, about 33 are expected to be distinct.
    assert!(chosen.len() > 15, "{chosen:?}");
}

#[test]
fn http_names_the_type_that_a_key_holds() {
    let api = Api::new();
    let mut client = api.server.connect();
    client.script(&[("HSET h a 1", ":1|"), ("SADD s x", ":1|")]);
    let got = api.ask("GET /v1/ns/0/keys/h", "", b"");
    assert_eq!((got.status, &got.json()["type"]), (409, &json!("hash")));
    let got = api.ask("GET /get?key=s", "", b"");
    assert_eq!((got.status, &got.json()["type"]), (409, &json!("set")));
    let tags = "If-Match: \"1\", \"2\"\r\n";
    assert_eq!(api.ask("PUT /v1/ns/0/keys/h", tags, b"x").status, 409);
    assert_eq!(api.ask("GET /v1/ns/0/keys", "", b"").json()["keys"].as_array().unwrap().len(), 2);
    let batch = |operations| api.json("POST /v1/ns/0/batch", &json!({ "operations": operations }));
    let done = batch(json!([{"op": "put", "key": "a", "value": "1"}, {"op": "get", "key": "h"}]));
    let error = done.json()["results"][1]["error"].as_str().unwrap().to_owned();
    assert!(done.status == 200 && error.starts_with("WRONGTYPE"), "what was written is told: {error}");
    assert_eq!(batch(json!([{"op": "delete", "key": "h", "if_version": "7"}])).status, 409);
    assert_eq!(api.ask("PUT /v1/ns/0/keys/h", "", b"x").status, 200, "as SET does");
    assert_eq!(api.ask("GET /v1/ns/0/keys/h", "", b"").body, b"x");
    assert_eq!(api.ask("DELETE /v1/ns/0/keys/s", "", b"").json()["deleted"], 1);
}

#[test]
fn hash_values_may_be_longer_than_an_output_chunk() {
    let server = start();
    let mut client = server.connect();
    let (long, longer) = ("l".repeat(200_000), "m".repeat(300_000));
    client.send(&encode(&[b"HSET", b"h", b"a", long.as_bytes(), b"b", longer.as_bytes(), b"c", b""]));
    assert_eq!(client.reply(), ":3|");
    // Within a transaction a reply is built in one piece, not page by page.
    client.script(&[("MULTI", "+OK|"), ("HGETALL h", "+QUEUED|"), ("HLEN h", "+QUEUED|")]);
    let mut told = client.call("EXEC");
    for pair in [format!("$1|a|$200000|{long}|"), format!("$1|b|$300000|{longer}|"), "$1|c|$0||".to_owned()] {
        told = told.replacen(&pair, "pair|", 1);
    }
    assert!(told == "*2|*6|pair|pair|pair|:3|", "{told:.200}");
}
