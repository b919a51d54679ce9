//! The API that the web console uses: status, history, folders, sessions, slow commands and clients.

use crate::client::{TestServer, encode, start_with};
use crate::cluster::Cluster;
use crate::http::ask;
use crate::long_scripts::on_one_node_and_on_three;
use crate::openapi::Api;
use kvorum_model::{Flags, table};
use kvorum_server::ConsoleAccess;
use serde_json::{Value, json};
use std::time::Duration;

const JSON: &str = "Content-Type: application/json\r\n";

fn get(server: &TestServer, path: &str, headers: &str) -> (u16, Value) {
    let (status, _, body) = ask(server, &format!("GET {path}"), headers, b"");
    (status, serde_json::from_slice(&body).unwrap_or_default())
}

/// Begins a session; returns the header with its token.
fn log_in(server: &TestServer, body: &Value) -> Result<String, u16> {
    let (status, _, answer) = ask(server, "POST /v1/session", JSON, body.to_string().as_bytes());
    let answer: Value = serde_json::from_slice(&answer).unwrap();
    let token = answer["token"].as_str().filter(|_| status == 201).ok_or(status)?;
    Ok(format!("Authorization: Bearer {token}\r\n{JSON}"))
}

#[test]
fn status_reports_statistics_and_history_reports_points() {
    let api = Api::with(|settings| settings.history_step = Duration::from_millis(20));
    let mut client = api.server.connect();
    client.script(&[("SET a 1", "+OK|"), ("GET a", "$1|1|"), ("SELECT 3", "+OK|"), ("SET b 1", "+OK|")]);
    let status = api.ask("GET /v1/status", "", b"").json();
    let keys =
        |at: usize| [&status["namespaces"][at]["name"], &status["namespaces"][at]["keys"]].map(Value::clone);
    assert_eq!([keys(0), keys(1)], [[json!("0"), json!(1)], [json!("3"), json!(1)]]);
    assert!(
        status["memory"]["resident"].as_u64() > Some(1 << 20) && status["disk"]["log"].as_u64() > Some(0)
    );
    assert_eq!((&status["connections"]["resp"], &status["durability"]), (&json!(1), &json!("synced")));
    let whole = api.ask("GET /v1/status?scope=cluster", "", b"").json();
    assert_eq!((whole["nodes"].as_array().unwrap().len(), &whole["nodes"][0]["node"]), (1, &json!(null)));
    let rates = loop {
        assert_eq!(client.call("GET b"), "$1|1|");
        let status = api.ask("GET /v1/status", "", b"").json();
        // The counters are not sampled atomically, so one interval can have a read without its command.
        let is_busy = ["reads", "commands"].iter().all(|rate| status["rates"][rate].as_f64() > Some(0.0));
        if is_busy && status["latencies"]["command"]["p99"].is_u64() {
            break status["rates"].clone();
        }
    };
    assert!(rates["commands"].as_f64() > Some(0.0), "{rates}");
    let history = api.ask("GET /v1/status/history?minutes=1&series=reads,cpu", "", b"").json();
    let node = &history["nodes"][0];
    let series = node["series"].as_object().unwrap();
    assert!(
        series.len() == 2
            && series["reads"].as_array().unwrap().len() == series["cpu"].as_array().unwrap().len()
    );
    assert_eq!(node["step_ms"], 20);
    let all = api.ask("GET /v1/status/history?scope=cluster", "", b"").json();
    assert_eq!(all["nodes"][0]["series"].as_object().unwrap().len(), 40);
    for bad in ["minutes=0", "minutes=61", "series=none", "series=", "scope=world"] {
        assert_eq!(api.status(&format!("GET /v1/status/history?{bad}")), 400, "{bad}");
    }
}

