//! TLS for clients.

use crate::certificates::{Authority, Secured, Signed};
use crate::process::{Client, Node, Reply, command, encode, http, run};
use kvorum_testkit::until;
use std::io::Write as _;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

/// An expiry year far in the future.
const LATER: i32 = 2500;

fn text(path: &Path) -> &str {
    path.to_str().expect("a path of plain letters")
}

/// Starts a node with the certificate and additional flags.
fn start(dir: &Path, signed: &Signed, flags: &[&str]) -> Node {
    let (certificate, key) = (text(&signed.certificate), text(&signed.key));
    let own = ["--durability", "buffered", "--tls-certificate", certificate, "--tls-key", key];
    Node::start(&dir.join("data"), &[&own[..], flags].concat())
}

fn ping(client: std::io::Result<Client<Secured>>) -> std::io::Result<Reply> {
    let mut client = client?;
    client.send(&encode(&["PING"]))?;
    client.read()
}

fn pong() -> Reply {
    Reply::Simple("PONG".into())
}

/// The output of a program, if it is installed.
fn output(program: &str, words: &[&str]) -> Option<String> {
    Command::new(program).arg("--version").output().ok()?;
    let output = run(Command::new(program).args(words));
    Some(format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr)))
}

#[test]
fn tls_uses_the_same_ports_and_plain_clients_get_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path());
    let node = start(dir.path(), &authority.sign("server", LATER), &["--resp-cluster", "127.0.0.1:0"]);
    let mut client = authority.connect(node.resp, None).unwrap();
    let long = "x".repeat(3 << 20);
    assert_eq!(client.call(&["SET", "k", &long]), Reply::ok());
    assert_eq!(client.call(&["GET", "k"]), Reply::bulk(&long));
    let line = node.lines.iter().find_map(|line| line.strip_prefix("resp-cluster ")).unwrap();
    let door: SocketAddr = line.split(' ').next().unwrap().parse().unwrap();
    assert_eq!(ping(authority.connect(door, None)).unwrap(), pong());

    let Reply::Error(told) = node.connect().call(&["PING"]) else { panic!("an error") };
    assert!(told.starts_with("ERR this port accepts only TLS connections: redis-cli --tls"), "{told}");
    let answer = http(node.http, "GET /healthz", &[], b"");
    assert!(answer.status == 400 && answer.text().contains("https://"), "{answer:?}");

    let (host, root) = (node.resp.ip().to_string(), authority.file());
    let (port, root) = (node.resp.port().to_string(), root.to_str().unwrap());
    let said = output("redis-cli", &["--tls", "--cacert", root, "-h", &host, "-p", &port, "STRLEN", "k"]);
    assert!(said.as_ref().is_none_or(|said| said.trim() == long.len().to_string()), "{said:?}");
    let url = format!("https://{}/get?key=k", node.http);
    let said = output("curl", &["-sS", "--cacert", root, &url]);
    assert!(said.as_ref().is_none_or(|said| said.len() > long.len()), "{said:?}");
}

#[test]
fn while_clients_migrate_both_kinds_are_served() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path());
    let node = start(dir.path(), &authority.sign("server", LATER), &["--tls", "optional"]);
    assert_eq!(node.connect().call(&["PING"]), pong());
    assert_eq!(node.http("GET /healthz", b"").status, 200);
    assert_eq!(ping(authority.connect(node.resp, None)).unwrap(), pong());
}

#[test]
fn only_clients_with_a_certificate_of_the_authority_are_served() {
    let dir = tempfile::tempdir().unwrap();
    let (authority, foreign) = (Authority::new(dir.path()), Authority::new(&dir.path().join("foreign")));
    let root = authority.file();
    let node =
        start(dir.path(), &authority.sign("server", LATER), &["--tls-authority", root.to_str().unwrap()]);
    let good = authority.sign("good", LATER);
    assert_eq!(ping(authority.connect(node.resp, Some(&good))).unwrap(), pong());
    let (expired, other) = (authority.sign("expired", 2001), foreign.sign("other", LATER));
    for shown in [None, Some(&expired), Some(&other)] {
        let refused = ping(authority.connect(node.resp, shown)).unwrap_err().to_string();
        assert!(refused.contains("received fatal alert"), "{refused}");
    }
    // Health checks must be served without a client certificate, because probes have none.
    let ask = |path: &str, shown: Option<&Signed>| {
        let mut client = authority.connect(node.http, shown).unwrap();
        client.send(format!("GET {path} HTTP/1.1\r\nHost: {}\r\n\r\n", node.http).as_bytes()).unwrap();
        client.line().unwrap()
    };
    assert_eq!(ask("/healthz", None), "HTTP/1.1 200 OK");
    assert_eq!(ask("/v1/ns", None), "HTTP/1.1 403 Forbidden");
    assert_eq!(ask("/v1/ns", Some(&good)), "HTTP/1.1 200 OK");
}

