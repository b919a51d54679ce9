//! Shutdown: the received commands get their replies, then all connections are closed.

use crate::client::start;

#[test]
fn the_shutdown_command_stops_the_server() {
    let mut server = start();
    let mut idle = server.connect();
    assert_eq!(idle.call("PING"), "+PONG|");
    let mut client = server.connect();
    assert_eq!(client.call("SHUTDOWN ABORT"), "-ERR No shutdown in progress.|");
    assert_eq!(client.call("SHUTDOWN SAVE NOSAVE"), "-ERR syntax error|");
    client.send(b"SET k v\r\nSHUTDOWN\r\nSET k w\r\n");
    assert_eq!(client.rest(), "+OK\r\n");
    server.join();
    assert_eq!(idle.rest(), "");
}

#[test]
fn the_shutdown_handle_stops_the_server() {
    let mut server = start();
    let mut client = server.connect();
    assert_eq!(client.call("PING"), "+PONG|");
    server.shutdown.shutdown();
    server.join();
    assert_eq!(client.rest(), "");
}

/// Regression test: the request counted as finished on the thread to which it had moved, so the server stopped
/// before the response was sent.
#[test]
fn a_long_command_over_http_gets_its_response_during_a_shutdown() {
    let server = start();
    let members = (0..17_000).map(|member| member.to_string());
    let command: Vec<_> = ["SADD", "set"].map(String::from).into_iter().chain(members).collect();
    let body = serde_json::json!([["SET", "begun", "1"], command]).to_string();
    std::thread::scope(|scope| {
        let json = "Content-Type: application/json\r\n";
        let request =
            scope.spawn(|| crate::http::ask(&server, "POST /v1/ns/0/commands", json, body.as_bytes()));
        let mut client = server.connect();
        while !request.is_finished() && client.call("EXISTS begun") != ":1|" {}
        server.shutdown.shutdown();
        assert_eq!(request.join().unwrap().0, 200);
    });
}