#[test]
fn keys_are_listed_as_folders() {
    let api = Api::new();
    let mut client = api.server.connect();
    for number in 0..30 {
        client.script(&[(format!("SET user:{number}:name x").as_str(), "+OK|")]);
    }
    client.script(&[("SET user:count 30 PX 100000", "+OK|"), ("HSET user:hash f v", ":1|")]);
    client.send(&encode(&[b"SET", b"user:\xff:a", b"1"]));
    client.send(&encode(&[b"SET", b"\xfe", b"1"]));
    assert_eq!([client.reply(), client.reply()], ["+OK|", "+OK|"]);
    let list = |query: &str| api.ask(&format!("GET /v1/ns/0/keys?{query}"), "", b"").json();
    assert_eq!(
        list("delimiter=:"),
        json!({"prefixes": ["user:"], "keys": [{"key": {"base64": "/g=="}}], "next": null})
    );
    let (mut prefixes, mut keys, mut cursor) = (Vec::new(), Vec::new(), String::new());
    loop {
        let page = list(&format!("prefix=user:&delimiter=:&details=true&limit=7{cursor}"));
        prefixes.extend(page["prefixes"].as_array().unwrap().iter().cloned());
        keys.extend(page["keys"].as_array().unwrap().iter().cloned());
        let Some(next) = page["next"].as_str() else { break };
        cursor = format!("&cursor={next}");
    }
    assert_eq!((prefixes.len(), &prefixes[30]), (31, &json!({"base64": "dXNlcjr/Og=="})));
    let [count, hash] = keys.as_slice() else { panic!("{keys:?}") };
    assert_eq!([&count["key"], &count["type"], &hash["type"]], ["user:count", "string", "hash"]);
    assert!((1..=100_000).contains(&count["ttl_ms"].as_u64().unwrap()) && hash["ttl_ms"].is_null());
    assert_eq!(client.call("MEMORY USAGE user:count"), format!(":{}|", count["bytes"]));
    let got = api.ask("GET /v1/ns/0/keys/user:count", "", b"");
    assert_eq!(got.header("etag"), Some(format!("\"{}\"", count["version"].as_str().unwrap()).as_str()));
    assert_eq!(list("prefix=user:hash&delimiter=&details=true&limit=1")["keys"], json!([hash]));
    assert_eq!(api.json("PUT /v1/ns/free", &json!({"mode": "available"})).status, 201);
    assert_eq!(api.ask("PUT /v1/ns/free/keys/a:1", "", b"12").status, 200);
    let free = api.ask("GET /v1/ns/free/keys?prefix=a&details=true", "", b"").json()["keys"][0].clone();
    assert_eq!((&free["type"], &free["ttl_ms"]), (&json!("string"), &json!(null)));
    let tag = api.ask("GET /v1/ns/free/keys/a:1", "", b"").header("etag").unwrap().to_owned();
    assert_eq!(json!(tag.trim_matches('"')), free["version"]);
    for bad in ["limit=0", "limit=1001", "details=yes", "cursor=!"] {
        assert_eq!(api.status(&format!("GET /v1/ns/0/keys?delimiter=:&{bad}")), 400, "{bad}");
    }
}

#[test]
fn folders_do_not_reveal_keys_that_a_user_may_not_see() {
    let api = Api::new();
    let mut admin = api.server.connect();
    for key in ["app:a", "shop:1:x", "shop:2:x", "team:mine", "team:other", "word:x", "zoo:a:name"] {
        assert_eq!(admin.call(&format!("SET {key} v")), "+OK|");
    }
    assert_eq!(
        admin.call("ACL SETUSER u on >p +scan +memory ~app:* ~shop:2:* ~team:mine ~word:none ~*:name"),
        "+OK|"
    );
    // The credentials below are `u:p` in base64.
    let list = |query: &str| {
        api.ask(&format!("GET /v1/ns/0/keys?delimiter=:{query}"), "Authorization: Basic dTpw\r\n", b"").json()
    };
    assert_eq!(list("")["prefixes"], json!(["app:", "shop:", "team:", "zoo:"]));
    assert_eq!(list("&prefix=shop:")["prefixes"], json!(["shop:2:"]));
    assert_eq!(list("&prefix=team:")["keys"], json!([{"key": "team:mine"}]));
}