#[test]
fn a_handshake_counts_as_a_connection_and_delays_no_others() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path());
    let node = start(dir.path(), &authority.sign("server", LATER), &["--max-clients", "2"]);
    let mut stalled = TcpStream::connect(node.resp).unwrap();
    stalled.write_all(&[0x16, 3, 1]).unwrap();
    let mut client = authority.connect(node.resp, None).unwrap();
    assert_eq!(client.call(&["PING"]), pong());
    let near: Vec<_> = (0..16).map(|_| TcpStream::connect(node.resp).unwrap()).collect();
    assert!(
        ping(authority.connect(node.resp, None)).is_err(),
        "all places are taken, also those for operators"
    );
    drop(near);
    drop(stalled);
    until("the node accepts the handshake", || ping(authority.connect(node.resp, None)).is_ok());
    assert_eq!(client.call(&["PING"]), pong());
}

/// Clients connect and write all the time while the certificate is replaced.
#[test]
fn certificates_are_replaced_under_load() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path());
    let node = start(dir.path(), &authority.sign("server", LATER), &[]);
    let (mut first, ended) = (authority.connect(node.resp, None).unwrap(), AtomicBool::new(false));
    assert_eq!(first.call(&["SET", "k", "0"]), Reply::ok());
    let metric = |name: &str| {
        let mut client = authority.connect(node.http, None).unwrap();
        let head = format!("GET /metrics HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n", node.http);
        client.send(head.as_bytes()).unwrap();
        let (start, text) = (format!("kvorum_{name} "), client.rest());
        let value = text.lines().find_map(|line| line.strip_prefix(&start)).expect("the metric");
        value.parse::<i64>().unwrap()
    };
    let expires_late = || metric("tls_certificate_seconds_left") > 700 * 365 * 86_400;
    std::thread::scope(|scope| {
        let loads = scope.spawn(|| {
            let mut rounds = 0;
            while !ended.load(Ordering::Relaxed) {
                let mut client = authority.connect(node.resp, None).unwrap();
                assert!(matches!(client.call(&["INCR", "k"]), Reply::Integer(_)));
                assert!(matches!(first.call(&["INCR", "k"]), Reply::Integer(_)), "it goes on");
                rounds += 1;
            }
            rounds
        });
        for year in [3000, LATER].repeat(8) {
            authority.sign("server", year);
            node.signal("HUP");
            until("the certificate is loaded", || expires_late() == (year == 3000));
        }
        std::fs::write(dir.path().join("server.pem"), "nothing").unwrap();
        node.signal("HUP");
        until("the certificate is refused", || metric("tls_certificate_refused") == 1);
        assert_eq!(ping(authority.connect(node.resp, None)).unwrap(), pong(), "those before are in use");
        // Changed certificate files are also reloaded without `SIGHUP`.
        authority.sign("server", 3000);
        until("the certificate is loaded", expires_late);
        assert_eq!(metric("tls_certificate_refused"), 0);
        ended.store(true, Ordering::Relaxed);
        assert!(loads.join().unwrap() > 0);
    });
}

#[test]
fn invalid_tls_files_and_flags_are_reported_at_startup() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path());
    let (one, other) = (authority.sign("one", LATER), authority.sign("other", LATER));
    let (one_file, other_key) = (one.certificate.to_str().unwrap(), other.key.to_str().unwrap());
    let data = dir.path().join("data");
    for (flags, told) in [
        (&["--tls-certificate", one_file][..], "needs both --tls-certificate and --tls-key"),
        (&["--tls", "required"], "--tls needs --tls-certificate and --tls-key"),
        (&["--tls-certificate", one_file, "--tls-key", other_key], "one.pem and its key: "),
        (&["--tls-certificate", other_key, "--tls-key", other_key], "should hold a certificate in PEM"),
    ] {
        let output = run(&mut command(&data, flags));
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains(told) && error.lines().count() == 1, "{error}");
        assert!(!data.exists());
    }
}

