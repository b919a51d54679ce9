//! Users and their rights on one node.

use crate::blocking::until_blocked;
use crate::client::{Client, TestServer, encode, start, start_in, start_with};
use crate::http::ask;
use kvorum_testkit::until;
use std::sync::Arc;

fn log_in(server: &TestServer, user: &str, password: &str) -> Client {
    let mut client = server.connect();
    assert_eq!(client.call(&format!("AUTH {user} {password}")), "+OK|");
    client
}

const NO_KEY: &str = "-NOPERM No permissions to access a key|";

#[test]
fn commands_keys_and_channels_are_checked_against_the_users_rules() {
    let server = start();
    let mut admin = server.connect();
    admin.script(&[
        (
            "ACL SETUSER app on >secret ~app:* %R~ro:* &news:* +@read +set +publish +acl|whoami +select",
            "+OK|",
        ),
        ("ACL SETUSER app (+del ~tmp:*)", "+OK|"),
        ("MSET app:1 a ro:1 r tmp:1 t other o", "+OK|"),
    ]);
    let mut app = log_in(&server, "app", "secret");
    app.script(&[
        ("ACL WHOAMI", "$3|app|"),
        ("GET app:1", "$1|a|"),
        ("GETV other", NO_KEY),
        ("SET app:2 x", "+OK|"),
        ("SET ro:1 x", NO_KEY),
        ("GET ro:1", "$1|r|"),
        ("SET other x", NO_KEY),
        ("MGET app:1 other", NO_KEY),
        ("GET tmp:1", NO_KEY),
        ("DEL tmp:1", ":1|"),
        ("DEL app:1", NO_KEY),
        ("INCR app:1", "-NOPERM User app has no permissions to run the 'incr' command|"),
        ("CONFIG GET x", "-NOPERM User app has no permissions to run the 'config|get' command|"),
        ("PUBLISH news:1 x", ":0|"),
        ("PUBLISH other x", "-NOPERM No permissions to access a channel|"),
        ("RANDOMKEY", NO_KEY),
    ]);
    let keys = app.call("KEYS *");
    assert!(
        keys.starts_with("*3|") && ["app:1", "app:2", "ro:1"].iter().all(|key| keys.contains(key)),
        "{keys}"
    );
    let scan = app.call("SCAN 0 COUNT 100");
    assert!(scan.contains("app:1") && !scan.contains("other") && !scan.contains("tmp"), "{scan}");
    // A change to a user's rules applies to connections that are already open.
    assert_eq!(admin.call("ACL SETUSER app resetkeys ~other"), "+OK|");
    app.script(&[("GET app:1", NO_KEY), ("GET other", "$1|o|")]);
    let log = admin.call("ACL LOG 100");
    assert!(
        log.contains("|$6|reason|$3|key|$7|context|$8|toplevel|$6|object|$5|app:1|$8|username|$3|app|"),
        "{log}"
    );
    assert!(admin.call("CLIENT LIST").contains(" user=app "));
    assert_eq!(admin.call("CLIENT KILL USER absent"), "-ERR No such user 'absent'|");
    assert_eq!(admin.call("CLIENT KILL USER app"), ":1|");
    app.is_closed();
}

#[test]
fn a_denied_key_fails_only_its_own_command_in_a_pipeline() {
    let server = start();
    let mut admin = server.connect();
    admin.script(&[("ACL SETUSER app on >p ~app:* +get +set", "+OK|"), ("MSET app:1 a other o", "+OK|")]);
    let mut app = log_in(&server, "app", "p");
    let commands = ["GET app:1", "GET other", "GET app:1", "SET app:1 b", "SET other b", "GET app:1"];
    let input: Vec<u8> = commands
        .iter()
        .flat_map(|line| encode(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>()))
        .collect();
    app.send(&input);
    for reply in ["$1|a|", NO_KEY, "$1|a|", "+OK|", NO_KEY, "$1|b|"] {
        assert_eq!(app.reply(), reply);
    }
    assert_eq!(admin.call("GET other"), "$1|o|");
    let log = admin.call("ACL LOG");
    assert!(log.starts_with("*1|") && log.contains("|$5|count|:2|") && log.contains("|$5|other|"), "{log}");
}