#[test]
fn a_token_replaces_the_password_and_a_read_only_token_cannot_write() {
    let server = start_with(|settings| settings.requirepass = Some("secret".into()));
    let read = log_in(&server, &json!({"password": "secret"})).unwrap();
    let write =
        log_in(&server, &json!({"password": "secret", "user": "default", "access": "write"})).unwrap();
    assert_eq!(log_in(&server, &json!({"password": "wrong"})), Err(401));
    assert_eq!(log_in(&server, &json!({})), Err(401));
    for bad in [json!({"password": 7}), json!({"access": "all"}), json!({"pass": "secret"}), json!([])] {
        assert_eq!(log_in(&server, &bad), Err(400), "{bad}");
    }
    let (_, me) = get(&server, "/v1/session", &read);
    assert_eq!([&me["user"], &me["access"], &me["console"]], ["default", "read", "write"]);
    assert!(me["expires"].as_u64() > Some(0) && me["needs_password"] == true);
    assert_eq!(ask(&server, "PUT /v1/ns/0/keys/a", &write, b"1").0, 200);
    assert_eq!(ask(&server, "GET /v1/ns/0/keys/a", &read, b"").2, b"1");
    for line in ["PUT /v1/ns/0/keys/a", "DELETE /v1/ns/0/keys/a", "POST /set", "POST /v1/backup"] {
        assert_eq!(ask(&server, line, &read, b"{}").0, 403, "{line}");
    }
    let all = table().iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    let mut refused = 0;
    for spec in all.filter(|spec| spec.subcommands.is_empty()) {
        let mut words: Vec<&str> = spec.name.split('|').collect();
        words.resize(words.len().max(spec.arity.unsigned_abs() as usize), "1");
        let wanted = if spec.flags.has(Flags::READONLY) { 200 } else { 403 };
        // Skip read-only commands that may block.
        if spec.flags.has(Flags::READONLY) && spec.flags.has(Flags::BLOCKING) {
            continue;
        }
        let (status, _, text) =
            ask(&server, "POST /v1/ns/0/commands", &read, json!([words]).to_string().as_bytes());
        assert_eq!(status, wanted, "{words:?}: {}", String::from_utf8_lossy(&text));
        refused += usize::from(status == 403);
    }
    assert!(refused > 150, "only {refused} were refused");
    assert_eq!(ask(&server, "DELETE /v1/session", &write, b"").0, 200);
    assert_eq!(ask(&server, "PUT /v1/ns/0/keys/a", &write, b"1").0, 401, "the session is over");
    let mut client = server.connect();
    client.script(&[("AUTH secret", "+OK|"), ("CONFIG SET requirepass other", "+OK|")]);
    assert_eq!(get(&server, "/v1/status", &read).0, 401, "the password was changed");
}

/// Regression test: logging out counted as a write, so a read-only token stayed valid.
#[test]
fn a_read_only_token_can_be_revoked() {
    let server = start_with(|settings| settings.requirepass = Some("secret".into()));
    let read = log_in(&server, &json!({"password": "secret"})).unwrap();

    assert_eq!(ask(&server, "DELETE /v1/session", &read, b"").0, 200);
    assert_eq!(get(&server, "/v1/status", &read).0, 401);
}

/// Regression test: a token was only compared with its user's credentials when it was used, so it was valid again
/// once they had been changed back.
#[test]
fn a_revoked_token_stays_revoked() {
    on_one_node_and_on_three(|server| {
        let mut admin = server.connect();
        admin.script(&[("ACL SETUSER u on >secret ~* +@all", "+OK|")]);

        for [change, undo] in [["off", "on"], ["resetpass >other", "resetpass >secret"]] {
            let token = log_in(server, &json!({"user": "u", "password": "secret"})).unwrap();
            assert_eq!(admin.call(&format!("ACL SETUSER u {change}")), "+OK|");
            assert_eq!(admin.call(&format!("ACL SETUSER u {undo}")), "+OK|");
            assert_eq!(get(server, "/v1/status", &token).0, 401, "after {change}");
        }

        admin.script(&[("CONFIG SET requirepass first", "+OK|")]);
        let token = log_in(server, &json!({"password": "first"})).unwrap();
        admin.script(&[("CONFIG SET requirepass second", "+OK|"), ("CONFIG SET requirepass first", "+OK|")]);
        assert_eq!(get(server, "/v1/status", &token).0, 401);
    });
}

