//! Refused input: protocol errors, browsers, too many clients.

use crate::client::{TestServer, encode, start, start_on, start_with};
use crate::cluster::Cluster;
use crate::long_scripts::on_one_node_and_on_three;
use kvorum_node::{Node, NodeSettings};

const REFUSAL: &str = "ERR not executed: the preceding replies exceed the size limit";

#[test]
fn a_protocol_error_closes_the_connection_after_the_earlier_replies() {
    let server = start();
    for (input, text) in [
        (&b"PING\r\n*1\r\n$x\r\n"[..], "+PONG\r\n-ERR Protocol error: invalid bulk length\r\n"),
        (b"*1\r\n!", "-ERR Protocol error: expected '$', got '!'\r\n"),
        (b"SET \"a\r\n", "-ERR Protocol error: unbalanced quotes in request\r\n"),
    ] {
        let mut client = server.connect();
        client.send(input);
        assert_eq!(client.rest(), text);
    }
}

#[test]
fn an_http_request_to_the_resp_port_closes_the_connection() {
    let server = start();
    let mut browser = server.connect();
    browser.send(b"POST / HTTP/1.1\r\nHost: localhost\r\n\r\nSET k v\r\n");
    assert_eq!(browser.rest(), "");
    let mut browser = server.connect();
    browser.send(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\nSET k v\r\n");
    assert_eq!(browser.rest(), "-ERR wrong number of arguments for 'get' command\r\n");
    assert_eq!(server.connect().call("EXISTS k"), ":0|");
}

#[test]
fn clients_beyond_maxclients_are_refused() {
    let server = start_with(|settings| settings.max_clients = 1);
    let mut first = server.connect();
    assert_eq!(first.call("PING"), "+PONG|");
    // Local clients get 16 connections beyond `maxclients`, so that an operator can find out why others are
    // refused.
    let mut operators: Vec<_> = (0..16).map(|_| server.connect()).collect();
    assert!(operators.iter_mut().all(|operator| operator.call("PING") == "+PONG|"));
    assert_eq!(server.connect().rest(), "-ERR max number of clients reached\r\n");
    assert_eq!(first.call("CONFIG SET maxclients 2"), "+OK|");
    assert_eq!(server.connect().call("PING"), "+PONG|");
}

// Regression: probes counted as clients, so a supervisor killed a node whose connections were all in use.
#[test]
fn probes_are_answered_when_all_connections_are_in_use() {
    let server = start_with(|settings| settings.max_clients = 1);
    let mut clients: Vec<_> = (0..17).map(|_| server.connect()).collect();
    assert!(clients.iter_mut().all(|client| client.call("PING") == "+PONG|"));
    // Send more requests than there are connections reserved for health checks. Each response is read until
    // the connection ends, so the test passes only if the server closes each.
    for _ in 0..4 {
        for (path, status) in
            [("/healthz", 200), ("/readyz", 200), ("/primaryz", 200), ("/metrics", 200), ("/v1/status", 503)]
        {
            let mut probe = TestServer::connect_to(server.http);
            probe.send(format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").as_bytes());
            let response = probe.rest();
            assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{path}: {response}");
        }
    }
    // A client that takes a connection reserved for health checks and sends nothing is disconnected.
    TestServer::connect_to(server.http).rest();
    assert_eq!(server.connect().rest(), "-ERR max number of clients reached\r\n");
}

#[test]
fn arguments_are_accepted_up_to_the_size_limit() {
    let server = start_with(|settings| settings.bulk_bytes_max = 1 << 20);
    let mut client = server.connect();
    let long = vec![b'x'; 1 << 20];
    client.send(&encode(&[b"SET", b"k", &long]));
    assert_eq!(client.reply(), "+OK|");
    client.send(&encode(&[b"GET", b"k"]).repeat(20));
    for _ in 0..20 {
        assert_eq!(client.reply().len(), "$1048576|".len() + long.len() + 1);
    }
    client.send(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1048577\r\n");
    let refused = client.rest();
    assert!(
        refused.starts_with("-ERR Protocol error: invalid bulk length: a value of 1048577 bytes"),
        "{refused}"
    );
}

/// Regression: the connection was closed with the value unread, which destroyed the reply.
#[test]
fn a_client_that_sends_an_oversized_value_receives_the_error() {
    let server = start_with(|settings| settings.bulk_bytes_max = 1 << 20);
    let mut client = server.connect();
    client.send(&encode(&[b"SET", b"k", &vec![b'x'; 32 << 20]]));
    let refused = client.rest();
    assert!(refused.contains("is over the limit of 1048576 (max_value"), "{refused}");
}

/// Regression: server and client both wrote without reading, and deadlocked.
#[test]
fn a_pipeline_may_be_written_before_the_first_reply_is_read() {
    let server = start();
    let mut client = server.connect();
    let long = vec![b'x'; 1 << 20];
    client.send(&encode(&[b"SET", b"b", &long]));
    let both = [encode(&[b"GET", b"b"]), encode(&[b"SET", b"c", &long])].concat();
    client.send(&both.repeat(24));
    assert_eq!(client.reply(), "+OK|");
    for _ in 0..24 {
        assert_eq!(client.reply().len(), "$1048576|".len() + long.len() + 1);
        assert_eq!(client.reply(), "+OK|");
    }
}

#[test]
fn the_longest_value_is_the_same_for_both_protocols() {
    let server = start();
    let mut client = server.connect();
    let longest: usize = 32 << 20;
    assert_eq!(
        client.call("CONFIG GET proto-max-bulk-len"),
        format!("*2|$18|proto-max-bulk-len|$8|{longest}|")
    );
    let value = vec![b'x'; longest + 1];
    let put = |value: &[u8]| crate::http::ask(&server, "PUT /v1/ns/0/keys/h", "", value);
    assert_eq!(put(&value[..longest]).0, 200);
    let (code, _, text) = put(&value);
    assert_eq!(code, 413);
    let text = String::from_utf8(text).unwrap();
    assert!(text.contains("of 33554433 bytes is over the limit of 33554432 (max_value"), "{text}");
    client.send(&encode(&[b"SET", b"r", &value[..longest]]));
    assert_eq!(client.reply(), "+OK|");
    assert_eq!([client.call("STRLEN h"), client.call("STRLEN r")], [":33554432|", ":33554432|"]);
}

/// Regression: a client that exceeded the query buffer limit got no error message. Only exceeding the limit
/// for a single argument was reported.
#[test]
fn a_command_over_the_query_buffer_limit_is_reported_and_counted() {
    let server = start();
    let mut client = server.connect();
    assert_eq!(client.call("CONFIG SET client-query-buffer-limit 1mb"), "+OK|");
    let long = vec![b'x'; 600_000];
    client.send(&encode(&[b"MSET", b"a", &long, b"b", &long]));
    let refused = client.rest();
    assert!(refused.contains("is over the limit of 1048576 (client-query-buffer-limit)"), "{refused}");
    let stats = server.connect().call("INFO stats");
    assert!(stats.contains("|client_query_buffer_limit_disconnections:1|"), "{stats}");
    assert!(stats.contains("|client_output_buffer_limit_disconnections:0|"), "{stats}");
}

/// Regression: the values of a response were joined in memory, in several copies.
#[test]
fn long_values_are_streamed_as_chunked_json() {
    let server = start();
    let mut client = server.connect();
    let long = "é".repeat(400_000);
    client.send(&encode(&[b"SET", b"long", long.as_bytes()]));
    assert_eq!(client.reply(), "+OK|");
    let (code, head, body) = crate::http::ask(&server, "GET /get?key=long", "", b"");
    assert!(code == 200 && head.contains("transfer-encoding: chunked"), "{head}");
    let value: serde_json::Value = serde_json::from_slice(&unchunked(&body)).unwrap();
    assert_eq!(value["value"].as_str(), Some(long.as_str()));
    let kind = "Content-Type: application/json\r\n";
    let operations =
        br#"{"operations":[{"op":"get","key":"long"},{"op":"get","key":"none"},{"op":"get","key":"long"}]}"#;
    let (code, _, body) = crate::http::ask(&server, "POST /v1/ns/0/batch", kind, operations);
    let answer: serde_json::Value = serde_json::from_slice(&unchunked(&body)).unwrap();
    assert_eq!((code, answer["results"][1]["version"].as_str()), (200, Some("0")));
    assert_eq!(answer["results"][2]["value"].as_str(), Some(long.as_str()));
}

/// Sends `first` and then reads of 12 MiB, each followed by a write, in one HTTP request with a limit of 1 MiB. Expects
/// that the request ends early, and that exactly the acknowledged writes were executed.
fn check_replies_over_http(server: &TestServer, namespace: &str, first: &[&[&str]]) {
    const READS: usize = 96;

    let mut client = server.connect();
    let value = "v".repeat(128 << 10);
    let marks: Vec<_> = (0..READS).map(|number| format!("mark{number}")).collect();
    client.script(&[(&format!("SELECT {namespace}"), "+OK|"), (&format!("SET long {value}"), "+OK|")]);
    client.call(&format!("DEL {}", marks.join(" ")));
    client.send(&encode(&[b"CONFIG", b"SET", b"client-output-buffer-limit", b"normal 1mb 0 0"]));
    assert_eq!(client.reply(), "+OK|");

    let mut commands: Vec<Vec<&str>> = first.iter().map(|words| words.to_vec()).collect();
    for mark in &marks {
        commands.push(vec!["GET", "long"]);
        commands.push(vec!["SET", mark.as_str(), "1"]);
    }
    commands.push(vec!["PING"]);

    let line = format!("POST /v1/ns/{namespace}/commands");
    let body = serde_json::to_vec(&commands).unwrap();
    let (status, _, body) = crate::http::ask(server, &line, "Content-Type: application/json\r\n", &body);
    assert_eq!(status, 200);

    let response: serde_json::Value = serde_json::from_slice(&unchunked(&body)).unwrap();
    let replies = &response["replies"].as_array().unwrap()[first.len()..];
    assert_eq!(replies.len(), 2 * READS + 1);
    assert!(replies[0] == value.as_str(), "the first read has its reply");
    assert!(replies[READS..].iter().all(|reply| reply["error"] == REFUSAL), "{namespace}: no early end");

    for (mark, pair) in marks.iter().zip(replies.chunks(2)) {
        let expected = if pair[1] == "OK" { ":1|" } else { ":0|" };
        assert_eq!(client.call(&format!("EXISTS {mark}")), expected, "{mark}: {}", pair[1]);
    }
}

/// Regression test: consecutive data commands were all executed before the size of their replies was checked.
#[test]
fn the_replies_to_consecutive_commands_over_http_are_limited() {
    let single = start();
    let cluster = Cluster::new();

    for (at, server) in std::iter::once(&single).chain(cluster.running()).enumerate() {
        let request_id = format!("id{at}");
        check_replies_over_http(server, "0", &[]);
        check_replies_over_http(server, "0", &[&["CLIENT", "REQUESTID", request_id.as_str()]]);
        check_replies_over_http(server, "entity", &[]);
    }
}

/// Regression test: all reads after a pop were executed at once.
#[test]
fn the_replies_over_http_are_limited_after_a_pop() {
    let cluster = Cluster::new();
    let commands = [vec![vec!["LPOP", "list"]], vec![vec!["GET", "long"]; 256]].concat();
    for server in cluster.running() {
        assert!(answered_over_http(server, &commands) <= 32);
    }
}

/// Regression test: a standalone node began the next command with very many keys before it checked the size of the
/// earlier replies, and a command that has begun is always finished.
#[test]
fn the_replies_to_commands_with_very_many_keys_over_http_are_limited() {
    let read = [vec!["MGET", "long", "long"], vec!["none"; 10_000]].concat();
    on_one_node_and_on_three(|server| assert!(answered_over_http(server, &vec![read.clone(); 12]) <= 8));
}

/// Regression test: each run of data commands waited for memory that only the earlier replies of its own request held,
/// until the connection was closed as the largest user.
#[test]
fn an_http_request_does_not_wait_for_the_memory_of_its_own_replies() {
    let folder = std::sync::Arc::new(tempfile::tempdir().unwrap());
    let mut settings = NodeSettings::new(folder.path().join("data"));
    settings.memory_bytes = 64 << 20;
    let single = start_on(Node::open(settings).unwrap(), folder, |_| {});
    let cluster = Cluster::new();

    for server in [&single, cluster.server(0)] {
        server.connect().script(&[(&format!("SET long {}", "v".repeat(1 << 20)), "+OK|")]);
        let commands = vec![[vec!["SELECT", "0"], vec!["GET", "long"]]; 15].concat();
        let body = serde_json::to_vec(&commands).unwrap();
        let kind = "Content-Type: application/json\r\n";
        let (status, _, body) = crate::http::ask(server, "POST /v1/ns/0/commands", kind, &body);

        assert_eq!(status, 200);
        assert!(unchunked(&body).len() > 15 << 20);
    }
}

/// Sends `commands` in one HTTP request with a limit of 1 MiB, and returns how many were not refused. The key `long`
/// holds 128 KiB.
fn answered_over_http(server: &TestServer, commands: &[Vec<&str>]) -> usize {
    let mut client = server.connect();
    client.script(&[(&format!("SET long {}", "v".repeat(128 << 10)), "+OK|")]);
    client.send(&encode(&[b"CONFIG", b"SET", b"client-output-buffer-limit", b"normal 1mb 0 0"]));
    assert_eq!(client.reply(), "+OK|");

    let body = serde_json::to_vec(commands).unwrap();
    let kind = "Content-Type: application/json\r\n";
    let (status, _, body) = crate::http::ask(server, "POST /v1/ns/0/commands", kind, &body);
    assert_eq!(status, 200);

    let response: serde_json::Value = serde_json::from_slice(&unchunked(&body)).unwrap();
    let replies = response["replies"].as_array().unwrap();
    let answered = replies.iter().take_while(|reply| reply.get("error").is_none()).count();
    assert!(replies[answered..].iter().all(|reply| reply["error"] == REFUSAL));
    answered
}

/// The content of a chunked body.
fn unchunked(mut body: &[u8]) -> Vec<u8> {
    let mut whole = Vec::new();
    loop {
        let line = body.iter().position(|byte| *byte == b'\r').unwrap();
        let length = usize::from_str_radix(std::str::from_utf8(&body[..line]).unwrap(), 16).unwrap();
        if length == 0 {
            return whole;
        }
        whole.extend_from_slice(&body[line + 2..line + 2 + length]);
        body = &body[line + length + 4..];
    }
}

// Regression: the growing input buffer waited for memory that only its own connection held, until that
// connection was closed as the largest user.
#[test]
fn a_long_command_is_executed_up_to_its_limit_and_gets_an_error_beyond() {
    let folder = std::sync::Arc::new(tempfile::tempdir().unwrap());
    let mut settings = NodeSettings::new(folder.path().join("data"));
    settings.memory_bytes = 64 << 20;
    let server = start_on(Node::open(settings).unwrap(), folder, |_| {});
    let (mut client, value) = (server.connect(), vec![b'v'; 256 << 10]);
    for (count, end) in [(36, "+OK|"), (63, "+OK|"), (65, "limit of 16777216 (client-query-buffer-limit)|")] {
        let keys: Vec<String> = (0..count).map(|number| format!("k{number}")).collect();
        let mut words: Vec<&[u8]> = vec![b"MSET"];
        words.extend(keys.iter().flat_map(|key| [key.as_bytes(), &value]));
        client.send(&encode(&words));
        let reply = client.reply();
        assert!(reply.ends_with(end), "{count}: {reply}");
    }
    let mut client = server.connect();
    assert_eq!(client.call("MULTI"), "+OK|");
    for _ in 0..63 {
        client.send(&encode(&[b"SET", b"k", &value]));
        assert_eq!(client.reply(), "+QUEUED|");
    }
    client.send(&encode(&[b"SET", b"k", &value]));
    assert!(client.reply().contains("client-query-buffer-limit"));
}
