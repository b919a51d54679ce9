//! Tries every command in the command table and every HTTP route as a user who may not use it. A new command
//! or route without a permission check fails these tests.

use crate::client::{Client, TestServer, encode, start, start_with};
use crate::http::ask;
use kvorum_model::{Args, CommandSpec, Flags, Run, table};
use serde_json::Value;

pub(crate) fn commands() -> impl Iterator<Item = &'static CommandSpec> {
    let all = table().iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    all.filter(|spec| spec.subcommands.is_empty())
}

/// Builds an invocation of the command with the minimum number of arguments, all of which are `key`.
fn call(spec: &CommandSpec, key: &str) -> Vec<Vec<u8>> {
    let mut words: Vec<Vec<u8>> = spec.name.split('|').map(|word| word.as_bytes().to_vec()).collect();
    let count = spec.arity.unsigned_abs() as usize;
    // Pad with keys up to the command's arity, so that every key position is filled.
    while words.len() < count {
        words.push(key.as_bytes().to_vec());
    }
    words
}

#[test]
fn a_user_without_rights_runs_no_command() {
    let server = start();
    let mut admin = server.connect();
    assert_eq!(admin.call("ACL SETUSER u on >p ~* &*"), "+OK|");
    let mut user = server.connect();
    assert_eq!(user.call("AUTH u p"), "+OK|");
    let mut tried = 0;
    for spec in commands().filter(|spec| !spec.flags.has(Flags::NO_AUTH)) {
        let words = call(spec, "1");
        user.send(&encode(&words.iter().map(Vec::as_slice).collect::<Vec<_>>()));
        let refused = format!("-NOPERM User u has no permissions to run the '{}' command|", spec.name);
        assert_eq!(user.reply(), refused);
        tried += 1;
    }
    assert!(tried > 250, "only {tried} commands");
}

/// Builds an invocation of the command with `key` in every key position. Returns `None` if the command takes
/// no keys.
fn call_on(spec: &CommandSpec, key: &str) -> Option<Vec<Vec<u8>>> {
    let has_keys = |words: &[Vec<u8>]| {
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        spec.takes(words.len()) && spec.keys_of(Args::new(&words)).next().is_some()
    };
    let words = call(spec, key);
    if has_keys(&words) {
        return Some(words);
    }
    // Commands such as `EVAL` take a key count: try a count of 1 at index `at`, followed by the key.
    let counted = |at: usize| {
        let mut words = words.clone();
        *words.get_mut(at)? = b"1".to_vec();
        words.resize(words.len().max(at + 2), key.as_bytes().to_vec());
        words.push(key.as_bytes().to_vec());
        has_keys(&words).then_some(words)
    };
    (1..4).find_map(counted)
}

/// The paths by which a command can reach the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EntryPoint {
    Resp,
    /// The command is sent in a pipeline between reads that the user may run, if there are any, because such
    /// reads take a fast path.
    Pipeline,
    Cluster,
    Transaction,
    Script,
    Http,
}

const ENTRY_POINTS: [EntryPoint; 6] = [
    EntryPoint::Resp,
    EntryPoint::Pipeline,
    EntryPoint::Cluster,
    EntryPoint::Transaction,
    EntryPoint::Script,
    EntryPoint::Http,
];

/// An ACL user who sends commands through one entry point, such as RESP, a script or HTTP.
struct TestUser<'s> {
    entry_point: EntryPoint,
    server: &'s TestServer,
    client: Client,
    name: &'s str,
}

impl TestUser<'_> {
    fn new<'s>(entry_point: EntryPoint, server: &'s TestServer, name: &'s str) -> TestUser<'s> {
        let mut client =
            if entry_point == EntryPoint::Cluster { server.connect_cluster() } else { server.connect() };
        assert_eq!(client.call(&format!("AUTH {name} p")), "+OK|");
        TestUser { entry_point, server, client, name }
    }

    /// Sends a command and returns the reply that the user sees.
    fn send(&mut self, words: &[Vec<u8>]) -> String {
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        let client = &mut self.client;
        match self.entry_point {
            EntryPoint::Resp | EntryPoint::Cluster => {
                client.send(&encode(&words));
                client.reply()
            }
            EntryPoint::Pipeline => {
                let read = encode(&[b"GET", b"mine"]);
                client.send(&[&read[..], &read, &encode(&words), &read].concat());
                let [first, second, reply, last] = std::array::from_fn(|_| client.reply());
                assert!(first == second && first == last, "{first} {second} {last}");
                reply
            }
            EntryPoint::Transaction => {
                assert_eq!(client.call("MULTI"), "+OK|");
                client.send(&encode(&words));
                let reply = client.reply();
                assert_eq!(client.call("DISCARD"), "+OK|");
                reply
            }
            EntryPoint::Script => {
                let head: [&[u8]; 3] = [b"EVAL", b"return redis.pcall(unpack(ARGV))", b"0"];
                client.send(&encode(&[&head[..], &words].concat()));
                client.reply()
            }
            EntryPoint::Http => {
                let texts: Vec<_> = words.iter().map(|word| String::from_utf8_lossy(word)).collect();
                let login = base64(&format!("{}:p", self.name));
                let headers = format!("Authorization: Basic {login}\r\nContent-Type: application/json\r\n");
                let body = serde_json::to_vec(&[texts]).unwrap();
                let (status, _, text) = ask(self.server, "POST /v1/ns/0/commands", &headers, &body);
                format!("{status} {}", String::from_utf8_lossy(&text))
            }
        }
    }
}