/// Regression: a blocked client received an element after losing its permission, because only the first
/// attempt of its command was checked.
#[test]
fn a_blocked_command_is_denied_when_its_permission_is_revoked() {
    let server = start();
    let mut admin = server.connect();
    assert_eq!(admin.call("ACL SETUSER u on >p ~list +@all"), "+OK|");
    let mut user = log_in(&server, "u", "p");
    user.send(&encode(&[b"BLPOP", b"list", b"0"]));
    until_blocked(&server, 1);
    admin.script(&[("ACL SETUSER u resetkeys", "+OK|"), ("RPUSH list a", ":1|")]);
    assert_eq!(user.reply(), NO_KEY);
    assert_eq!(admin.call("LRANGE list 0 -1"), "*1|$1|a|");
}

#[test]
fn a_revoked_permission_takes_effect_in_the_middle_of_a_pipeline() {
    let server = start();
    let mut admin = server.connect();
    admin.script(&[("ACL SETUSER u on >p ~a +@all", "+OK|"), ("SET a x", "+OK|")]);
    let mut user = log_in(&server, "u", "p");
    let reads = Reads::new(&mut user);
    assert_eq!(admin.call("ACL SETUSER u resetkeys"), "+OK|");
    assert!(reads.until_refused() <= 1, "what is sent after the change obeys it");
}

/// How many reads are sent at once.
const BURST: usize = 64;

/// A client that reads the key `a` in an endless pipeline, so that one burst of commands is always in flight.
pub(crate) struct Reads<'c> {
    client: &'c mut Client,
    burst: Vec<u8>,
}

impl Reads<'_> {
    pub(crate) fn new(client: &mut Client) -> Reads<'_> {
        let burst = encode(&[b"GET", b"a"]).repeat(BURST);
        let mut reads = Reads { client, burst };
        reads.client.send(&reads.burst);
        assert_eq!(reads.more(), 0);
        reads
    }

    /// Sends another batch of pipelined reads, and returns how many reads of the previous batch were denied.
    /// Asserts that the denied reads are the last ones of their batch.
    fn more(&mut self) -> usize {
        self.client.send(&self.burst);
        let replies: Vec<String> = (0..BURST).map(|_| self.client.reply()).collect();
        let allowed = replies.iter().take_while(|reply| *reply == "$1|x|").count();
        assert!(replies.iter().skip(allowed).all(|reply| reply == NO_KEY), "{replies:?}");
        BURST - allowed
    }

    /// Sends batches of pipelined reads until all reads of a batch are denied. Returns the number of batches
    /// before that one.
    pub(crate) fn until_refused(mut self) -> usize {
        (0..).find(|_| self.more() == BURST).unwrap_or_default()
    }
}

#[test]
fn users_log_in_with_any_of_their_passwords() {
    let server = start();
    let mut client = server.connect();
    client.script(&[
        ("ACL SETUSER a on >one >two +@all", "+OK|"),
        ("ACL SETUSER off >one", "+OK|"),
        ("AUTH x", "-ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?|"),
        ("AUTH a three", "-WRONGPASS invalid username-password pair or user is disabled.|"),
        ("AUTH off one", "-WRONGPASS invalid username-password pair or user is disabled.|"),
        ("AUTH absent one", "-WRONGPASS invalid username-password pair or user is disabled.|"),
        ("ACL WHOAMI", "$7|default|"),
        ("AUTH a two", "+OK|"),
        ("ACL WHOAMI", "$1|a|"),
        ("RESET", "+RESET|"),
        ("ACL WHOAMI", "$7|default|"),
    ]);
    assert!(client.call("HELLO 2 AUTH a one").starts_with("*16|"));
    assert_eq!(client.call("ACL WHOAMI"), "$1|a|");
    let log = client.call("ACL LOG");
    assert_eq!(log.matches("|$4|auth|").count(), 3, "{log}");
    // An unknown user name is not logged, because it may be a mistyped password.
    assert!(!log.contains("absent"), "{log}");
    // Deleting the connection's own user closes the connection after the reply.
    assert_eq!(client.call("ACL DELUSER a absent"), ":1|");
    client.is_closed();
}

