//! HTTP requests that outlast their user, token or permissions. Regression: they were not registered as clients, so
//! they kept the permissions of their start, or looked them up by the name of the user.

use crate::acl_cluster::{call_until, call_until_fits};
use crate::client::{Client, TestServer, encode, start, start_with};
use crate::cluster::Cluster;
use crate::history_http::{next, next_data};
use crate::http::ask;
use kvorum_node::{Text, UsersChange};
use serde_json::Value;

/// The credentials are `u:p` in base64.
const LOGIN: &str = "Authorization: Basic dTpw\r\n";
const CREATE: &str = "ACL SETUSER u on >p ~* +@all";
const JSON: &str = "Content-Type: application/json\r\n";

/// Requests that do not end by themselves: the request line, further headers, and the start of the body.
const ENDLESS: [(&str, &str, &str); 4] = [
    ("GET /v1/ns/0/changes", "Accept: text/event-stream\r\n", ""),
    ("GET /v1/ns/0/changes?wait_ms=600000", "", ""),
    (
        "POST /v1/ns/0/commands",
        "Content-Type: application/json\r\nContent-Length: 29\r\n",
        r#"[["CHANGES","$","BLOCK","0"]]"#,
    ),
    ("PUT /v1/ns/0/keys/k", "Content-Length: 2\r\n", "a"),
];

fn with_user(server: &TestServer) -> Client {
    let mut admin = server.connect();
    admin.script(&[("NAMESPACE SET 0 history 1h", "+OK|"), (CREATE, "+OK|")]);
    admin
}

/// Starts a request, and waits until `CLIENT LIST` has it.
fn begin(server: &TestServer, login: &str, (line, headers, body): (&str, &str, &str)) -> Client {
    let (mut admin, mut request) = (server.connect(), TestServer::connect_to(server.http));
    request.send(format!("{line} HTTP/1.1\r\nHost: localhost\r\n{login}{headers}\r\n{body}").as_bytes());
    let address = format!(" addr={} ", request.address());
    let is_listed =
        |list: &str| list.lines().any(|line| line.contains(&address) && line.contains(" user=u "));
    call_until_fits(&mut admin, "CLIENT LIST", is_listed);
    request
}

/// Starts each endless request, and checks that `end` closes them all.
fn all_end(server: &TestServer, login: &str, end: impl FnOnce()) {
    let requests = ENDLESS.map(|request| begin(server, login, request));
    end();
    // The stream comes last, because its cursors would keep the read from timing out.
    for mut request in requests.into_iter().rev() {
        let rest = request.rest();
        assert!(!rest.contains("408 Request Timeout"), "{rest}");
    }
}

fn token(server: &TestServer) -> String {
    let login = br#"{"user":"u","password":"p","access":"write"}"#;
    let session: Value = serde_json::from_slice(&ask(server, "POST /v1/session", JSON, login).2).unwrap();
    format!("Authorization: Bearer {}\r\n", session["token"].as_str().unwrap())
}

#[test]
fn requests_end_when_they_are_killed_or_their_user_is_deleted() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("users");
    std::fs::write(&file, "").unwrap();
    let server = start_with(|settings| settings.users_file = Some(file));
    let mut admin = with_user(&server);
    for (command, reply) in [("CLIENT KILL USER u", ":4|"), ("ACL DELUSER u", ":1|"), ("ACL LOAD", "+OK|")] {
        all_end(&server, LOGIN, || admin.script(&[(command, reply), (CREATE, "+OK|")]));
    }
}