#[test]
fn subcommands_speak_tls_and_log_in() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path());
    let (root, shown) = (authority.file(), authority.sign("operator", LATER));
    let root = root.to_str().unwrap();
    let flags = ["--tls-authority", root, "--requirepass", "secret"];
    let node = start(dir.path(), &authority.sign("server", LATER), &flags);
    let (http, resp) = (format!("https://{}", node.http), format!("rediss://{}", node.resp));
    let target = dir.path().join("backup");
    let ask = |words: &[&str], more: &[&str]| {
        let mut program = Command::new(env!("CARGO_BIN_EXE_kvorum"));
        let output = run(program.args(words).args(["--http", &http]).args(more));
        let said = [output.stdout, output.stderr].map(|said| String::from_utf8_lossy(&said).into_owned());
        (output.status.success(), said.concat())
    };
    let (certificate, key) = (shown.certificate.to_str().unwrap(), shown.key.to_str().unwrap());
    let known = ["--tls-authority", root, "--tls-certificate", certificate, "--tls-key", key];
    let known = [&known[..], &["--user", "default", "--requirepass", "secret"]].concat();
    for (words, told) in [
        (&["cluster", "status"][..], "a standalone node"),
        (&["namespace", "list"], "strong"),
        (&["backup", target.to_str().unwrap()], "backup of 127.0.0.1:"),
        (&["bench", "http", "--requests", "60", "--get", "0"], "write       60"),
        (&["bench", "--resp", &resp, "--requests", "60", "--get", "0", "--pipeline", "8"], "write       60"),
    ] {
        let (is_done, said) = ask(words, &known);
        assert!(is_done && said.contains(told), "{words:?}: {said}");
    }
    for (more, told) in [
        (&known[..6], "401"),
        (&["--tls-authority", certificate], "invalid peer certificate"),
        (&["--tls-authority", root], "a client certificate is required"),
    ] {
        let (is_done, said) = ask(&["cluster", "status"], more);
        assert!(!is_done && said.contains(told), "{more:?}: {said}");
    }
}

/// Sends an HTTP request with this client certificate, and returns the status line.
fn ask(authority: &Authority, node: &Node, shown: Option<&Signed>, line: &str, header: &str) -> String {
    let mut client = authority.connect(node.http, shown).expect("a connection");
    let head = format!("{line} HTTP/1.1\r\nHost: {}\r\n{header}\r\n", node.http);
    client.send(head.as_bytes()).expect("an open connection");
    client.line().expect("an answer")
}

#[test]
fn a_certificate_logs_in_the_user_that_it_names() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path());
    let (root, server) = (authority.file(), authority.sign("server", LATER));
    let [ann, bob] = ["ann", "bob"].map(|name| authority.sign(name, LATER));
    for (field, user) in [("cn", "ann"), ("uri", "spiffe://users/ann"), ("dns", "ann.users")] {
        let folder = dir.path().join(field);
        std::fs::create_dir(&folder).unwrap();
        let audit = folder.join("audit");
        let flags = ["--tls-authority", text(&root), "--tls-clients", "optional", "--tls-user", field];
        let node = start(&folder, &server, &[&flags[..], &["--audit", text(&audit)]].concat());
        let mut admin = authority.connect(node.resp, None).unwrap();
        assert_eq!(admin.call(&["ACL", "SETUSER", user, "on", "~a*", "+get", "+acl|whoami"]), Reply::ok());

        let mut client = authority.connect(node.resp, Some(&ann)).unwrap();
        for _ in 0..2 {
            assert_eq!(client.call(&["ACL", "WHOAMI"]), Reply::bulk(user));
            assert!(matches!(client.call(&["GET", "b"]), Reply::Error(text) if text.starts_with("NOPERM")));
            client.call(&["RESET"]);
        }
        let get = |shown, key: &str, header: &str| {
            ask(&authority, &node, shown, &format!("GET /v1/ns/0/keys/{key}"), header)
        };
        assert_eq!(get(Some(&ann), "a", ""), "HTTP/1.1 404 Not Found");
        assert_eq!(get(Some(&ann), "b", ""), "HTTP/1.1 403 Forbidden");

        // The user `default` needs no password, but this certificate names a user that does not exist.
        let mut unknown = authority.connect(node.resp, Some(&bob)).unwrap();
        let refused = Reply::Error("NOAUTH Authentication required.".into());
        assert_eq!(unknown.call(&["GET", "a"]), refused);
        unknown.call(&["RESET"]);
        assert_eq!(unknown.call(&["GET", "a"]), refused);
        assert_eq!(get(Some(&bob), "a", ""), "HTTP/1.1 401 Unauthorized");
        assert_eq!(get(Some(&bob), "a", "Authorization: Bearer x\r\n"), "HTTP/1.1 404 Not Found");
        assert_eq!(unknown.call(&["AUTH", "default", "x"]), Reply::ok());
        assert_eq!(get(None, "b", ""), "HTTP/1.1 404 Not Found", "no certificate is as before");

        assert_eq!(admin.call(&["ACL", "SETUSER", user, "off"]), Reply::ok());
        let mut late = authority.connect(node.resp, Some(&ann)).unwrap();
        assert_eq!(late.call(&["GET", "a"]), refused, "a user who is off can't log in");
        assert_eq!(get(Some(&ann), "a", ""), "HTTP/1.1 401 Unauthorized");
        assert_eq!(admin.call(&["ACL", "SETUSER", user, "on"]), Reply::ok());
        assert_eq!(late.call(&["GET", "a"]), Reply::Nil, "the change counts for open connections");
        node.signal("TERM");
        node.wait();
        let lines = std::fs::read_to_string(&audit).unwrap();
        let logins = |protocol: &str| {
            let is_login =
                |line: &&str| line.contains("\"login\"") && line.contains(protocol) && line.contains(user);
            lines.lines().filter(is_login).count()
        };
        assert!(logins("\"http\"") == 2 && logins("\"resp\"") >= 1, "{lines}");
        let last = lines.lines().rfind(|line| line.contains("\"login")).unwrap();
        assert!(last.contains("\"login\"") && last.contains(user), "the late login is not logged: {lines}");
    }
}