#[test]
fn the_default_user_follows_the_settings_until_it_is_changed() {
    let folder = Arc::new(tempfile::tempdir().unwrap());
    let secret = |word: &'static str| {
        move |settings: &mut kvorum_server::ServerSettings| settings.requirepass = Some(word.into())
    };
    let server = start_in(Arc::clone(&folder), secret("first"));
    let mut client = server.connect();
    client.script(&[
        ("PING", "-NOAUTH Authentication required.|"),
        ("AUTH first", "+OK|"),
        ("CONFIG SET requirepass second", "+OK|"),
        ("ACL SETUSER other on >p", "+OK|"),
    ]);
    let mut client = log_in(&server, "default", "second");
    assert_eq!(client.call("ACL SETUSER default -@dangerous +config"), "+OK|");
    drop(server);
    let server = start_in(Arc::clone(&folder), secret("first"));
    let mut client = server.connect();
    client.script(&[
        ("AUTH first", "-WRONGPASS invalid username-password pair or user is disabled.|"),
        ("AUTH second", "+OK|"),
        ("FLUSHALL", "-NOPERM User default has no permissions to run the 'flushall' command|"),
        ("CONFIG SET requirepass third maxclients 100", "+OK|"),
        ("AUTH third", "+OK|"),
    ]);
    drop(server);
    let server = start_in(folder, |settings| {
        secret("first")(settings);
        settings.reset_default_user = true;
    });
    server.connect().script(&[
        ("AUTH third", "-WRONGPASS invalid username-password pair or user is disabled.|"),
        ("AUTH first", "+OK|"),
        ("FLUSHALL", "+OK|"),
        ("ACL USERS", "*2|$7|default|$5|other|"),
    ]);
}

#[test]
fn users_are_restricted_to_their_namespaces() {
    let server = start();
    let mut admin = server.connect();
    admin.script(&[
        ("NAMESPACE CREATE users", "+OK|"),
        ("NAMESPACE CREATE secrets", "+OK|"),
        ("NAMESPACE CREATE db", "+OK|"),
        ("ACL SETUSER u on >p ~* +@all db=1,users", "+OK|"),
    ]);
    assert!(admin.call("ACL LIST").contains(" db=1,users +@all|"));
    let mut user = log_in(&server, "u", "p");
    let denied = "-NOPERM No permissions to access a database|";
    user.script(&[
        ("GET a", denied),
        ("PING", "+PONG|"),
        ("SELECT secrets", denied),
        ("SELECT nosuch", denied),
        ("SELECT 0", denied),
        ("SELECT users", "+OK|"),
        ("SET a 1", "+OK|"),
        ("SELECT 1", "+OK|"),
        ("SET a 1", "+OK|"),
        ("COPY a b DB 0", denied),
        // Regression: a namespace with the name of the option was not checked.
        ("COPY a b DB db", denied),
        ("COPY a b DB 1", ":1|"),
        ("MOVE a 2", denied),
        ("FLUSHALL", denied),
        ("NAMESPACE DROP secrets", denied),
        ("FLUSHDB", "+OK|"),
    ]);
    // Commands after a queued `SELECT` run in the namespace that it selects.
    user.script(&[
        ("MULTI", "+OK|"),
        ("SELECT users", "+QUEUED|"),
        ("GET a", "+QUEUED|"),
        ("EXEC", "*2|+OK|$1|1|"),
        ("MULTI", "+OK|"),
        ("SELECT 0", denied),
        ("EXEC", "-EXECABORT Transaction discarded because of previous errors.|"),
    ]);
}