fn base64(text: &str) -> String {
    const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let digits = |chunk: &[u8]| {
        let number = chunk.iter().fold(0, |number: usize, byte| number << 8 | usize::from(*byte))
            << (8 * (3 - chunk.len()));
        (0..4)
            .map(
                move |at| {
                    if at > chunk.len() { '=' } else { char::from(DIGITS[number >> (18 - 6 * at) & 63]) }
                },
            )
            .collect::<String>()
    };
    text.as_bytes().chunks(3).map(digits).collect()
}

/// Tests each kind of ACL rule through each entry point (such as RESP, a script or HTTP), for all commands. A
/// command that an entry point does not support at all is rejected for that reason instead.
#[test]
fn denied_commands_are_denied_on_every_entry_point() {
    let server =
        start_with(|settings| settings.resp_cluster = Some((std::net::Ipv4Addr::LOCALHOST, 0).into()));
    let mut admin = server.connect();
    for rules in [
        "helpless on >p ~* &* +eval +multi +discard",
        "keyless on >p ~mine &mine +@all",
        "elsewhere on >p ~* &* +@all db=1",
    ] {
        assert_eq!(admin.call(&format!("ACL SETUSER {rules}")), "+OK|");
    }
    let needed = ["eval", "multi", "discard"];
    let closed = |spec: &&CommandSpec| !spec.flags.has(Flags::NO_AUTH) && !needed.contains(&spec.name);
    for entry_point in ENTRY_POINTS {
        let not_taken =
            |reply: &str| entry_point == EntryPoint::Script && reply.contains("is not allowed from script");
        let (mut tried, mut helpless) = (0, TestUser::new(entry_point, &server, "helpless"));
        for spec in commands().filter(closed) {
            let reply = helpless.send(&call(spec, "1"));
            let refused = format!("User helpless has no permissions to run the '{}' command", spec.name);
            assert!(reply.contains(&refused) || not_taken(&reply), "{entry_point:?} {}: {reply}", spec.name);
            tried += usize::from(reply.contains(&refused));
        }
        assert!(tried > 150, "{entry_point:?}: only {tried} commands");

        let (mut tried, mut keyless) = (0, TestUser::new(entry_point, &server, "keyless"));
        for (spec, words) in commands().filter_map(|spec| Some((spec, call_on(spec, "other")?))) {
            let reply = keyless.send(&words);
            let is_refused = reply.contains("No permissions to access a ");
            assert!(is_refused || not_taken(&reply), "{entry_point:?} {}: {reply}", spec.name);
            tried += usize::from(is_refused);
        }
        assert!(tried > 130, "{entry_point:?}: only {tried} commands with keys");

        // In a namespace that the user may not use, a script is itself denied.
        let (mut tried, mut elsewhere) = (0, TestUser::new(entry_point, &server, "elsewhere"));
        for spec in commands().filter(|spec| matches!(spec.run, Run::Data(_) | Run::Keyspace(_))) {
            let reply = elsewhere.send(&call(spec, "0"));
            assert!(
                reply.contains("No permissions to access a database"),
                "{entry_point:?} {}: {reply}",
                spec.name
            );
            tried += 1;
        }
        assert!(tried > 180, "{entry_point:?}: only {tried} commands on data");
    }
}

/// Routes that involve no keys, or report only keys that the user may see.
const WITHOUT_KEYS: [&str; 29] = [
    "/healthz",
    "/metrics",
    "/readyz",
    "/primaryz",
    "/v1/clients",
    "/v1/clients/{id}",
    "/v1/cluster",
    "/v1/cluster/nodes/{name}",
    "/v1/cluster/nodes/{name}/drain",
    "/v1/cluster/nodes/{name}/force",
    "/v1/cluster/nodes/{name}/may-stop",
    "/v1/cluster/nodes/{name}/stop-permit",
    "/v1/cluster/recover",
    "/v1/cluster/upgrade",
    "/v1/cluster/verify",
    "/v1/commands",
    "/v1/diagnostics",
    "/v1/hotkeys",
    "/v1/log",
    "/v1/ns",
    "/v1/ns/{namespace}",
    "/v1/ns/{namespace}/changes",
    "/v1/ns/{namespace}/keys",
    "/v1/openapi.json",
    "/v1/operations/{kind}",
    "/v1/session",
    "/v1/slowlog",
    "/v1/status",
    "/v1/status/history",
];

