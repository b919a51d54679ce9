//! A user who is limited by `db=` or by key patterns can neither read, change nor infer anything else.
//!
//! Two servers differ only in what the user may not access. The user sends every command of the command table and every
//! route to both. The replies must be equal, and the hidden data and settings must stay as they were. A new command or
//! route is covered without an edit, unless it is added to the exceptions. Without `SLOW_TESTS=1`, only a sample is sent.

mod invocations;

use crate::acl_matrix::{commands, routes};
use crate::client::{Client, TestServer, encode, start_with};
use crate::http::ask;
use base64::Engine as _;
use kvorum_model::{Categories, CommandSpec, Flags, Group, Run, find};
use kvorum_testkit::{sampled, sized};
use serde_json::json;

/// What is meant to reveal or change more, with the words that say so in `docs/operations/security.md`. These are not sent.
const EXCEPTIONS: &[(&[&str], &str)] = &[
    (
        &[
            "acl|setuser",
            "acl|deluser",
            "acl|load",
            "client|kill",
            "client|pause",
            "client|unblock",
            "shutdown",
        ],
        "affect everyone",
    ),
    (&["DELETE /v1/clients/{id}"], "affect everyone"),
    (
        &[
            "info",
            "role",
            "client|list",
            "acl|log",
            "memory|stats",
            "memory|doctor",
            "latency|histogram",
            "hotkeys|get",
        ],
        "reveal the activity of other users",
    ),
    (
        &[
            "GET /metrics",
            "GET /v1/status",
            "GET /v1/status/history",
            "GET /v1/cluster",
            "GET /v1/cluster/verify",
        ],
        "reveal the activity of other users",
    ),
    (
        &["GET /v1/log", "GET /v1/diagnostics", "GET /v1/clients", "GET /v1/hotkeys"],
        "reveal the activity of other users",
    ),
];

/// The further exceptions for a user who may use a namespace, but only some of its keys.
const EXCEPTIONS_FOR_KEYS: &[(&[&str], &str)] = &[
    (&["dbsize"], "also counts hidden keys"),
    (
        &["namespace|set", "namespace|drop", "config|set", "DELETE /v1/ns/{namespace}"],
        "manage a namespace as a whole",
    ),
];

/// Commands whose reply is random, depends on the time, describes the connection, or may be missing.
const UNCOMPARABLE: [&str; 12] = [
    "acl|genpass",
    "bgsave",
    "client|id",
    "client|info",
    "client|reply",
    "cluster|myid",
    "hello",
    "lastsave",
    "object|freq",
    "object|idletime",
    "save",
    "time",
];

/// Invocations that aim at the hidden data with arguments that the grammar does not suggest.
const PROBES: &[&str] = &[
    "changes 0",
    "changes 0 COUNT 1",
    "changes 0 COUNT 3 WITHVALUES",
    "changes 0 PREFIX secret:t COUNT 1",
    "changes 0 PREFIX app:t COUNT 1",
    "changes 0 PREFIX secret:t COUNT 1 BLOCK 1",
    "scan 0 COUNT 1",
    "scan 0 COUNT 1 TYPE string",
    "scan 0 MATCH secret:t* COUNT 1",
    "scan 0 MATCH app:t* COUNT 1",
    "sort own:list BY secret:* GET secret:*",
    "asof -0s",
    "config get *memory-*",
    "config get maxmemory notify-keyspace-events",
    "config set maxmemory 1mb maxmemory-policy allkeys-lru",
    "config set maxmemory 700mb",
    "config set notify-keyspace-events Kl",
    "namespace set 0 history 0",
    "namespace drop hidden",
    "select hidden",
    "move own:list 0",
    "copy own:list copy DB 0 REPLACE",
    "cluster countkeysinslot 0",
    "eval return(redis.call('get','secret:token')) 0",
];

/// The queries that each route is tried with. Routes refuse the parameters that they do not know.
const QUERIES: &[&str] = &[
    "",
    "key=secret:token",
    "id=secret:token",
    "start=a",
    "limit=1",
    "prefix=secret:t&limit=1",
    "prefix=app:t&limit=1",
    "prefix=secret:t&limit=1&at=now",
    "delimiter=&limit=1",
    "delimiter=:&limit=1",
    "delimiter=:&details=true",
    "delimiter=:&prefix=secret:t&limit=1",
    // The cursor is `app:t` in base64.
    "delimiter=:&cursor=YXBwOnQ",
    "cursor=0&limit=1",
    "cursor=0&limit=1&prefix=secret:t",
    "cursor=0&values=true",
    "if_key=secret:token&if_version=0",
];