#[test]
fn transactions_and_scripts_obey_the_rights_of_the_user() {
    let server = start();
    let mut admin = server.connect();
    admin.script(&[("MSET a:1 x b:1 y", "+OK|"), ("ACL SETUSER u on >p ~a:* +@all -incr", "+OK|")]);
    let mut user = log_in(&server, "u", "p");
    user.script(&[
        ("MULTI", "+OK|"),
        ("GET b:1", NO_KEY),
        ("EXEC", "-EXECABORT Transaction discarded because of previous errors.|"),
        ("MULTI", "+OK|"),
        ("GET a:1", "+QUEUED|"),
        ("SET a:2 x", "+QUEUED|"),
    ]);
    assert_eq!(admin.call("ACL SETUSER u -get"), "+OK|");
    let reply = user.call("EXEC");
    assert!(
        reply.starts_with("*2|-NOPERM ACLs rules changed between") && reply.ends_with("|+OK|"),
        "{reply}"
    );
    assert_eq!(admin.call("ACL SETUSER u +get"), "+OK|");
    let mut eval = |text: &str, keys: &[&str]| {
        let count = keys.len().to_string();
        let mut words = vec![&b"EVAL"[..], text.as_bytes(), count.as_bytes()];
        words.extend(keys.iter().map(|key| key.as_bytes()));
        user.send(&encode(&words));
        user.reply()
    };
    assert_eq!(eval("return redis.call('GET', KEYS[1])", &["a:1"]), "$1|x|");
    assert_eq!(eval("return 1", &["b:1"]), NO_KEY);
    // The rules also apply to undeclared keys, to commands, and to key listings.
    let error = eval("return redis.call('GET', 'b:1')", &[]);
    assert!(error.starts_with("-NOPERM ACL failure in script: No permissions to access a key"), "{error}");
    let error = eval("return redis.pcall('INCR', 'a:3')", &[]);
    assert!(error.contains("User u has no permissions to run the 'incr' command"), "{error}");
    assert_eq!(eval("return #redis.call('KEYS', '*')", &[]), ":2|");
    assert_eq!(
        eval("return {redis.acl_check_cmd('GET', 'a:1'), redis.acl_check_cmd('GET', 'b:1')}", &[]),
        "*2|:1|$-1|"
    );
    let error = eval("for i = 1, 2e5 do end return redis.call('GET', 'b:1')", &[]);
    assert!(error.contains("No permissions to access a key"), "a script that takes long: {error}");
}

#[test]
fn a_subscriber_is_disconnected_when_its_channel_is_revoked() {
    let server = start();
    let mut admin = server.connect();
    assert_eq!(admin.call("ACL SETUSER u on >p ~* &a:* &b:* +@all"), "+OK|");
    let (mut one, mut two, mut three) =
        (log_in(&server, "u", "p"), log_in(&server, "u", "p"), log_in(&server, "u", "p"));
    assert_eq!(one.call("SUBSCRIBE a:1"), "*3|$9|subscribe|$3|a:1|:1|");
    assert_eq!(two.call("PSUBSCRIBE b:*"), "*3|$10|psubscribe|$3|b:*|:1|");
    assert_eq!(three.call("PSUBSCRIBE *"), "-NOPERM No permissions to access a channel|");
    assert_eq!(admin.call("ACL SETUSER u resetchannels &a:*"), "+OK|");
    two.is_closed();
    assert_eq!(admin.call("PUBLISH a:1 hi"), ":1|");
    assert_eq!(one.reply(), "*3|$7|message|$3|a:1|$2|hi|");
    // A blocked client is also disconnected when its user is deleted.
    three.send(&encode(&[b"BLPOP", b"list", b"0"]));
    until("the client is blocked", || admin.call("CLIENT LIST").contains(" flags=b "));
    assert_eq!(admin.call("ACL DELUSER u"), ":1|");
    one.is_closed();
    three.is_closed();
}

