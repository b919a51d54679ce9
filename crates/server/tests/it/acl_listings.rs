//! Listings and live output for a user who may access only some keys. Regression: they were filtered after a page had
//! been cut, or not at all.

use crate::acl_cluster::call_until;
use crate::client::{Client, TestServer, start};
use crate::cluster::Cluster;
use crate::history::{fields, follow};
use crate::http::ask;
use serde_json::Value;

const USER: &str = "ACL SETUSER u on >p &* +@all ~a:* ~m:*:public ~z";

fn log_in(server: &TestServer) -> Client {
    let mut user = server.connect();
    call_until(&mut user, "AUTH u p", "+OK|");
    user
}

/// Writes permitted keys among hidden ones, and returns the permitted keys in the order of their writes.
fn fill(admin: &mut Client) -> Vec<String> {
    let mut permitted = Vec::new();
    for number in 0..12 {
        let own = [format!("a:{number}"), format!("m:{number}:public")];
        for key in own.iter().chain(&[format!("m:{number}"), format!("b:{number}"), format!("z{number}")]) {
            assert_eq!(admin.call(&format!("SET {key} 1")), "+OK|");
        }
        permitted.extend(own);
    }
    assert_eq!(admin.call("SET z 1"), "+OK|");
    permitted.push("z".to_owned());
    permitted
}

/// Returns the sorted keys of a whole scan whose calls alternate between `users`, and the number of calls.
fn scan(users: &mut [Client], options: &str) -> (Vec<String>, usize) {
    let (mut keys, mut cursor) = (Vec::new(), "0".to_owned());
    for call in 1..100 {
        let reply = users[call % users.len()].call(&format!("SCAN {cursor} {options}"));
        assert!(reply.starts_with("*2|"), "{reply}");
        let parts: Vec<&str> = reply.split('|').collect();
        keys.extend(parts.iter().skip(5).step_by(2).map(|key| (*key).to_owned()));
        parts[2].clone_into(&mut cursor);
        if cursor == "0" {
            keys.sort();
            return (keys, call);
        }
    }
    panic!("the scan does not end: {keys:?}");
}

fn listings_are_complete(servers: &[&TestServer], namespace: &str) {
    let mut admin = servers[0].connect();
    let mut users: Vec<Client> = servers.iter().map(|server| log_in(server)).collect();
    for client in users.iter_mut().chain([&mut admin]) {
        call_until(client, &format!("SELECT {namespace}"), "+OK|");
    }
    let mut permitted = fill(&mut admin);
    if namespace == "0" {
        for count in [1, 7, 100] {
            assert_eq!(fields(&follow(&mut users[0], "0", &format!("COUNT {count}")), "key"), permitted);
        }
        users[0].script(&[("ASOF -0s", "+OK|")]);
        admin.script(&[("SET a:later 1", "+OK|")]);
        assert_eq!(scan(&mut users[..1], "COUNT 4").0.len(), permitted.len());
        users[0].script(&[("ASOF NOW", "+OK|"), ("DEL a:later", ":1|")]);
    }
    permitted.sort();
    // Only permitted keys count towards a page.
    assert_eq!(scan(&mut users, "COUNT 4"), (permitted.clone(), 7));
    assert_eq!(scan(&mut users, "COUNT 9 TYPE string").0, permitted);
    assert!(scan(&mut users, "COUNT 9 TYPE hash").0.is_empty());
    assert_eq!(scan(&mut users, "MATCH *:3*").0, ["a:3", "m:3:public"]);

    for (query, wanted) in
        [("delimiter=", permitted), ("delimiter=:", ["a:", "m:", "z"].map(str::to_owned).to_vec())]
    {
        let (mut names, mut next) = (Vec::new(), Some(String::new()));
        while let Some(cursor) = next {
            let line = format!("GET /v1/ns/{namespace}/keys?{query}&limit=2&cursor={cursor}");
            // The credentials are `u:p` in base64.
            let page: Value =
                serde_json::from_slice(&ask(servers[0], &line, "Authorization: Basic dTpw\r\n", b"").2)
                    .unwrap();
            let keys = page["keys"].as_array().unwrap().iter().map(|row| &row["key"]);
            names.extend(
                page["prefixes"]
                    .as_array()
                    .unwrap()
                    .iter()
                    .chain(keys)
                    .map(|name| name.as_str().unwrap().to_owned()),
            );
            next = page["next"].as_str().map(str::to_owned);
        }
        assert_eq!(names, wanted);
    }
}

#[test]
fn pages_have_each_permitted_key_once() {
    let (server, cluster) = (start(), Cluster::new());
    cluster.regroup(2);
    for servers in [&[&server][..], &[cluster.server(0), cluster.server(1)]] {
        let steps = [USER, "NAMESPACE SET 0 history 1h", "NAMESPACE CREATE av mode available"];
        servers[0].connect().script(&steps.map(|step| (step, "+OK|")));
        listings_are_complete(servers, "0");
        listings_are_complete(servers, "av");
    }
}

