//! `kvorum cli`: at a terminal, with a pipe, and when connections break.
#![expect(clippy::unwrap_used, reason = "a test ends at the first failure")]

use crate::process::{Client, Node, Reply};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Output, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

/// A timeout that only a hung test reaches.
const WITHIN: Duration = Duration::from_secs(30);

fn cli(address: SocketAddr, home: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kvorum"));
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("KVORUM_") {
            command.env_remove(name);
        }
    }
    let port = address.port().to_string();
    command.args(["cli", "-h", "127.0.0.1", "-p", &port]).env_remove("REDISCLI_AUTH").current_dir(home);
    command
}

/// Pipes these lines into the program. Returns its output and exit status.
pub(crate) fn piped(address: SocketAddr, home: &Path, flags: &[&str], lines: &str) -> (String, Option<i32>) {
    let mut child = cli(address, home)
        .args(flags)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(lines.as_bytes()).unwrap();
    let Output { status, stdout, stderr } = child.wait_with_output().unwrap();
    (String::from_utf8(stdout).unwrap() + &String::from_utf8(stderr).unwrap(), status.code())
}

/// The program running in a terminal created by `script`. Killed when dropped.
pub(crate) struct Terminal {
    child: Child,
    keys: ChildStdin,
    shown: Receiver<Vec<u8>>,
    seen: String,
}

impl Terminal {
    pub(crate) fn open(address: SocketAddr, home: &Path) -> Terminal {
        let program = cli(address, home);
        let words = std::iter::once(program.get_program()).chain(program.get_args());
        let line = words.map(|word| format!("'{}'", word.to_str().unwrap())).collect::<Vec<_>>().join(" ");
        let mut child = Command::new("script")
            .args(["--quiet", "--flush", "--return", "--command", &format!("exec {line}"), "/dev/null"])
            .env_remove("REDISCLI_AUTH")
            .env("XDG_STATE_HOME", home)
            .env("TERM", "xterm")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let (keys, mut screen) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
        let (sender, shown) = channel();
        std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(read) = screen.read(&mut buffer) {
                if read == 0 || sender.send(buffer[..read].to_vec()).is_err() {
                    return;
                }
            }
        });
        Terminal { child, keys, shown, seen: String::new() }
    }

    pub(crate) fn press(&mut self, keys: &str) {
        self.keys.write_all(keys.as_bytes()).unwrap();
    }

    /// Waits until the terminal shows `text`, and returns the output from the end of the last wait up to and
    /// including it.
    pub(crate) fn wait_for(&mut self, text: &str) -> String {
        loop {
            if let Some(at) = self.seen.find(text) {
                let rest = self.seen.split_off(at + text.len());
                return std::mem::replace(&mut self.seen, rest);
            }
            let more = self.shown.recv_timeout(WITHIN);
            let more = more.unwrap_or_else(|_| panic!("{text:?} did not come: {:?}", self.seen));
            self.seen += &String::from_utf8_lossy(&more);
        }
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux's `script`")]
fn a_session_at_a_terminal() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path(), &[]);
    let mut client = node.connect();
    assert_eq!(client.call(&["SET", "user:1", "\u{1b}[31mred"]), Reply::ok());
    let mut terminal = Terminal::open(node.resp, folder.path());
    let address = node.resp;
    terminal.wait_for(&format!("{address}> "));
    terminal.press("get user:1\r");
    let shown = terminal.wait_for("\"\\x1b[31mred\"");
    assert!(!shown.contains("\u{1b}[31m"), "a value drives the terminal: {shown:?}");
    terminal.wait_for("> ");
    terminal.press("NAMESPACE CREATE shop\r");
    terminal.wait_for("OK");
    terminal.press("SELECT shop\r");
    terminal.wait_for("[shop]> ");
    terminal.press("MULTI\r");
    terminal.wait_for("[shop] tx 0> ");
    terminal.press("SET a 1\r");
    terminal.wait_for("[shop] tx 1> ");
    terminal.press("EXEC\r");
    terminal.wait_for("1) OK");
    terminal.press("FLUSHDB\r");
    terminal.wait_for("Type shop to continue: ");
    terminal.press("no\r");
    terminal.wait_for("Not sent.");
    terminal.press("DBSIZE\r");
    terminal.wait_for("(integer) 1");
    terminal.press("NAMESPACE ?\r");
    terminal.wait_for("NAMESPACE CREATE");
    terminal.press("exit\r");
    assert!(terminal.child.wait().unwrap().success());
}