#[test]
fn invalid_rules_get_redis_errors_and_change_nothing() {
    let server = start_with(|settings| settings.acl_log_entries_max = 2);
    let mut client = server.connect();
    let refused = |rule: &str, why: &str| format!("-ERR Error in ACL SETUSER modifier '{rule}': {why}|");
    assert_eq!(client.call("ACL SETUSER a on >p ~a +get"), "+OK|");
    let before = client.call("ACL LIST");
    for (rules, error) in [
        ("off +nothing", refused("+nothing", "Unknown command or category name in ACL")),
        ("off nothing", refused("nothing", "Syntax error")),
        (
            "off <secret",
            refused("<(redacted)", "The password you are trying to remove from the user does not exist"),
        ),
        ("( +get", "-ERR Unmatched parenthesis in acl selector starting at '('.|".to_owned()),
    ] {
        assert_eq!(client.call(&format!("ACL SETUSER a {rules}")), error);
    }
    assert_eq!(client.call("ACL LIST"), before);
    client.script(&[
        ("ACL GETUSER absent", "$-1|"),
        ("ACL DELUSER default", "-ERR The 'default' user cannot be removed|"),
        ("ACL DRYRUN a get a", "+OK|"),
        ("ACL DRYRUN a get b", "$47|User a has no permissions to access the 'b' key|"),
        ("ACL DRYRUN a set a b", "$50|User a has no permissions to run the 'set' command|"),
        ("ACL DRYRUN a nothing", "-ERR Command 'nothing' not found|"),
        ("ACL DRYRUN absent get a", "-ERR User 'absent' not found|"),
        ("ACL CAT nothing", "-ERR Unknown category 'nothing'|"),
        ("ACL GENPASS 0", "-ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to 4096|"),
        ("ACL LOG RESET", "+OK|"),
        ("ACL LOG", "*0|"),
    ]);
    assert!(
        client.call("ACL SAVE").starts_with("-ERR This Redis instance is not configured to use an ACL file.")
    );
    let (one, two) = (client.call("ACL GENPASS"), client.call("ACL GENPASS"));
    assert!(one.starts_with("$64|") && one != two);
    assert_eq!(client.call("ACL GENPASS 5").len(), "$2|12|".len());
}