#[test]
fn notifications_monitor_and_the_slow_log_omit_hidden_keys() {
    let server = start();
    let mut admin = server.connect();
    let observer = "ACL SETUSER observer on >p &* +psubscribe";
    let steps = [USER, observer, "CONFIG SET notify-keyspace-events E$ slowlog-log-slower-than 0"];
    admin.script(&steps.map(|step| (step, "+OK|")));
    let (mut subscriber, mut monitor, mut observer) = (log_in(&server), log_in(&server), server.connect());
    observer.call("AUTH observer p");
    for client in [&mut subscriber, &mut observer] {
        client.call("PSUBSCRIBE *");
    }
    monitor.call("MONITOR");
    for command in ["SET secret 1", "MGET z secret", "KEYS secret*", "EVAL return(1) 1 z secret", "SET z 1"] {
        admin.call(command);
    }
    assert!(subscriber.reply().ends_with("|z|"));
    assert!(monitor.reply().ends_with(r#""SET" "z" "1"|"#));
    assert!(
        observer.reply().ends_with("|secret|"),
        "a user without any key pattern is limited only by channels"
    );
    assert_eq!(log_in(&server).call("SLOWLOG LEN"), ":1|");
}

// Regression: keys are tracked by name alone, so a write in any namespace caused an invalidation.
#[test]
fn invalidations_do_not_reveal_writes_in_other_namespaces() {
    let server = start();
    let (mut admin, mut user) = (server.connect(), server.connect());
    admin.script(&[("ACL SETUSER u on >p ~* +@all db=1", "+OK|")]);
    for command in ["HELLO 3 AUTH u p", "SELECT 1", "CLIENT TRACKING ON", "MGET a b"] {
        user.call(command);
    }
    admin.script(&["SET a 1", "SELECT 1", "SET b 1", "SET a 1"].map(|step| (step, "+OK|")));
    assert_eq!([user.reply(), user.reply()], ["b", "a"].map(|key| format!(">2|$10|invalidate|*1|$1|{key}|")));
}

/// Returns the reply to a `SCAN` that is sent by itself, in a transaction and in a script.
fn scan_in_every_way(user: &mut Client, arguments: &str) -> [String; 3] {
    let plain = user.call(&format!("SCAN {arguments}"));
    user.script(&[("MULTI", "+OK|"), (&format!("SCAN {arguments}"), "+QUEUED|")]);
    let in_transaction = user.call("EXEC").replacen("*1|", "", 1);
    let in_script = user.call(&format!("EVAL return(redis.call('scan',unpack(ARGV))) 0 {arguments}"));
    [plain, in_transaction, in_script]
}

/// Regression: transactions and scripts cut a page before they removed the hidden keys, so its cursor was the digest
/// of a hidden key.
#[test]
fn pages_in_transactions_and_scripts_do_not_depend_on_hidden_keys() {
    let (server, cluster) = (start(), Cluster::new());
    cluster.regroup(2);
    for server in [&server, cluster.server(1)] {
        let mut admin = server.connect();
        admin.script(&[(USER, "+OK|")]);
        let mut user = log_in(server);
        let mut all_pages = || {
            let mut pages = Vec::new();
            for options in ["COUNT 4", "MATCH m:* COUNT 5", "MATCH b:1* COUNT 1"] {
                let mut cursor = None;
                while cursor.as_deref() != Some("0") {
                    let page =
                        scan_in_every_way(&mut user, &format!("{} {options}", cursor.unwrap_or("0".into())));
                    assert!(page.iter().all(|reply| reply.starts_with("*2|")), "{page:?}");
                    cursor = page[2].split('|').nth(2).map(str::to_owned);
                    pages.push(page);
                }
            }
            pages
        };
        let permitted = fill(&mut admin);
        let among_hidden_keys = all_pages();
        admin.script(&[("FLUSHDB", "+OK|")]);
        for key in permitted {
            admin.script(&[(&format!("SET {key} 1"), "+OK|")]);
        }
        assert_eq!(among_hidden_keys, all_pages());
        user.script(&[("SELECT 7", "+OK|")]);
        assert_eq!(scan_in_every_way(&mut user, "0"), ["*2|$1|0|*0|"; 3], "a database that was never used");
    }
}

/// Regression: a cursor is a digest of a key, which a client can compute. The scan continued after that key only if
/// it existed, so the reply confirmed a guessed name.
#[test]
fn the_cursor_of_a_hidden_key_is_treated_like_that_of_an_absent_key() {
    let (server, cluster) = (start(), Cluster::new());
    cluster.regroup(2);
    for server in [&server, cluster.server(1)] {
        let mut admin = server.connect();
        admin.script(&[(USER, "+OK|"), ("NAMESPACE CREATE av mode available", "+OK|")]);
        let mut user = log_in(server);
        for namespace in ["0", "av"] {
            for client in [&mut admin, &mut user] {
                call_until(client, &format!("SELECT {namespace}"), "+OK|");
            }
            for key in ["a:{t}", "b:{t}:1", "b:{t}:2", "m:{t}:public"] {
                admin.script(&[(&format!("SET {key} 1"), "+OK|")]);
            }
            let hidden: u64 =
                admin.call("SCAN 0 MATCH b:* COUNT 1").split('|').nth(2).unwrap().parse().unwrap();
            assert_ne!(hidden, 0);
            for (options, query) in [("", ""), ("MATCH a:*", "&prefix=a:")] {
                let mut replies_to = |cursor: u64| {
                    let line = format!("GET /v1/ns/{namespace}/keys?cursor={cursor}{query}");
                    let listing = ask(server, &line, "Authorization: Basic dTpw\r\n", b"").2;
                    let arguments = format!("{cursor} COUNT 100 {options}");
                    let pages = match namespace {
                        "0" => scan_in_every_way(&mut user, arguments.trim_end()).to_vec(),
                        _ => vec![user.call(format!("SCAN {arguments}").trim_end())],
                    };
                    (String::from_utf8(listing).unwrap(), pages)
                };
                assert_eq!(replies_to(hidden), replies_to(hidden ^ 1), "{namespace} {options}");
            }
        }
    }
}
