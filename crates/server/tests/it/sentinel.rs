//! The Sentinel listener of a standalone node. Failovers are tested with real processes, in the crate
//! `kvorum`.

use crate::client::{Client, TestServer, encode, start_with};
use kvorum_server::ServerSettings;
use kvorum_testkit::until;
use std::net::Ipv4Addr;

fn start(change: impl FnOnce(&mut ServerSettings)) -> (TestServer, Client) {
    let server = start_with(|settings| {
        settings.sentinel = Some((Ipv4Addr::LOCALHOST, 0).into());
        change(settings);
    });
    let client = TestServer::connect_to(server.sentinel.unwrap());
    (server, client)
}

fn address_reply(server: &TestServer) -> String {
    let port = server.resp.port().to_string();
    format!("*2|$9|127.0.0.1|${}|{port}|", port.len())
}

#[test]
fn a_standalone_node_is_the_primary_of_every_namespace() {
    // The client must get an address that it can connect to.
    let (server, mut client) = start(|settings| settings.resp = (Ipv4Addr::UNSPECIFIED, 0).into());
    let address = address_reply(&server);
    let mut data = TestServer::connect_to((Ipv4Addr::LOCALHOST, server.resp.port()).into());
    assert_eq!(data.call("NAMESPACE CREATE jobs"), "+OK|");
    client.script(&[
        ("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster", &address),
        ("sentinel get-master-addr-by-name jobs", &address),
        ("SENTINEL GET-MASTER-ADDR-BY-NAME none", "*-1|"),
        ("SENTINEL MASTER none", "-ERR No such master with that name|"),
        ("SENTINEL MASTER", "-ERR wrong number of arguments for 'sentinel|master' command|"),
        ("SENTINEL REPLICAS mymaster", "*0|"),
        ("SENTINEL SENTINELS mymaster", "*0|"),
        ("PING", "+PONG|"),
    ]);
    assert!(client.call("SENTINEL MASTERS").contains("|$4|name|$8|mymaster|$2|ip|$9|127.0.0.1|"));
    assert!(client.call("ROLE").starts_with("*2|$8|sentinel|"));
    assert!(client.call("INFO").contains("redis_mode:sentinel"));
    assert!(client.call("SENTINEL FAILOVER mymaster").contains("kvorum cluster drain"));
    assert!(client.call("HELLO 3").contains("|mode|$8|sentinel|"));
    assert!(client.call("SENTINEL MASTER mymaster").starts_with('%'));
}

#[test]
fn a_sentinel_names_the_advertised_host_and_port() {
    let (_server, mut client) = start(|settings| {
        settings.advertise = Some("db.example".to_owned());
        settings.advertise_ports = (1..=u16::MAX).map(|port| (port, 16379)).collect();
    });
    assert_eq!(client.call("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster"), "*2|$10|db.example|$5|16379|");
}

#[test]
fn the_sentinel_listener_gives_no_access_to_data_or_to_the_messages_of_users() {
    let (server, mut client) = start(|_| {});
    for command in ["SET key 1", "GET key", "PUBLISH news 1", "CONFIG GET *", "CLIENT LIST", "SHUTDOWN"] {
        assert!(client.call(command).starts_with("-ERR unknown command"), "{command}");
    }
    assert_eq!(client.call("PSUBSCRIBE *"), "*3|$10|psubscribe|$1|*|:1|");
    assert_eq!(server.connect().call("PUBLISH +switch-master forged"), ":0|");
    client.script(&[("PING", "*2|$4|pong|$0||"), ("PUNSUBSCRIBE", "*3|$12|punsubscribe|$1|*|:0|")]);
}

#[test]
fn sentinel_clients_authenticate_and_see_only_their_namespaces() {
    let (server, mut client) = start(|settings| settings.requirepass = Some("secret".to_owned()));
    server.connect().script(&[("AUTH secret", "+OK|"), ("ACL SETUSER u on >p db=3", "+OK|")]);
    for command in ["SENTINEL MASTERS", "INFO", "ROLE", "SUBSCRIBE +sdown"] {
        assert!(client.call(command).starts_with("-NOAUTH"), "{command}");
    }
    client.script(&[
        ("AUTH u p", "+OK|"),
        ("ROLE", "*2|$8|sentinel|*1|$1|3|"),
        ("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster", "*-1|"),
    ]);

    let (server, mut client) = start(|settings| {
        (settings.requirepass, settings.sentinel_auth) = (Some("secret".to_owned()), false);
    });
    assert!(client.call("HELLO 3").starts_with('%'));
    assert_eq!(client.call("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster"), address_reply(&server));
    assert!(server.connect().call("GET key").starts_with("-NOAUTH"));
}

#[test]
fn the_input_and_the_subscriptions_of_a_sentinel_client_are_limited() {
    let (_server, mut client) = start(|_| {});
    let mut words: Vec<Vec<u8>> = (0..200).map(|number: u32| number.to_string().into_bytes()).collect();
    words.insert(0, b"SUBSCRIBE".to_vec());
    client.send(&encode(&words.iter().map(Vec::as_slice).collect::<Vec<_>>()));
    assert!(client.reply().contains("128 subscriptions"));
    client.send(b"*2\r\n$4\r\nPING\r\n$1000000\r\n");
    assert!(client.reply().starts_with("-ERR Protocol error"));
    client.is_closed();
}

/// Regression: unlike the RESP listener, this one executed the body of a request that a web page had made a
/// browser send.
#[test]
fn the_sentinel_listener_closes_a_connection_that_sends_an_http_request() {
    let (_server, mut client) = start(|_| {});
    client.send(b"POST / HTTP/1.1\r\nHost: localhost\r\n\r\nPING\r\nQUIT\r\n");
    assert_eq!(client.rest(), "");
}

/// Regression: every namespace was always listed, and Ray requires exactly one service.
#[test]
fn a_sentinel_can_list_only_one_service() {
    let (server, mut client) = start(|settings| settings.sentinel_lists_all = false);

    assert!(client.call("SENTINEL MASTERS").starts_with("*1|"));
    assert!(client.call("INFO").contains("sentinel_masters:1|"));
    client.script(&[
        ("ROLE", "*2|$8|sentinel|*1|$8|mymaster|"),
        ("SENTINEL GET-MASTER-ADDR-BY-NAME 3", &address_reply(&server)),
    ]);
}

/// Regression test: when a namespace had no known primary, its name became the alias of database 0, so the sentinel
/// named the read-only standby.
#[test]
fn the_configured_name_stays_with_a_namespace_whose_source_is_lost() {
    let (source, _) = start(|_| {});
    let (standby, mut client) = start(|settings| settings.sentinel_name = "shop".to_owned());
    let add = format!("STANDBY ADD redis://{}/shop", standby.resp);
    let follow = format!("STANDBY FOLLOW redis://{}/shop", source.resp);
    for server in [&source, &standby] {
        server.connect().script(&[("NAMESPACE CREATE shop", "+OK|")]);
    }
    for (server, link) in [(&source, &add), (&standby, &follow)] {
        server.connect().script(&[("SELECT shop", "+OK|"), (link, "+OK|")]);
    }

    let mut named = || client.call("SENTINEL GET-MASTER-ADDR-BY-NAME shop");
    let address = address_reply(&source);
    until("the sentinel names the source", || named() == address);

    drop(source);
    until("the sentinel has noticed the loss", || named() != address);
    assert_eq!(named(), "*-1|");
}
