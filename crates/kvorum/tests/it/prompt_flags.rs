//! The flags and URLs that `kvorum cli` shares with redis-cli.
#![expect(clippy::unwrap_used, reason = "a test ends at the first failure")]

use crate::certificates::Authority;
use crate::process::{Client, Node, Reply, program};
use std::fs::{self, File};
use std::net::TcpListener;
use std::path::Path;

/// Runs `kvorum cli` in `dir`, with `node` as its default server. Returns its output, as an error if it
/// failed.
fn cli(node: &Node, dir: &Path, arguments: &str, input: &[u8]) -> Result<String, String> {
    fs::write(dir.join("input"), input).unwrap();
    let mut command = program();
    command.env("KVORUM_RESP", node.resp.to_string()).env_remove("REDISCLI_AUTH").current_dir(dir);
    command.arg("cli").args(arguments.split_whitespace()).stdin(File::open(dir.join("input")).unwrap());
    let output = command.output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    if output.status.success() { Ok(text) } else { Err(text) }
}

/// Regression test: the password for the server of the environment was sent to the one that the flags named.
#[test]
fn another_server_does_not_get_the_login_of_the_configured_one() {
    let folder = tempfile::tempdir().unwrap();
    let socket = folder.path().join("socket").display().to_string();
    let node =
        Node::start(&folder.path().join("data"), &["--requirepass", "secret", "--unix-socket", &socket]);
    let url = format!("redis://{}", node.resp);
    let port = node.resp.port().to_string();

    let reply = |server: &str, flags: &[&str]| {
        let mut command = program();
        command.env("KVORUM_SERVER", format!("redis://:secret@{server}")).env_remove("REDISCLI_AUTH");
        let output = command.arg("cli").args(flags).args(["ECHO", "accepted"]).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };

    for flags in [&["-u", &url][..], &["-p", &port], &["-h", "127.0.0.1", "-p", &port], &["-s", &socket]] {
        let text = reply("127.0.0.1:1", flags);
        assert!(text.contains("NOAUTH"), "{flags:?}: {text}");
    }
    assert_eq!(reply(&node.resp.to_string(), &["-p", &port]).trim(), "accepted");
}

/// Regression test: a URL was taken for a user name, so the command went to the default server.
#[test]
fn a_url_selects_the_server_the_user_and_the_namespace() {
    let folder = tempfile::tempdir().unwrap();
    let [default, other] = ["a", "b"].map(|name| Node::start(&folder.path().join(name), &[]));
    let cli = |arguments: String| cli(&default, folder.path(), &arguments, b"");
    let (mut client, address) = (other.connect(), other.resp);
    assert_eq!(client.call(&["ACL", "SETUSER", "app", "on", ">p@ss", "~*", "+@all"]), Reply::ok());
    cli(format!("-u redis://app:p%40ss@{address}/3 SET k 1")).unwrap();
    assert_eq!(client.call(&["SELECT", "3"]), Reply::ok());
    assert_eq!(client.call(&["GET", "k"]), Reply::bulk("1"));
    assert_eq!(cli(format!("-p {} -u app --pass p@ss ACL WHOAMI", address.port())).unwrap(), "app\n");
    assert!(cli(format!("-u {address} SET k 1")).unwrap_err().contains("must start with redis://"));
    assert_eq!(default.connect().call(&["DBSIZE"]), Reply::Integer(0));
}

#[test]
fn tls_verifies_the_server_and_presents_a_certificate() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    Authority::new(dir).sign("n", 2500);
    Authority::new(&dir.join("other"));
    let flags = ["--tls-certificate=n.pem", "--tls-key=n.key", "--tls-authority=authority.pem"];
    let node = Node::spawn(crate::process::command(&dir.join("data"), &flags).current_dir(dir));
    let cli = |flags: &str| cli(&node, dir, &format!("--cert n.pem --key n.key {flags}"), b"PING\nPING\n");
    let url = format!("-u rediss://{} --cacert authority.pem", node.resp);
    for flags in ["--tls --cacert authority.pem --sni n.users", "--insecure", &url] {
        assert_eq!(cli(flags).unwrap(), "PONG\nPONG\n");
    }
    assert!(cli("--cacert other/authority.pem").unwrap_err().contains("invalid peer certificate"));
    assert!(cli("--cacert authority.pem --sni wrong").unwrap_err().contains("subjectAltName"));

    // Regression: `-h` and `-p` switched off the TLS of the settings, so the configured password was sent in plaintext.
    let settings = "tls_certificate = 'n.pem'\ntls_key = 'n.key'\ntls_authority = 'authority.pem'\n";
    fs::write(dir.join("kvorum.toml"), settings).unwrap();
    for flag in [format!("-p{}", node.resp.port()), format!("-h{}", node.resp.ip())] {
        let mut command = program();
        command.env("KVORUM_CONFIG", "kvorum.toml").env("KVORUM_RESP", node.resp.to_string());
        let output = command.current_dir(dir).args(["cli", &flag, "PING"]).output().unwrap();
        assert_eq!(output.stdout, b"PONG\n", "{output:?}");
    }
}