/// Regression test: `ACL LOG` missed wrong passwords in HTTP requests, and `AUTH` in a list of commands could guess
/// passwords without a delay.
#[test]
fn a_wrong_password_over_http_is_logged_and_delayed() {
    const GUESSES: u32 = 3;
    const DELAY: Duration = Duration::from_millis(100);
    let server = start_with(|settings| settings.requirepass = Some("secret".into()));
    let mut admin = server.connect();
    assert_eq!(admin.call("AUTH secret"), "+OK|");

    assert_eq!(get(&server, "/v1/status", "Authorization: Bearer wrong\r\n").0, 401);
    assert!(admin.call("ACL LOG").contains("|reason|$4|auth|"));

    let headers = format!("Authorization: Bearer secret\r\n{JSON}");
    let guesses = json!(vec![["AUTH", "wrong"]; GUESSES as usize]).to_string();
    let begun = tokio::time::Instant::now();
    assert_eq!(ask(&server, "POST /v1/ns/0/commands", &headers, guesses.as_bytes()).0, 200);
    assert!(begun.elapsed() >= DELAY * GUESSES);
}

// Regression: on a server without a password, an expired token was treated as a password, and any password is
// accepted there.
#[test]
fn a_read_only_token_is_enforced_even_without_a_password() {
    let server = start_with(|_| {});
    let read = log_in(&server, &json!({})).unwrap();
    assert_eq!(ask(&server, "PUT /v1/ns/0/keys/a", &read, b"1").0, 403);
    assert_eq!(ask(&server, "PUT /v1/ns/0/keys/a", "", b"1").0, 200);
    let over = "Authorization: Bearer kvorum-session-0\r\n";
    let (status, head, _) =
        ask(&server, "PUT /v1/ns/0/keys/a", &format!("{over}Sec-Fetch-Dest: empty\r\n"), b"1");
    assert!(status == 401 && head.contains("www-authenticate: bearer"), "{head}");
    assert!(ask(&server, "GET /v1/status", over, b"").1.contains("www-authenticate: basic"));
    let foreign = format!("{JSON}Origin: https://evil.example\r\n");
    assert_eq!(ask(&server, "POST /v1/session", &foreign, b"{}").0, 403);
}

#[test]
fn the_console_setting_limits_the_access_of_tokens() {
    let reading = start_with(|settings| settings.console = ConsoleAccess::Read);
    assert_eq!(log_in(&reading, &json!({"access": "write"})), Err(403));
    assert!(log_in(&reading, &json!({"access": "read"})).is_ok());
    let off = start_with(|settings| settings.console = ConsoleAccess::Off);
    assert_eq!(log_in(&off, &json!({})), Err(403));
    assert_eq!(get(&off, "/v1/session", "").1["console"], "off");
}

#[test]
fn slow_commands_and_clients_are_listed_and_clients_disconnected() {
    let api = Api::with(|settings| settings.slow_log_micros = 0);
    let mut client = api.server.connect();
    client.script(&[("CLIENT SETNAME worker", "+OK|"), ("SELECT 3", "+OK|"), ("SET a 1", "+OK|")]);
    client.send(&encode(&[b"GET", b"\xff"]));
    assert_eq!(client.reply(), "$-1|");
    let slow = api.ask("GET /v1/slowlog?limit=1&scope=cluster", "", b"").json();
    let entry = &slow["entries"][0];
    assert_eq!((&entry["command"], &entry["name"]), (&json!(["GET", {"base64": "/w=="}]), &json!("worker")));
    assert_eq!(
        (&entry["namespace"], &entry["pipeline"], &slow["silent"]),
        (&json!("3"), &json!(1), &json!([]))
    );
    let mut other = api.server.connect();
    assert_eq!(other.call("PING"), "+PONG|");
    let all = api.ask("GET /v1/clients?limit=1", "", b"").json();
    assert_eq!((&all["total"], all["clients"].as_array().unwrap().len()), (&json!(2), 1));
    let worker = &all["clients"][0];
    assert_eq!(
        [&worker["name"], &worker["namespace"], &worker["command"], &worker["user"]],
        ["worker", "3", "get", "default"]
    );
    let gone = api.ask(&format!("DELETE /v1/clients/{}", worker["id"]), "", b"").json();
    assert_eq!(gone["disconnected"], worker["id"]);
    client.is_closed();
    assert_eq!([api.status("DELETE /v1/clients/999"), api.status("DELETE /v1/clients/x")], [404, 404]);
    assert_eq!(api.status("DELETE /v1/clients/1?node=n7"), 404);
    assert_eq!([api.status("GET /v1/slowlog?limit=0"), api.status("GET /v1/clients?limit=x")], [400, 400]);
    // This server has no log lines. The contents of `/v1/log` are tested in the crate `kvorum`, which
    // supplies them.
    assert_eq!(api.ask("GET /v1/log?limit=7", "", b"").json(), json!({ "lines": [] }));
    assert_eq!([api.status("GET /v1/log?limit=0"), api.status("GET /v1/log?node=n7")], [400, 404]);
    let list = api.ask("GET /v1/commands", "", b"");
    let known = format!("If-None-Match: {}\r\n", list.header("etag").unwrap());
    assert_eq!(api.ask("GET /v1/commands", &known, b"").status, 304);
    let set =
        list.json()["commands"].as_array().unwrap().iter().find(|one| one["name"] == "SET").unwrap().clone();
    assert!(set["syntax"].as_str().unwrap().starts_with("SET key value [") && set["readonly"] == false);
}