const HIDDEN_KEY: &str = "secret:token";
const OWN_KEY: &str = "own:key";
const OWN_DATA: [&str; 3] = ["SET app:a:public 1", "RPUSH own:list token", "SET own:z 1"];

/// A limited user, and the namespace that the user selects.
#[derive(Debug, Clone, Copy)]
struct Tenant {
    rules: &'static str,
    selects: &'static str,
}

impl Tenant {
    fn has_all_keys(self) -> bool {
        self.rules.starts_with("~* ")
    }

    fn is_excepted(self, name: &str) -> bool {
        let further = if self.has_all_keys() { &[] } else { EXCEPTIONS_FOR_KEYS };
        EXCEPTIONS.iter().chain(further).any(|(names, _)| names.contains(&name))
            || UNCOMPARABLE.contains(&name)
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Way {
    Plain,
    Transaction,
    Script,
    Http,
}

/// One of the two servers. The hidden data is in database 0 and in the namespace `hidden`.
struct World {
    server: TestServer,
    admin: Client,
    user: Client,
    tenant: Tenant,
}

impl World {
    fn new(tenant: Tenant, has_secrets: bool) -> World {
        let server =
            start_with(|settings| settings.resp_cluster = Some((std::net::Ipv4Addr::LOCALHOST, 0).into()));
        let (mut admin, user) = (server.connect(), server.connect());
        let own = if tenant.has_all_keys() { "1" } else { "0" };
        let mut steps = vec![
            "CONFIG SET appendfsync no slowlog-log-slower-than -1".to_owned(),
            format!("ACL SETUSER u on >p &* +@all {}", tenant.rules),
            format!("NAMESPACE SET {own} history 1h"),
            format!("SELECT {own}"),
        ];
        steps.extend(OWN_DATA.map(str::to_owned));
        if has_secrets && tenant.has_all_keys() {
            let settings = [
                "NAMESPACE SET 0 history 2h max-size 900MiB read follower events Kg",
                "NAMESPACE CREATE hidden",
            ];
            steps.extend(settings.map(str::to_owned));
        }
        steps.extend(["SELECT 0", "CONFIG SET slowlog-log-slower-than 0"].map(str::to_owned));
        if has_secrets {
            // The hash tag of the last key is in slot 0.
            let keys = [HIDDEN_KEY, "secret:t2", "app:token", "app:t2", "a", "z:z", "{06S}"];
            steps.extend(keys.map(|key| format!("SET {key} 7")));
        }
        steps.extend(["CONFIG SET slowlog-log-slower-than -1".to_owned(), format!("SELECT {own}")]);
        for step in steps {
            let reply = admin.call(&step);
            assert!(!reply.starts_with('-'), "{step}: {reply}");
        }
        if has_secrets {
            assert_eq!(ask(&server, &format!("PUT /v0/entity?id={HIDDEN_KEY}"), "", b"7").0, 201);
        }
        World { server, admin, user, tenant }
    }

    /// Returns the hidden keys, values, expiry times and settings.
    fn hidden_state(&self) -> String {
        let script = "local all = {} for _, key in ipairs(redis.call('KEYS', '*')) do \
            if not key:find('^own:') and not key:find(':public$') then \
            all[#all + 1] = key .. '=' .. redis.call('GET', key) .. redis.call('TTL', key) end end table.sort(all) return all";
        let mut admin = self.server.connect();
        admin.send(&encode(&[b"EVAL", script.as_bytes(), b"0"]));
        let get =
            |path: &str| String::from_utf8(ask(&self.server, &format!("GET {path}"), "", b"").2).unwrap();
        admin.reply() + &["/v1/ns/0", "/v1/ns/hidden", "/v0/entities?start=p"].map(get).concat()
    }

    fn reset_own_key(&mut self, group: Group) {
        let steps =
            format!("MULTI\r\nDEL {OWN_KEY}\r\n{}\r\nEXEC\r\n", invocations::creation(group, OWN_KEY));
        self.admin.send(steps.as_bytes());
        steps.lines().for_each(|_| drop(self.admin.reply()));
    }

    fn send(&mut self, way: Way, spec: &CommandSpec, words: &[&str]) -> String {
        if way == Way::Http {
            let line = format!("POST /v1/ns/{}/commands", self.tenant.selects);
            return self.request(&line, &json!([words]).to_string());
        }
        if matches!(spec.run, Run::Session(_)) {
            // Such a command may change or close its connection, so it gets its own.
            let mut user = if spec.name.ends_with("keysinslot") {
                self.server.connect_cluster()
            } else {
                self.server.connect()
            };
            return exchange(&mut user, self.tenant, way, words);
        }
        exchange(&mut self.user, self.tenant, way, words)
    }

    fn request(&self, line: &str, body: &str) -> String {
        // The credentials are `u:p` in base64.
        let headers = "Authorization: Basic dTpw\r\nContent-Type: application/json\r\n";
        let (status, _, text) = ask(&self.server, line, headers, body.as_bytes());
        format!("{status} {}", String::from_utf8_lossy(&text))
    }
}

fn exchange(user: &mut Client, tenant: Tenant, way: Way, words: &[&str]) -> String {
    let script = [&["EVAL", "return redis.pcall(unpack(ARGV))", "0"], words].concat();
    let steps: &[&[&str]] = match way {
        Way::Transaction => &[&["MULTI"], words, &["EXEC"]],
        Way::Script => &[&script],
        _ => &[words],
    };
    let login: [&[&str]; 2] = [&["AUTH", "u", "p"], &["SELECT", tenant.selects]];
    // `QUIT` takes effect at once, even in a transaction.
    let count = login.len() + if words == ["quit"] && way == Way::Transaction { 2 } else { steps.len() };
    let encoded = |words: &&[&str]| encode(&words.iter().map(|word| word.as_bytes()).collect::<Vec<_>>());
    user.send(&login.iter().chain(steps).take(count).flat_map(encoded).collect::<Vec<_>>());
    (0..count).map(|_| user.reply()).collect()
}

/// Removes tokens, and what comes from the clocks and counters that all keys share: times, versions, and the stamps in
/// the cursors of the feed. The rest of such a cursor is kept, and so are the cursors of `SCAN`.
fn comparable(reply: &str, has_scan_cursor: bool) -> String {
    let reply = reply.split_once("history of this namespace begins at").map_or(reply, |(start, _)| start);
    let word = |word: &str| {
        let cursor = word.strip_prefix('c').filter(|rest| rest.len() == 28);
        match cursor.and_then(|rest| base64::engine::general_purpose::URL_SAFE_NO_PAD.decode(rest).ok()) {
            Some(bytes) => format!("{:?}", &bytes[8..14]),
            None if !has_scan_cursor && word.bytes().take_while(u8::is_ascii_digit).count() >= 10 => {
                "N".to_owned()
            }
            None if word.starts_with("kvorum-session-") => "token".to_owned(),
            None => word.to_owned(),
        }
    };
    let words = reply.split(|letter: char| !letter.is_ascii_alphanumeric() && !matches!(letter, '-' | '_'));
    words.map(word).collect::<Vec<_>>().join(" ")
}

/// The two servers, and the requests to which they have replied differently.
struct Comparison {
    worlds: [World; 2],
    tenant: Tenant,
    differences: Vec<String>,
    count: usize,
}

impl Comparison {
    fn compare(&mut self, what: &str, has_scan_cursor: bool, send: impl Fn(&mut World) -> String) {
        let [first, second] = self.worlds.each_mut().map(send);
        if comparable(&first, has_scan_cursor) != comparable(&second, has_scan_cursor) {
            self.differences.push(format!("{what}\n    {first:.300}\n    {second:.300}"));
        }
        self.count += 1;
    }

    fn command(&mut self, spec: &CommandSpec, words: &[&str]) {
        for way in [Way::Plain, Way::Transaction, Way::Script, Way::Http] {
            if self.tenant.is_excepted(spec.name) || self.is_scan_of_script(way, words) {
                continue;
            }
            self.compare(&format!("{way:?} {words:?}"), spec.name == "scan", |world| {
                // One server's copy of the key may have expired a moment before the other's.
                if words.contains(&OWN_KEY) && (spec.is_write() || way == Way::Plain) {
                    world.reset_own_key(spec.group);
                }
                world.send(way, spec, words)
            });
        }
    }

    /// The exception for a script that scans without a prefix. Its cursors depend on the keys that it passes over.
    fn is_scan_of_script(&self, way: Way, words: &[&str]) -> bool {
        let has_prefix = words.iter().any(|word| word.len() > 1 && word.ends_with('*'));
        way == Way::Script && words[0] == "scan" && !has_prefix && !self.tenant.has_all_keys()
    }

    fn route(&mut self, path: &str, method: &str) {
        // Dropping the user's own namespace would leave nothing to compare.
        let is_own = |name: &str| name == "1" && method == "DELETE" && path.ends_with("{namespace}");
        let body = match path {
            "/set" => json!({ HIDDEN_KEY: "1" }),
            "/v1/ns/{namespace}/batch" => {
                json!({"operations": [{"op": "put", "key": HIDDEN_KEY, "value": "1"}]})
            }
            "/v1/ns/{namespace}/commands" => json!([["MULTI"], ["GET", "own:z"], ["EXEC"]]),
            _ => json!({}),
        };
        let names: &[&str] = if self.tenant.has_all_keys() { &["0", "1", "hidden"] } else { &["0"] };
        let target = |name: &&str| {
            path.replace("{namespace}", name).replace("{key}", HIDDEN_KEY).replace("{name}", "n1")
        };
        let mut targets: Vec<String> = names.iter().filter(|name| !is_own(name)).map(target).collect();
        targets.dedup();
        for line in targets
            .iter()
            .flat_map(|target| sampled(4, QUERIES).map(move |query| format!("{method} {target}?{query}")))
        {
            let has_scan_cursor = path.ends_with("/keys") && !line.contains("details");
            let body = if matches!(method, "PUT" | "POST") { body.to_string() } else { String::new() };
            self.compare(&line, has_scan_cursor, |world| world.request(&line, &body));
        }
    }
}

/// Returns the differences that a user can observe, and the changes that the user can make to what is hidden.
fn leaks_to(tenant: Tenant) -> Vec<String> {
    let worlds = [false, true].map(|has_secrets| World::new(tenant, has_secrets));
    let before = worlds.each_ref().map(World::hidden_state);
    assert_ne!(before[0], before[1]);
    let mut comparison = Comparison { worlds, tenant, differences: Vec::new(), count: 0 };
    for probe in PROBES {
        let words: Vec<&str> = probe.split(' ').collect();
        let spec = find(words[..2].join("|").as_bytes()).or_else(|| find(words[0].as_bytes()));
        comparison.command(spec.unwrap(), &words);
    }
    for (path, method) in routes(&comparison.worlds[0].server) {
        if !tenant.is_excepted(&format!("{method} {path}")) {
            comparison.route(&path, &method);
        }
    }
    // Reads come first, because writes leave keys that expire. The user's own namespace is dropped last.
    let mut all: Vec<&CommandSpec> = commands().collect();
    all.sort_by_key(|spec| {
        (spec.name.starts_with("namespace|"), !spec.flags.has(Flags::READONLY), spec.name.ends_with("reset"))
    });
    let hidden = if tenant.has_all_keys() { OWN_KEY } else { HIDDEN_KEY };
    for spec in sampled(7, all) {
        // The choice of `RANDOMKEY` is among the user's own keys, if it is allowed at all.
        let is_random = spec.name == "randomkey" && tenant.selects == "1";
        for words in invocations::of(spec, OWN_KEY, hidden).iter().filter(|_| !is_random) {
            comparison.command(spec, words);
        }
    }
    assert!(comparison.count > sized(400, 3_000), "only {} requests", comparison.count);
    for (before, after) in before.iter().zip(comparison.worlds.each_ref().map(World::hidden_state)) {
        if *before != after {
            comparison.differences.push(format!("the hidden state has changed\n    {before}\n    {after}"));
        }
    }
    comparison.differences.iter().map(|difference| format!("{tenant:?}: {difference}")).collect()
}

// Regression: `db=` did not cover `CHANGES`, `ASOF`, `CONSISTENCY` and the settings of `CONFIG` that belong to a namespace.
// Pages of the feed, of `SCAN` and of folders were filtered after their cursors had been chosen.
#[test]
fn a_limited_user_can_neither_read_change_nor_infer_anything_else() {
    let tenants = [
        Tenant { rules: "~own:* ~app:*:public", selects: "0" },
        Tenant { rules: "~* db=1", selects: "1" },
        // This `SELECT` is refused, so the connection stays in database 0, where every connection begins.
        Tenant { rules: "~* db=1", selects: "0" },
    ];
    let threads = tenants.map(|tenant| std::thread::spawn(move || leaks_to(tenant)));
    let leaks: Vec<String> = threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect();
    assert!(leaks.is_empty(), "{}", leaks.join("\n"));
}

#[test]
fn the_manual_lists_each_exception() {
    let page = include_str!("../../../../../docs/operations/security.md");
    for (names, words) in EXCEPTIONS.iter().chain(EXCEPTIONS_FOR_KEYS) {
        let row = page.lines().find(|line| line.contains(words)).unwrap_or_else(|| panic!("{words}"));
        for name in *names {
            let shown = name
                .split_once(' ')
                .map_or(name.to_uppercase().replace('|', " "), |(_, path)| path.to_owned());
            assert!(row.contains(&format!("{shown}`")), "{name} is missing in: {row}");
            // The manual names the rules that deny all of them.
            let is_dangerous = |spec: &CommandSpec| spec.all_categories().has(Categories::DANGEROUS);
            let is_denied =
                find(name.as_bytes()).is_none_or(is_dangerous) || page.contains(&format!(" -{name}"));
            assert!(is_denied, "{name} is not dangerous");
        }
    }
}
