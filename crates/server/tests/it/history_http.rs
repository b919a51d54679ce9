//! The history over HTTP: `?at=`, the versions of a key, and the feed as JSON and as server-sent events.

use crate::client::{Client, TestServer, encode};
use crate::history::present;
use crate::openapi::Api;
use serde_json::{Value, json};

fn with_history() -> (Api, Client) {
    let api = Api::new();
    let mut client = api.server.connect();
    client.script(&[("NAMESPACE SET 0 history 1h", "+OK|")]);
    (api, client)
}

fn field(answer: &Value, name: &str) -> Value {
    answer["changes"].as_array().unwrap().iter().map(|change| change[name].clone()).collect()
}

/// Opens a stream of events, and reads the head of the response.
fn open_stream(api: &Api, query: &str, headers: &str) -> Client {
    let mut stream = TestServer::connect_to(api.server.http);
    let head =
        format!("GET /v1/ns/0/changes{query} HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n");
    stream.send(format!("{head}{headers}\r\n").as_bytes());
    assert_eq!(stream.line(), "HTTP/1.1 200 OK");
    stream
}

/// Returns the next value of a field of the stream's events.
pub(crate) fn next(stream: &mut Client, name: &str) -> String {
    let mut lines = std::iter::repeat_with(|| stream.line()).take(1000);
    lines.find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(": ")?.to_owned())).unwrap()
}

/// Returns the next change, and skips the events that have only a cursor.
pub(crate) fn next_data(stream: &mut Client) -> Value {
    let events = std::iter::repeat_with(|| serde_json::from_str::<Value>(&next(stream, "data")).unwrap());
    events.take(10).find(|data| data.get("event").is_some()).unwrap()
}

#[test]
fn keys_listings_and_commands_read_the_past() {
    let (api, mut client) = with_history();
    client.script(&[("SET k old", "+OK|")]);
    let at = present(&mut client);
    client.script(&[("FLUSHDB", "+OK|"), ("SET new 1", "+OK|")]);
    assert_eq!(api.ask(&format!("GET /v1/ns/0/keys/k?at={at}"), "", b"").body, b"old");
    assert_eq!(api.status(&format!("GET /v1/ns/0/keys/new?at={at}")), 404);
    assert_eq!(api.status("GET /v1/ns/0/keys/new?at=now"), 200);
    assert_eq!(api.ask(&format!("GET /v1/ns/0/keys?at={at}"), "", b"").json()["keys"], json!([{"key": "k"}]));
    let commands = |commands: Value| api.json(&format!("POST /v1/ns/0/commands?at={at}"), &commands);
    assert!(commands(json!([["GET", "k"]])).json().to_string().contains("old"));
    assert!(commands(json!([["DEL", "new"]])).json().to_string().contains("READONLY"));
    assert_eq!(api.status("GET /v1/ns/0/keys/k?at=-2h"), 410);
    assert_eq!(api.status("GET /v1/ns/0/keys/k?at=yesterday"), 400);
    // A client that believes it is working on the past must not change the present.
    assert_eq!(api.status(&format!("DELETE /v1/ns/0/keys/new?at={at}")), 400);
    assert_eq!(client.call("GET new"), "$1|1|");
}

#[test]
fn versions_and_changes_are_listed_as_json() {
    let (api, mut client) = with_history();
    client.script(&[("SET a/b 1", "+OK|"), ("SET other 1", "+OK|")]);
    client.send(&encode(&[b"SET", b"a/b", b"\xff"]));
    assert_eq!(client.reply(), "+OK|");
    let versions = api.ask("GET /v1/ns/0/history/a/b?values=true", "", b"").json();
    assert_eq!(field(&versions, "value_base64"), json!(["/w==", null]));
    assert_eq!(field(&versions, "value"), json!([null, "1"]));
    let first = api.ask("GET /v1/ns/0/changes?cursor=0&limit=1", "", b"").json();
    let rest =
        api.ask(&format!("GET /v1/ns/0/changes?cursor={}", first["cursor"].as_str().unwrap()), "", b"");
    assert_eq!((field(&first, "key"), field(&rest.json(), "key")), (json!(["a/b"]), json!(["other", "a/b"])));
    assert_eq!(field(&api.ask("GET /v1/ns/0/changes?wait_ms=1", "", b"").json(), "key"), json!([]));
    for (query, status) in
        [("since=-2h", 410), ("cursor=x", 400), ("cursor=0&since=-1s", 400), ("limit=0", 400)]
    {
        assert_eq!(api.status(&format!("GET /v1/ns/0/changes?{query}")), status, "{query}");
    }
}

#[test]
fn a_stream_resumes_after_its_last_event_and_ends_with_an_error_instead_of_a_gap() {
    let (api, mut client) = with_history();
    let mut stream = open_stream(&api, "?prefix=k", "");
    next(&mut stream, "id");
    // A key cannot end its event or forge another.
    let hostile = "k\n\nevent:error";
    client.script(&[("SET filtered 1", "+OK|"), (&format!("SET {hostile} 1"), "+OK|"), ("SET k2 2", "+OK|")]);
    let first = next_data(&mut stream);
    assert_eq!((&first["key"], &next_data(&mut stream)["key"]), (&json!(hostile), &json!("k2")));

    let last_id = format!("Last-Event-ID: {}\r\n", first["cursor"].as_str().unwrap());
    let mut resumed = open_stream(&api, "?prefix=k&cursor=0", &last_id);
    assert_eq!(next_data(&mut resumed)["key"], "k2");
    client.script(&[("NAMESPACE SET 0 history 0", "+OK|")]);
    let mut kinds = std::iter::repeat_with(|| next(&mut resumed, "event")).take(10);
    assert_eq!(kinds.find(|kind| kind != "cursor").unwrap(), "error");
}

// Regression: the cursor was sent as an id without data. Some clients ignore such an event, reconnect without
// `Last-Event-ID`, and miss the changes in between.
#[test]
fn a_cursor_without_a_change_is_sent_in_a_typed_event_with_data() {
    let (api, _client) = with_history();
    let mut stream = open_stream(&api, "?prefix=k", "");
    let id = next(&mut stream, "id");
    assert_eq!(stream.line(), "event: cursor");
    assert_eq!(stream.line(), format!("data: {}", json!({ "cursor": id })));
    assert_eq!(stream.line(), "");
}