/// Regression: a request with `MULTI` but no `EXEC` got `OK` and `QUEUED`, and its commands were discarded.
#[test]
fn a_request_that_ends_within_a_transaction_is_rejected_entirely() {
    let server = start_with(|_| {});
    let post = |commands: &str| {
        let json = "Content-Type: application/json\r\n";
        let (status, _, text) = ask(&server, "POST /v1/ns/0/commands", json, commands.as_bytes());
        (status, String::from_utf8_lossy(&text).trim().to_owned())
    };
    for open in [
        r#"[["SET","a","1"],["MULTI"],["SET","b","1"]]"#,
        r#"[["MULTI"],["SET","a","1"],["EXEC"],["multi"]]"#,
    ] {
        let (status, text) = post(open);
        assert!(status == 400 && text.contains("MULTI needs EXEC or DISCARD"), "{status} {text}");
    }
    let closed = r#"[["MULTI"],["SET","a","1"],["DISCARD"],["MULTI"],["EXISTS","a","b"],["EXEC"]]"#;
    assert_eq!(post(closed), (200, r#"{"replies":["OK","QUEUED","OK","OK","QUEUED",[0]]}"#.to_owned()));
}

#[test]
fn stored_html_is_not_rendered_by_browsers() {
    let server = start_with(|_| {});
    let page = b"<script>alert(1)</script>";
    assert_eq!(ask(&server, "PUT /v1/ns/0/keys/page", "", page).0, 200);
    assert_eq!(ask(&server, "PUT /v0/entity?id=page", "", page).0, 201);
    for path in ["/v1/ns/0/keys/page", "/v0/entity?id=page"] {
        let (status, head, _) = ask(&server, &format!("GET {path}"), "", b"");
        assert_eq!(status, 200);
        for line in [
            "x-content-type-options: nosniff",
            "content-security-policy: sandbox",
            "content-disposition: attachment",
        ] {
            assert!(head.contains(line), "{path}: {head}");
        }
    }
}

#[test]
fn any_node_reports_on_all_nodes_and_lists_those_that_do_not_respond() {
    let mut cluster = Cluster::new();
    let mut clients: Vec<_> = (0..3).map(|at| cluster.connect(at)).collect();
    for number in 0..30 {
        assert_eq!(clients[number % 3].call(&format!("SET k{}:{number} v", number % 2)), "+OK|");
    }
    // A write needs only a majority, so the third node may still be catching up.
    kvorum_testkit::until("all nodes are ready", || {
        (0..3).all(|at| cluster.server(at).node.unready().is_none())
    });
    let (_, status) = get(cluster.server(1), "/v1/status?scope=cluster", "");
    let nodes = status["nodes"].as_array().unwrap();
    let mut names: Vec<_> = nodes.iter().map(|node| node["node"].as_str().unwrap()).collect();
    names[1..].sort_unstable();
    assert_eq!((names, status["cluster"]["nodes"].as_array().unwrap().len()), (vec!["n1", "n0", "n2"], 3));
    assert!(nodes.iter().all(|node| node["ready"] == true), "{status}");
    let keys: u64 = nodes.iter().map(|node| node["namespaces"][0]["keys"].as_u64().unwrap()).sum();
    assert!((25..=35).contains(&keys), "{keys} keys, each counted where its shard is led");
    let (_, list) = get(cluster.server(2), "/v1/ns/0/keys?delimiter=:&details=true", "");
    assert_eq!(list["prefixes"], json!(["k0:", "k1:"]));
    assert_eq!(ask(cluster.server(0), "PUT /v0/entity?id=e:1", "", b"12").0, 201);
    let (_, list) = get(cluster.server(2), "/v1/ns/entity/keys?delimiter=:", "");
    assert_eq!(list["prefixes"], json!(["e:"]));
    let (_, list) = get(cluster.server(1), "/v1/ns/entity/keys?details=true", "");
    assert_eq!((&list["keys"][0]["key"], &list["keys"][0]["bytes"]), (&json!("e:1"), &json!(5)));
    let (_, all) = get(cluster.server(0), "/v1/clients?scope=cluster", "");
    let other = all["clients"].as_array().unwrap().iter().find(|client| client["node"] == "n2").unwrap();
    let line = format!("DELETE /v1/clients/{}?node=n2", other["id"]);
    assert_eq!(ask(cluster.server(0), &line, "", b"").0, 200);
    clients.remove(2).is_closed();
    cluster.stop(2);
    for path in ["/v1/status?scope=cluster", "/v1/status/history?scope=cluster&minutes=1"] {
        let (status, answer) = get(cluster.server(0), path, "");
        let silent = answer["nodes"].as_array().unwrap().last().unwrap();
        assert_eq!((status, &silent["node"]), (200, &json!("n2")));
        assert!(silent["error"].is_string(), "{silent}");
    }
    let (_, slow) = get(cluster.server(0), "/v1/slowlog?scope=cluster", "");
    assert_eq!(slow["silent"][0]["node"], "n2");
}

#[test]
fn a_transaction_can_be_conditional_on_the_version_of_a_collection() {
    let api = Api::new();
    let post = |query: &str, body: &Value| api.json(&format!("POST /v1/ns/0/commands?{query}"), body).status;
    let push = json!([["MULTI"], ["RPUSH", "l", "a"], ["EXEC"]]);
    assert_eq!([(); 2].map(|()| post("if_key=l&if_version=0", &push)), [200, 412]);
    let listed = api.ask("GET /v1/ns/0/keys?details=true", "", b"").json();
    let condition = format!("if_key=l&if_version={}", listed["keys"][0]["version"].as_str().unwrap());
    assert_eq!([(); 2].map(|()| post(&condition, &push)), [200, 412]);
    for query in ["if_key=l", "if_version=1", "if_key=l&if_version=x"] {
        assert_eq!(post(query, &push), 400, "{query}");
    }
    for body in [
        json!([["DEL", "l"]]),
        json!([["MULTI", "x"], ["DEL", "l"], ["EXEC"]]),
        json!([["MULTI"], ["EXEC"], ["DEL", "l"]]),
        json!([["MULTI"], ["DISCARD"], ["MULTI"], ["DEL", "l"], ["EXEC"]]),
    ] {
        assert_eq!(post(&condition, &body), 400, "{body}");
    }
    assert_eq!(post(&condition, &json!([["MULTI"], ["UNWATCH"], ["DEL", "l"], ["EXEC"]])), 412);
    api.server.connect().script(&[("LLEN l", ":2|"), ("ACL SETUSER u on >p ~l +@all", "+OK|")]);
    // `dTpw` is `u:p` in base64.
    let headers = format!("Authorization: Basic dTpw\r\n{JSON}");
    let line = "POST /v1/ns/0/commands?if_key=secret&if_version=0";
    assert_eq!(api.ask(line, &headers, push.to_string().as_bytes()).status, 403);
}

// Regression: the listings of the console displaced the application's commands from the slow log.
#[test]
fn a_request_can_stay_out_of_the_slow_log() {
    let api = Api::with(|settings| settings.slow_log_micros = 0);
    for (headers, entries) in [("Kvorum-Slow-Log: skip\r\n", 0), ("", 1)] {
        assert_eq!(api.ask("GET /v1/ns/0/keys?details=true", headers, b"").status, 200);
        assert_eq!(api.ask("GET /v1/slowlog", "", b"").json()["entries"].as_array().unwrap().len(), entries);
    }
}