#[test]
fn requests_end_with_their_token() {
    let server = start();
    let mut admin = with_user(&server);
    let login = token(&server);
    all_end(&server, &login, || assert_eq!(ask(&server, "DELETE /v1/session", &login, b"").0, 200));
    all_end(&server, &token(&server), || admin.script(&[("ACL SETUSER u >second", "+OK|")]));

    // The request that revokes its own token still gets its reply.
    let (headers, body) = (token(&server) + JSON, br#"[["ACL","SETUSER","u","<second"]]"#);
    assert_eq!(ask(&server, "POST /v1/ns/0/commands", &headers, body).0, 200);

    let login = token(&server);
    admin.script(&[("ACL DELUSER u", ":1|"), (CREATE, "+OK|")]);
    assert_eq!(
        ask(&server, "GET /v1/session", &login, b"").0,
        401,
        "another user has the same name and password"
    );
}

#[test]
fn requests_end_when_their_user_is_deleted_at_another_node() {
    let cluster = Cluster::new();
    let mut admin = with_user(cluster.server(0));
    call_until(&mut cluster.connect(1), "AUTH u p", "+OK|");
    all_end(cluster.server(1), LOGIN, || admin.script(&[("ACL DELUSER u", ":1|"), (CREATE, "+OK|")]));
}

/// A node that is behind receives the deletion and the creation in one step.
#[test]
fn a_new_user_with_the_same_name_inherits_no_client() {
    let (server, elsewhere) = (start(), start());
    with_user(&server).script(&[("ACL SETUSER u resetkeys ~k", "+OK|")]);
    with_user(&elsewhere).script(&[("ACL DELUSER u", ":1|"), (CREATE, "+OK|")]);
    let mut connection = server.connect();
    connection.script(&[("AUTH u p", "+OK|")]);
    let rules = elsewhere.node.users().rows[&Text::of(b"u")].clone();
    let change = UsersChange {
        seen: server.node.users().version,
        rows: [(Text::of(b"u"), Some(rules))].into(),
        next: None,
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    all_end(&server, LOGIN, || assert!(runtime.block_on(server.node.change_users(change)).unwrap()));
    assert_eq!(connection.rest(), "");
}

#[test]
fn a_stream_follows_the_permissions_of_its_user() {
    let server = start();
    let mut admin = with_user(&server);
    let mut stream = begin(&server, LOGIN, ENDLESS[0]);
    next(&mut stream, "id");
    admin.script(&[("ACL SETUSER u resetkeys ~b", "+OK|"), ("SET a 1", "+OK|"), ("SET b 1", "+OK|")]);
    assert_eq!(next_data(&mut stream)["key"], "b");
    admin.script(&[("ACL SETUSER u ~c", "+OK|"), ("SET c 1", "+OK|")]);
    assert_eq!(next_data(&mut stream)["key"], "c");
}

#[test]
fn an_upload_cannot_use_a_permission_that_was_revoked_meanwhile() {
    let server = start();
    let mut admin = with_user(&server);
    for (line, body) in [
        ("PUT /v1/ns/0/keys/k", "value"),
        ("POST /set", r#"{"k":"v"}"#),
        ("POST /v1/ns/0/batch", r#"{"operations":[{"op":"put","key":"k","value":"v"}]}"#),
        ("POST /v1/ns/0/commands", r#"[["SET","k","v"]]"#),
    ] {
        let headers = format!("{JSON}Connection: close\r\nContent-Length: {}\r\n", body.len());
        let mut upload = begin(&server, LOGIN, (line, &headers, ""));
        admin.script(&[("ACL SETUSER u resetkeys", "+OK|")]);
        upload.send(body.as_bytes());
        let response = upload.rest();
        assert!(response.is_empty() || response.starts_with("HTTP/1.1 403"), "{line}: {response}");
        admin.script(&[("EXISTS k", ":0|"), (CREATE, "+OK|")]);
    }
}

#[test]
fn a_download_ends_when_its_permission_is_revoked() {
    let server = start();
    let mut admin = with_user(&server);
    // The data must exceed the buffers of the sockets.
    let value: Vec<u8> = std::iter::repeat_with(|| fastrand::u8(..)).take(1 << 20).collect();
    for number in 0..24 {
        assert_eq!(ask(&server, &format!("PUT /v0/entity?id=k{number}"), "", &value).0, 201);
    }
    for line in ["GET /v0/entities?start=k", "POST /v1/backup"] {
        let mut download = begin(&server, LOGIN, (line, "Connection: close\r\n", ""));
        assert_eq!(download.line(), "HTTP/1.1 200 OK");
        admin.script(&[("ACL SETUSER u resetkeys", "+OK|")]);
        assert!(download.rest_bytes().len() < 24 * value.len(), "{line}");
        admin.script(&[(CREATE, "+OK|")]);
    }
}

// Regression: the commands behind a waiting one were checked against the permissions from before the wait.
#[test]
fn commands_behind_a_wait_get_the_new_permissions() {
    let server = start();
    let mut admin = with_user(&server);
    let cursor = crate::history::present(&mut admin);
    let body =
        format!(r#"[["SET","http","1"],["CHANGES","{cursor}","PREFIX","go","BLOCK","0"],["GET","k"]]"#);
    let headers = format!("{JSON}Connection: close\r\nContent-Length: {}\r\n", body.len());
    let mut request = begin(&server, LOGIN, ("POST /v1/ns/0/commands", &headers, &body));
    let mut connection = server.connect();
    let wait = encode(&[b"CHANGES", cursor.as_bytes(), b"PREFIX", b"go", b"BLOCK", b"0"]);
    connection.send(&[encode(&[b"AUTH", b"u", b"p"]), wait, encode(&[b"GET", b"k"])].concat());
    assert_eq!(connection.reply(), "+OK|");
    call_until(&mut admin, "EXISTS http", ":1|");
    admin.script(&[("ACL SETUSER u resetkeys ~go", "+OK|"), ("MSET k secret go 1", "+OK|")]);
    connection.reply();
    for reply in [connection.reply(), request.rest()] {
        assert!(reply.contains("NOPERM") && !reply.contains("secret"), "{reply}");
    }
}