/// Regression test: flags were sent as commands, and a byte-order mark became part of the first command.
#[test]
fn flags_have_their_meaning_or_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(&folder.path().join("data"), &[]);
    let cli = |arguments: &str, input: &[u8]| cli(&node, folder.path(), arguments, input);
    fs::write(folder.path().join("s.lua"), "\u{feff}return {#KEYS, KEYS[2], ARGV[1]}\r\n").unwrap();
    let utf16: Vec<u8> = "\u{feff}ECHO é\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (arguments, input, output) in [
        ("-x SET a", "\u{feff}x\n".as_bytes(), "OK\n"),
        ("--csv MGET a none", b"", "\"\\xef\\xbb\\xbfx\\n\",NULL\n"),
        ("-e --no-auth-warning -r 2 -i 0.001 INCRBY n -1", b"", "-1\n-2\n"),
        ("MSET k1 --scan k2 -x", b"", "OK\n"),
        ("--eval s.lua a b , -c", b"", "2\nb\n-c\n"),
        ("", "\u{feff}GET k1\r\n\u{feff}GET k2".as_bytes(), "--scan\n-x\n"),
        ("-", &utf16, "é\n"),
    ] {
        assert_eq!(cli(arguments, input).as_deref(), Ok(output), "{arguments}");
    }
    assert!(matches!(cli("--scan --pattern k* --count 1", b"").as_deref(), Ok("k1\nk2\n" | "k2\nk1\n")));
    for arguments in ["--bigkeys", "-z GET a", "--pattern k*", "--pattern k* DEL a", "--scan GET a", "-x"] {
        assert!(cli(arguments, b"").unwrap_err().contains("Usage: "), "{arguments}");
    }
}

#[test]
fn pipe_mode_counts_replies_and_stops_at_malformed_input() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(&folder.path().join("data"), &[]);
    let pipe = |input: &str| cli(&node, folder.path(), "--pipe", input.as_bytes());
    let many = format!("*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n\nSET a {}\n", "x".repeat(3000)).repeat(100);
    assert_eq!(pipe(&many).unwrap(), "errors: 0, replies: 200\n");
    assert!(pipe("INCR a\nINCR n").unwrap_err().starts_with("errors: 1, replies: 2\ncommand 1: "));
    for malformed in ["*2\r\n$3\r\nDEL\r\n$1\r\nnn\r\n", "SET a \"x\n", "CLIENT REPLY OFF\n"] {
        let error = pipe(&format!("INCR n\n{malformed}DEL n\n")).unwrap_err();
        assert!(error.contains("command 2 and those after it were not sent"), "{error}");
    }

    // Regression: a `MULTI` after one that had succeeded was not checked, even if it was nested.
    let error = pipe("MULTI\nMULTI\nINCR n\nEXEC\n").unwrap_err();
    assert!(error.contains("wrong context"), "{error}");
    assert_eq!(node.connect().call(&["GET", "n"]), Reply::bulk("104"));
}

#[test]
fn redirects_are_followed_on_request() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(&folder.path().join("data"), &[]);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (port, moved) = (listener.local_addr().unwrap().port(), format!("-MOVED 1 {}\r\n", node.resp));
    std::thread::spawn(move || {
        for stream in listener.incoming().take(2) {
            let mut peer = Client::over(stream.unwrap());
            peer.read().unwrap();
            peer.send(moved.as_bytes()).unwrap();
        }
    });
    let cli = |flag: &str| cli(&node, folder.path(), &format!("{flag} -p {port} INCR n"), b"");
    assert!(cli("").unwrap_err().starts_with("MOVED"));
    assert_eq!(cli("-c").unwrap(), "1\n");
}

/// Regression test: the transaction counted as closed by then, so `EXEC` alone was sent to the other server.
#[test]
fn the_redirect_of_a_transaction_is_not_followed() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(&folder.path().join("data"), &[]);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let moved = format!("-MOVED 1 {}\r\n", node.resp);
    std::thread::spawn(move || {
        let mut peer = Client::over(listener.accept().unwrap().0);
        for reply in ["+OK\r\n", "+QUEUED\r\n", &moved] {
            peer.read().unwrap();
            peer.send(reply.as_bytes()).unwrap();
        }
    });

    let result = cli(&node, folder.path(), &format!("-c -p {port}"), b"MULTI\nINCR n\nEXEC\n");
    let (Ok(text) | Err(text)) = result;
    assert!(text.contains("MOVED"), "{text}");
}

/// Regression test: the closed connection counted as a failure.
#[test]
fn a_shutdown_succeeds() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(&folder.path().join("data"), &[]);
    cli(&node, folder.path(), "SHUTDOWN", b"").unwrap();
    assert_eq!(node.wait().0, Some(0));
}