#[test]
fn other_certificate_files_are_used_without_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (authority, other) = (Authority::new(dir.path()), Authority::new(&dir.path().join("other")));
    let (old, new) = (authority.sign("server", LATER), other.sign("new", LATER));
    let settings = dir.path().join("kvorum.toml");
    std::fs::write(&settings, format!("tls_certificate = \"{}\"\n", text(&old.certificate))).unwrap();
    let flags = ["--tls-key", text(&old.key), "--config", text(&settings), "--durability", "buffered"];
    let node = Node::start(&dir.path().join("data"), &flags);
    let mut client = authority.connect(node.resp, None).unwrap();
    let now = |client: &mut Client<Secured>| client.call(&["CONFIG", "GET", "tls-*-file"]);
    let is = |signed: &Signed| {
        let pairs = ["tls-cert-file", text(&signed.certificate), "tls-key-file", text(&signed.key)];
        Reply::Array(pairs.map(Reply::bulk).to_vec())
    };
    assert_eq!(now(&mut client), is(&old));
    // A certificate or key that does not match its counterpart is refused, and the rest of the command has no
    // effect.
    for wrong in [&["tls-cert-file", text(&new.certificate)][..], &["tls-key-file", "/nowhere"]] {
        let words = [&["CONFIG", "SET", "timeout", "5"], wrong].concat();
        let Reply::Error(told) = client.call(&words) else { panic!("{wrong:?} is taken") };
        assert!(told.contains(wrong[0]), "{told}");
        assert_eq!((now(&mut client), ping(authority.connect(node.resp, None)).unwrap()), (is(&old), pong()));
    }
    let timeout = Reply::Array(["timeout", "0"].map(Reply::bulk).to_vec());
    assert_eq!(client.call(&["CONFIG", "GET", "timeout"]), timeout);
    let words = ["CONFIG", "SET", "tls-cert-file", text(&new.certificate), "tls-key-file", text(&new.key)];
    assert_eq!(client.call(&words), Reply::ok());
    assert_eq!((now(&mut client), ping(other.connect(node.resp, None)).unwrap()), (is(&new), pong()));
    assert!(ping(authority.connect(node.resp, None)).is_err());
    assert_eq!(client.call(&["CONFIG", "REWRITE"]), Reply::ok());
    let rewritten = std::fs::read_to_string(&settings).unwrap();
    assert!(rewritten.contains(text(&new.certificate)) && rewritten.contains(text(&new.key)), "{rewritten}");
}

/// Regression test: `SIGHUP` forgot that it had refused the files that the settings name. It reported the previous files
/// as renewed, and did not try the new ones again.
#[test]
fn refused_certificate_files_are_reported_and_tried_again() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path());
    let other = Authority::new(&dir.path().join("other"));
    let settings = dir.path().join("kvorum.toml");
    let configure = |signed: &Signed| {
        let certificate = text(&signed.certificate);
        let key = text(&signed.key);
        std::fs::write(&settings, format!("tls_certificate = \"{certificate}\"\ntls_key = \"{key}\"\n"))
            .unwrap();
    };

    configure(&authority.sign("server", LATER));
    let flags = ["--config", text(&settings), "--tls", "optional", "--durability", "buffered"];
    let node = Node::start(&dir.path().join("data"), &flags);
    let has_metric = |line: &str| node.http("GET /metrics", b"").text().lines().any(|found| found == line);

    let new = other.sign("new", LATER);
    std::fs::write(&new.certificate, "nothing").unwrap();
    configure(&new);
    node.signal("HUP");
    until("the files are refused", || has_metric("kvorum_tls_certificate_refused 1"));
    assert_eq!(ping(authority.connect(node.resp, None)).unwrap(), pong());

    other.sign("new", LATER);
    node.signal("HUP");
    until("the files are accepted", || has_metric("kvorum_tls_certificate_refused 0"));
    assert_eq!(ping(other.connect(node.resp, None)).unwrap(), pong());
}