/// Checks the responses to a user who may run all commands, but not on this key or in this namespace.
#[test]
fn no_route_exposes_keys_or_namespaces_that_a_user_may_not_use() {
    let server = start();
    let mut admin = server.connect();
    assert_eq!(admin.call("ACL SETUSER keyless on >p ~mine &mine +@all"), "+OK|");
    assert_eq!(admin.call("ACL SETUSER elsewhere on >p ~* &* +@all db=1"), "+OK|");
    for name in ["keyless", "elsewhere"] {
        let mut refused = 0;
        for (path, method) in routes(&server) {
            let (status, line, text) = request(&server, name, &path, &method);
            let is_open =
                WITHOUT_KEYS.contains(&path.as_str()) && (name == "keyless" || !path.starts_with("/v1/ns/"));
            assert_eq!(status == 403, !is_open, "{name}: {line}: {status} {text}");
            refused += usize::from(status == 403);
        }
        assert!(refused >= 11, "{name}: only {refused} requests");
    }
}

/// Returns the paths and methods in the server's OpenAPI document. A unit test checks that the document lists
/// every route.
pub(crate) fn routes(server: &TestServer) -> Vec<(String, String)> {
    let document: Value = serde_json::from_slice(&ask(server, "GET /v1/openapi.json", "", b"").2).unwrap();
    let paths = document["paths"].as_object().unwrap().iter();
    let methods = |(path, item): (&String, &Value)| {
        let names = item.as_object().unwrap().keys().filter(|name| *name != "parameters");
        names.map(|name| (path.clone(), name.to_uppercase())).collect::<Vec<_>>()
    };
    paths.flat_map(methods).collect()
}

/// Sends a request for a route as `user`, with the parameters and body that the route needs, and returns the
/// response.
fn request(server: &TestServer, user: &str, path: &str, method: &str) -> (u16, String, String) {
    let target =
        path.replace("{namespace}", "0").replace("{key}", "k").replace("{name}", "n1").replace("{id}", "1");
    let query = match path {
        "/get" | "/del" => "?key=k",
        "/v0/entity" => "?id=k",
        "/v0/entities" => "?start=k",
        _ => "",
    };
    let body = match path {
        "/set" => r#"{"k":"v"}"#,
        "/v1/ns/{namespace}/batch" => r#"{"operations":[{"op":"get","key":"k"}]}"#,
        "/v1/ns/{namespace}/commands" => r#"[["GET","k"]]"#,
        _ => "",
    };
    let login = base64(&format!("{user}:p"));
    let headers = format!("Authorization: Basic {login}\r\nContent-Type: application/json\r\n");
    let line = format!("{method} {target}{query}");
    let (status, _, text) = ask(server, &line, &headers, body.as_bytes());
    (status, line, String::from_utf8_lossy(&text).into_owned())
}

#[test]
fn a_user_without_rights_uses_no_route() {
    let server = start();
    assert_eq!(server.connect().call("ACL SETUSER u on >p"), "+OK|");
    // Routes that reveal nothing about data or the cluster.
    let open = ["/healthz", "/readyz", "/primaryz", "/v1/openapi.json", "/v1/commands"];
    let mut tried = 0;
    // Skip the login route: it serves users who have no permissions yet, and reports a user's own identity.
    for (path, method) in routes(&server).into_iter().filter(|(path, _)| path != "/v1/session") {
        let (status, line, text) = request(&server, "u", &path, &method);
        let wanted = if open.contains(&path.as_str()) { 200 } else { 403 };
        assert_eq!(status, wanted, "{line}: {text}");
        tried += 1;
    }
    assert!(tried > 25, "only {tried} requests");
}

#[test]
fn every_command_requires_authentication() {
    let server = start_with(|settings| settings.requirepass = Some("secret".into()));
    let mut client = server.connect();
    for spec in commands().filter(|spec| !spec.flags.has(Flags::NO_AUTH)) {
        let words = call(spec, "1");
        client.send(&encode(&words.iter().map(Vec::as_slice).collect::<Vec<_>>()));
        assert_eq!(client.reply(), "-NOAUTH Authentication required.|", "{}", spec.name);
    }
}