/// Regression test: pasted lines were sent as one command, so `DEL tmp GET keep` deleted `keep`.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux's `script`")]
fn each_pasted_line_is_a_command_of_its_own() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path(), &[]);
    let mut client = node.connect();
    assert_eq!(client.call(&["MSET", "tmp", "1", "keep", "still here"]), Reply::ok());
    let mut terminal = Terminal::open(node.resp, folder.path());
    terminal.wait_for("> ");
    terminal.press("\u{1b}[200~DEL tmp\nGET keep\nAUTH hunter2\nDEL keep\u{1b}[201~\r");
    terminal.wait_for("(integer) 1");
    terminal.wait_for("\"still here\"");
    terminal.wait_for("The remaining lines (1) were not executed.");
    terminal.wait_for("> ");
    // A terminal that does not mark a paste sends its lines as if they were typed.
    terminal.press("SET tmp 1\rDEL tmp\rSTRLEN keep\r");
    terminal.wait_for("(integer) 10");
    let history = std::fs::read_to_string(folder.path().join("kvorum/cli_history")).unwrap();
    assert!(history.contains("GET keep") && !history.contains("hunter2"), "{history}");
    let piped = piped(node.resp, folder.path(), &[], "DEL tmp\rGET keep\r");
    assert_eq!(piped, ("0\nstill here\n".to_owned(), Some(0)));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux's `script`")]
fn lines_are_completed_explained_and_kept_without_passwords() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path(), &[]);
    let mut client = node.connect();
    assert_eq!(client.call(&["SET", "user:1", "first"]), Reply::ok());
    assert_eq!(client.call(&["SET", "user:22", "second"]), Reply::ok());
    assert_eq!(client.call(&["NAMESPACE", "CREATE", "orders"]), Reply::ok());
    let mut terminal = Terminal::open(node.resp, folder.path());
    terminal.wait_for("> ");
    terminal.press("SET a");
    terminal.wait_for("\u{1b}[90m value ");
    terminal.press("\u{15}get user:2\t");
    terminal.wait_for("get user:22");
    terminal.press("\r");
    terminal.wait_for("\"second\"");
    terminal.press("select ord\t\r");
    terminal.wait_for("[orders]> ");
    terminal.press(" SET hidden 1\r");
    terminal.wait_for("OK");
    terminal.press("AUTH swordfish\r");
    terminal.wait_for("(error)");
    terminal.press("dbs\t\r");
    terminal.wait_for("(integer) 1");
    terminal.press("exit\r");
    assert!(terminal.child.wait().unwrap().success());
    let file = folder.path().join("kvorum/cli_history");
    let kept = std::fs::read_to_string(&file).unwrap();
    assert!(kept.contains("get user:22\n") && kept.contains("select orders\n"), "{kept}");
    assert!(!kept.contains("hidden") && !kept.contains("swordfish"), "{kept}");
    assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    let mut terminal = Terminal::open(node.resp, folder.path());
    terminal.wait_for("> ");
    terminal.press("\u{12}user:2");
    terminal.wait_for("get user:22");
    terminal.press("\r");
    terminal.wait_for("\"second\"");
}

#[test]
fn lines_of_a_pipe_are_answered_as_redis_cli_does() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path(), &[]);
    let lines = "SET a \"x\\x01\\xc3\\xa9\"\nGET a\nget none\nLPUSH l 1 2\nLRANGE l 0 -1\n\nNOSUCH x\n\"open\n2 INCR n\n\
        EVAL \"return {1,{2,{3,'x'}},{},false}\" 0\nHELLO 3\nHSET h f v\nHGETALL h\nSMEMBERS none\nquit\nSET a 2\n";
    let (typed, status) = piped(node.resp, folder.path(), &["--no-raw"], lines);
    let (before, after) = typed.split_once("1# \"server\"").unwrap();
    // The expected text is what redis-cli 7.0 prints for the same input.
    let wanted = "OK\n\"x\\x01\\xc3\\xa9\"\n(nil)\n(integer) 2\n1) \"2\"\n2) \"1\"\n(error) ERR unknown command 'NOSUCH', with args beginning with: 'x' \n\
        Invalid argument(s)\n(integer) 1\n(integer) 2\n1) (integer) 1\n2) 1) (integer) 2\n   2) 1) (integer) 3\n      2) \"x\"\n3) (empty array)\n4) (nil)\n";
    assert_eq!((before, status), (wanted, Some(1)), "an error was among them");
    assert!(after.ends_with("(integer) 1\n1# \"f\" => \"v\"\n(empty set)\n"), "{after}");
    let (raw, status) = piped(node.resp, folder.path(), &[], "GET a\nGET none\nLRANGE l 0 -1\n");
    assert_eq!((raw.as_str(), status), ("x\u{1}\u{e9}\n\n2\n1\n", Some(0)));
    let (json, status) = piped(node.resp, folder.path(), &["--json", "HGETALL", "h"], "");
    assert_eq!((json.as_str(), status), ("[\"f\",\"v\"]\n", Some(0)));
    let (refused, status) = piped(node.resp, folder.path(), &["INCR", "a"], "");
    assert_eq!((refused.as_str(), status), ("ERR value is not an integer or out of range\n\n", Some(1)));
    let (refused, status) = piped(node.resp, folder.path(), &["-n", "none", "GET", "a"], "");
    assert!(refused.starts_with("SELECT was refused: ") && status == Some(1), "{refused}");
}