/// Regression: the route checked only `NAMESPACE SET`, because a numbered database always exists.
#[test]
fn recreating_a_numbered_database_over_http_needs_the_right_to_create() {
    let server = start();
    let mut admin = server.connect();
    assert_eq!(admin.call("ACL SETUSER u on >p ~* +namespace|set"), "+OK|");
    // `dTpw` is `u:p` in base64.
    let headers = "Authorization: Basic dTpw\r\nContent-Type: application/json\r\n";
    let put = |body: &str| ask(&server, "PUT /v1/ns/5", headers, body.as_bytes()).0;
    assert_eq!((put(r#"{"durability":"written"}"#), put(r#"{"shards":1}"#)), (200, 403));
    assert_eq!(admin.call("ACL SETUSER u +namespace|create"), "+OK|");
    assert_eq!(put(r#"{"shards":1}"#), 201);
}

#[test]
fn http_enforces_the_same_permissions() {
    let server = start();
    let mut admin = server.connect();
    admin.script(&[("MSET a:1 x b:1 y", "+OK|"), ("ACL SETUSER u on >p ~a:* +get +set +scan db=0", "+OK|")]);
    // The credentials are `u:p` and `u:q` in base64.
    let (right, wrong) = ("Authorization: Basic dTpw\r\n", "Authorization: Basic dTpx\r\n");
    let status = |line: &str, headers: &str, body: &str| ask(&server, line, headers, body.as_bytes()).0;
    assert_eq!(status("GET /v1/ns/0/keys/a:1", wrong, ""), 401);
    assert_eq!(status("GET /v1/ns/0/keys/a:1", right, ""), 200);
    assert_eq!(status("GET /v1/ns/0/keys/b:1", right, ""), 403);
    assert_eq!(status("PUT /v1/ns/0/keys/a:2", right, "v"), 200);
    assert_eq!(status("DELETE /v1/ns/0/keys/a:2", right, ""), 403);
    assert_eq!(status("GET /v1/ns/1/keys/a:1", right, ""), 403);
    assert_eq!(status("GET /v1/ns/nosuch/keys/a:1", right, ""), 403, "names can't be probed");
    let (_, _, keys) = ask(&server, "GET /v1/ns/0/keys", right, b"");
    let keys = String::from_utf8(keys).unwrap();
    assert!(keys.contains("a:1") && keys.contains("a:2") && !keys.contains("b:1"), "{keys}");
    let json = format!("{right}Content-Type: application/json\r\n");
    assert_eq!(status("POST /set", &json, r#"{"a:3":"x"}"#), 200);
    assert_eq!(status("POST /set", &json, r#"{"a:3":"y","b:3":"x"}"#), 403);
    // If one command is refused, none is executed.
    assert_eq!(status("POST /v1/ns/0/commands", &json, r#"[["SET","a:3","z"],["DEL","a:3"]]"#), 403);
    let batch = r#"{"operations":[{"op":"put","key":"a:3","value":"z"},{"op":"get","key":"b:1"}]}"#;
    assert_eq!(status("POST /v1/ns/0/batch", &json, batch), 403);
    assert_eq!(admin.call("GET a:3"), "$1|x|");
    let (_, _, text) = ask(&server, "GET /metrics", right, b"");
    assert_eq!(
        String::from_utf8(text).unwrap(),
        "NOPERM User u has no permissions to run the 'info' command\n"
    );
}

// Regression: rules could name only entries of the command table, so ACL files of Redis did not load.
#[test]
fn rules_may_name_redis_commands_that_do_not_exist_here() {
    let server = start();
    let mut client = server.connect();
    let rules = "+@all -replicaof -migrate -module|load +psync -cluster|meet -@json +ft.search -set";
    assert_eq!(client.call(&format!("ACL SETUSER u on >p ~* {rules}")), "+OK|");
    assert!(client.call("ACL LIST").contains(rules));
    for rule in ["-replicaoff", "-cluster|meat", "-@jsn", "-json.get\t+@all"] {
        assert!(client.call(&format!("ACL SETUSER u {rule}")).contains("Unknown command"), "{rule}");
    }
    client.script(&[("AUTH u p", "+OK|"), ("GET a", "$-1|")]);
    assert!(client.call("SET a 1").starts_with("-NOPERM"));
}

/// Regression test: the connection was closed before its reply was sent.
#[test]
fn a_subscriber_that_revokes_its_own_channel_gets_the_reply_and_is_then_closed() {
    let server = start();
    assert_eq!(server.connect().call("ACL SETUSER u on >p &news +@all"), "+OK|");
    let mut user = log_in(&server, "u", "p");
    user.call("HELLO 3");
    user.call("SUBSCRIBE news");
    user.script(&[("ACL SETUSER u &more", "+OK|"), ("ACL SETUSER u resetchannels", "+OK|")]);
    user.is_closed();
}

#[test]
fn refusals_are_counted_and_a_denial_at_exec_is_logged_for_the_transaction() {
    let server = start();
    let mut admin = server.connect();
    assert_eq!(admin.call("ACL SETUSER u on >p ~* +@all -get"), "+OK|");
    let mut user = log_in(&server, "u", "p");
    assert!(user.call("GET k").starts_with("-NOPERM") && admin.call("GET").starts_with("-ERR wrong"));
    let stats = admin.call("INFO commandstats");
    assert!(stats.contains("cmdstat_get:calls=0,usec=0,usec_per_call=0.00,rejected_calls=2,"), "{stats}");
    user.script(&[("MULTI", "+OK|"), ("INCR k", "+QUEUED|")]);
    assert_eq!(admin.call("ACL SETUSER u -incr"), "+OK|");
    user.call("EXEC");
    let entry = admin.call("ACL LOG 1");
    assert!(entry.contains("context|$5|multi|") && entry.contains(" cmd=exec "), "{entry}");
}

/// Regression test: the connection was closed before its reply was sent.
#[test]
fn a_subscriber_that_loses_its_channel_by_loading_the_users_gets_the_reply() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "user u on >p +@all\n").unwrap();
    let server = crate::client::start_with(|settings| settings.users_file = Some(file.path().to_owned()));
    assert_eq!(server.connect().call("ACL SETUSER u on >p &news +@all"), "+OK|");
    let mut user = log_in(&server, "u", "p");
    user.call("HELLO 3");
    user.call("SUBSCRIBE news");
    assert_eq!(user.call("ACL LOAD"), "+OK|");
    user.is_closed();
}
