//! The keys that are used most, over both protocols.

use crate::client::encode;
use crate::openapi::Api;
use serde_json::json;

#[test]
fn the_most_frequently_used_keys_are_reported() {
    let api = Api::new();
    let mut client = api.server.connect();
    client.script(&[("SET a 1", "+OK|"), ("HOTKEYS RESET", "+OK|"), ("HOTKEYS GET", "*0|")]);
    client.script(&[("OBJECT FREQ a", ":0|"), ("OBJECT FREQ none", "$-1|"), ("HOTKEYS GET x", WRONG)]);
    for _ in 0..100 {
        client.send(b"GET a\r\nGET b\r\nGET a\r\n");
        assert_eq!([client.reply(), client.reply(), client.reply()], ["$1|1|", "$-1|", "$1|1|"]);
    }
    client.script(&[("INCR a", ":2|"), ("SELECT 3", "+OK|")]);
    client.send(&encode(&[b"SET", b"\xff", b"1"]));
    assert_eq!(client.reply(), "+OK|");
    assert_eq!(client.call("SELECT 0"), "+OK|");
    // On the logarithmic scale of Redis' access counter, 200 reads and a write give 11.
    assert_eq!(client.call("OBJECT FREQ a"), ":11|");
    let told = client.call("HOTKEYS GET");
    let first = "*3|*14|$3|key|$1|a|$2|db|:0|$3|qps|:";
    assert!(told.starts_with(first) && told.contains("|$5|reads|:200|$6|writes|:1|$5|bytes|:"), "{told}");
    let keys = api.ask("GET /v1/hotkeys", "", b"").json()["keys"].clone();
    let fields = |at: usize, name: &str| keys[at][name].clone();
    assert_eq!(
        [fields(0, "key"), fields(0, "reads"), fields(0, "node")],
        [json!("a"), json!(200), json!(null)]
    );
    assert_eq!([fields(2, "key_base64"), fields(2, "namespace")], [json!("/w=="), json!("3")]);
    let all = api.ask("GET /v1/hotkeys?scope=cluster&limit=1", "", b"").json();
    assert_eq!((all["keys"].as_array().unwrap().len(), &all["silent"]), (1, &json!([])));
    for bad in ["limit=0", "limit=129", "limit=x", "scope=world", "count=1"] {
        assert_eq!(api.status(&format!("GET /v1/hotkeys?{bad}")), 400, "{bad}");
    }
    assert_eq!(api.status("PUT /v1/hotkeys"), 405);
    client.script(&[("HOTKEYS RESET", "+OK|"), ("HOTKEYS GET", "*0|"), ("OBJECT FREQ a", ":0|")]);
}

const WRONG: &str = "-ERR wrong number of arguments for 'hotkeys|get' command|";