/// Starts a server that replies to `answers` commands on each connection, then closes it without replying to
/// the next.
fn breaking_server(answers: usize) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = BufReader::new(stream.unwrap());
            let mut left = answers;
            loop {
                let mut line = String::new();
                if stream.read_line(&mut line).unwrap_or(0) == 0 {
                    break;
                }
                let words: usize = line.trim_end()[1..].parse().unwrap();
                let mut command = Vec::new();
                for _ in 0..words * 2 {
                    line.clear();
                    stream.read_line(&mut line).unwrap();
                    command.push(line.trim_end().to_owned());
                }
                let flags = if command.last().unwrap() == "GET" { "readonly" } else { "write" };
                let reply = match command[1].as_str() {
                    "COMMAND" => format!("*1\r\n*3\r\n+x\r\n:2\r\n*1\r\n+{flags}\r\n"),
                    _ if left > 0 => {
                        left -= 1;
                        "+OK\r\n".to_owned()
                    }
                    _ => break,
                };
                stream.get_mut().write_all(reply.as_bytes()).unwrap();
            }
        }
    });
    address
}

#[test]
fn a_write_on_a_lost_connection_has_an_unknown_outcome() {
    let folder = tempfile::tempdir().unwrap();
    let address = breaking_server(0);
    let (said, status) = piped(address, folder.path(), &["SET", "a", "1"], "");
    assert!(
        said.starts_with("the connection was lost: SET may have been executed.") && status == Some(1),
        "{said}"
    );
    let (said, _) = piped(breaking_server(1), folder.path(), &[], "CLIENT REQUESTID mine\nSET a 1\n");
    assert!(said.contains("CLIENT REQUESTID mine, then the same command again"), "{said}");
    // A read is retried on a second connection, after `COMMAND INFO` has shown that it is read-only.
    let (said, status) = piped(breaking_server(1), folder.path(), &[], "SET a 1\nGET a\n");
    assert_eq!((said.as_str(), status), ("OK\nOK\n", Some(0)));
    let closed = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let (said, status) = piped(closed, folder.path(), &["PING"], "");
    assert!(said.starts_with(&format!("could not connect to {closed}: ")) && status == Some(1), "{said}");
}

/// Regression test: Ctrl-C ended the program.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux's `script`")]
fn ctrl_c_ends_a_subscription_and_returns_to_the_prompt() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path(), &[]);
    let mut terminal = Terminal::open(node.resp, folder.path());
    terminal.wait_for("> ");
    for _ in 0..2 {
        terminal.press("SUBSCRIBE news\r");
        terminal.wait_for("(integer) 1");
        terminal.press("\u{3}");
        terminal.wait_for("interrupted");
        terminal.wait_for("> ");
    }
    terminal.press("GET a\r");
    terminal.wait_for("(nil)");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux's `script`")]
fn a_connection_that_the_server_has_closed_loses_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path(), &[]);
    let mut terminal = Terminal::open(node.resp, folder.path());
    terminal.wait_for("> ");
    terminal.press("PING\r");
    terminal.wait_for("PONG");
    terminal.wait_for("> ");
    let mut client: Client = node.connect();
    assert!(matches!(client.call(&["CLIENT", "KILL", "TYPE", "normal"]), Reply::Integer(1..)));
    // Wait until the killed connection has left `CLIENT LIST`, which shows that it is closed.
    while matches!(client.call(&["CLIENT", "LIST"]), Reply::Bulk(list) if list.iter().filter(|byte| **byte == b'\n').count() > 1)
    {
    }
    terminal.press("SET a 1\r");
    terminal.wait_for("OK");
}
