//! `kvorum cli` keeps the state of its session when the connection ends, and asks before settings delete data.

use crate::process::{Client, Node, Reply};
use crate::prompt::{Terminal, piped};
use kvorum_testkit::until;
use tempfile::TempDir;

/// A node, a client of it, and a terminal that is connected to it.
struct Scene {
    terminal: Terminal,
    client: Client,
    node: Node,
    folder: TempDir,
}

impl Scene {
    fn start() -> Scene {
        let folder = tempfile::tempdir().expect("a directory");
        let node = Node::start(folder.path(), &[]);
        let mut terminal = Terminal::open(node.resp, folder.path());
        terminal.wait_for("> ");
        Scene { terminal, client: node.connect(), node, folder }
    }

    fn call(&mut self, command: &str) -> Reply {
        self.client.call(&command.split(' ').collect::<Vec<_>>())
    }

    /// Types a line, waits for `reply`, and returns the output from there to the end of the next prompt.
    fn enter(&mut self, line: &str, reply: &str) -> String {
        self.terminal.press(&format!("{line}\r"));
        self.terminal.wait_for("\n");
        self.terminal.wait_for(reply);
        self.terminal.wait_for("> ")
    }

    /// Closes the terminal's connection at the server.
    fn cut(&mut self) {
        assert!(matches!(self.call("CLIENT KILL TYPE normal"), Reply::Integer(1..)));
        until(
            "the connection is closed",
            || matches!(self.call("CLIENT LIST"), Reply::Bulk(list) if list.iter().filter(|byte| **byte == b'\n').count() == 1),
        );
    }

    /// Makes the terminal read a moment at which `k` was `old`.
    fn enter_the_past(&mut self) {
        for command in ["NAMESPACE SET 0 history 1h", "SET k old"] {
            assert_eq!(self.call(command), Reply::ok());
        }
        self.enter("ASOF -0ms", "OK");
        assert_eq!(self.call("SET k new"), Reply::ok());
    }
}

/// Regression: only the login, the protocol and the namespace were restored, so reads returned to the present
/// without a notice, and `DEL` worked.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux's `script`")]
fn the_past_survives_a_lost_connection_and_ctrl_c() {
    let mut scene = Scene::start();
    scene.enter_the_past();
    scene.cut();
    let prompt = scene.enter("GET k", "\"old\"");
    assert!(prompt.contains(" asof=2"), "{prompt}");
    scene.terminal.press("SUBSCRIBE news\r");
    scene.terminal.wait_for("(integer) 1");
    scene.terminal.press("\u{3}");
    scene.terminal.wait_for("interrupted");
    scene.terminal.wait_for("> ");
    scene.enter("DEL k", "READONLY");
    assert!(!scene.enter("ASOF NOW", "OK").contains("asof"));
    scene.enter("GET k", "\"new\"");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux's `script`")]
fn nothing_is_sent_while_the_past_cannot_be_restored() {
    let mut scene = Scene::start();
    scene.enter_the_past();
    assert_eq!(scene.call("NAMESPACE SET 0 history 0"), Reply::ok());
    scene.cut();
    for _ in 0..2 {
        scene.enter("DEL k", "ASOF could not be restored");
    }
    scene.enter("ASOF NOW", "OK");
    scene.enter("GET k", "\"new\"");
}

/// Regression: the commands after the first refused one ran one by one, and a transaction ran without its `WATCH`.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux's `script`")]
fn the_rest_of_a_lost_transaction_is_not_sent() {
    let mut scene = Scene::start();
    for (first, rest) in [("WATCH k", ["MULTI", "SET k 1"]), ("MULTI", ["SET k 1", "SET k 2"])] {
        scene.enter(first, "OK");
        scene.cut();
        for line in rest {
            assert!(scene.enter(line, "the transaction was discarded").ends_with(" tx lost> "));
        }
        assert!(!scene.enter("EXEC", "the transaction was discarded").contains(" tx"));
        scene.enter("GET k", "(nil)");
    }
}

/// Regression: the prompt ignored what `EXEC` changed, and stayed in a transaction that had been aborted.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux's `script`")]
fn the_prompt_follows_the_outcome_of_exec() {
    let mut scene = Scene::start();
    for (line, reply) in
        [("MULTI", "OK"), ("SELECT 3", "QUEUED"), ("SET k three", "QUEUED"), ("EXEC", "2) OK")]
    {
        scene.enter(line, reply);
    }
    scene.cut();
    assert!(scene.enter("GET k", "\"three\"").ends_with("[3]> "));
    assert!(scene.enter("WATCH k", "OK").ends_with("[3] watch> "));
    scene.enter("MULTI", "OK");
    scene.enter("NOSUCH", "unknown command");
    assert!(scene.enter("EXEC", "EXECABORT").ends_with("[3]> "));
}

/// Regression: a new connection had the rights of `default` after `HELLO … AUTH`, and no request id.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux's `script`")]
fn the_user_the_consistency_and_an_unused_request_id_are_restored() {
    let mut scene = Scene::start();
    assert_eq!(scene.call("ACL SETUSER ada on >secret ~* +@all"), Reply::ok());
    scene.enter("HELLO 3 AUTH ada secret SETNAME mine", "\"proto\"");
    scene.enter("CONSISTENCY DURABILITY buffered", "\"durability\"");
    scene.enter("CLIENT REQUESTID once", "OK");
    scene.enter("GET n", "(nil)");
    scene.cut();
    let prompt = scene.enter("ACL WHOAMI", "\"ada\"");
    assert!(
        prompt.ends_with(&format!("ada@{} resp3 durability=buffered id=once> ", scene.node.resp)),
        "{prompt}"
    );
    scene.enter("CONSISTENCY", "=> \"buffered\"");
    scene.enter("CLIENT GETNAME", "\"mine\"");
    assert!(!scene.enter("INCR n", "(integer) 1").contains("id="));
    assert_eq!([scene.call("CLIENT REQUESTID once"), scene.call("INCR n")], [Reply::ok(), Reply::Integer(1)]);
    scene.cut();
    scene.enter("INCR n", "(integer) 2");
    scene.enter("RESET", "RESET");
    scene.cut();
    scene.enter("ACL WHOAMI", "\"default\"");
}

/// Regression: the server kept the id of an aborted transaction, and the prompt kept that of a refused drop.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux's `script`")]
fn the_prompt_and_the_server_agree_on_which_refusals_use_up_a_request_id() {
    let mut scene = Scene::start();
    scene.enter("CLIENT REQUESTID aborted", "OK");
    scene.enter("MULTI", "OK");
    scene.enter("SET k", "wrong number");
    assert!(!scene.enter("EXEC", "EXECABORT").contains("id="));
    scene.enter("INCR n", "(integer) 1");
    assert_eq!(
        [scene.call("CLIENT REQUESTID aborted"), scene.call("INCR n")],
        [Reply::ok(), Reply::Integer(2)]
    );

    scene.enter("CLIENT REQUESTID refused", "OK");
    scene.terminal.press("NAMESPACE DROP shop\r");
    scene.terminal.wait_for("Type shop to continue: ");
    assert!(!scene.enter("shop", "request ids do not cover").contains("id="));
}

/// Regression: every new connection failed at `SELECT`, so no other namespace could be selected.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux's `script`")]
fn a_dropped_namespace_can_be_left() {
    let mut scene = Scene::start();
    scene.enter("NAMESPACE CREATE shop", "OK");
    scene.enter("SELECT shop", "OK");
    scene.cut();
    assert_eq!(scene.call("NAMESPACE DROP shop"), Reply::ok());
    scene.enter("SET k 1", "SELECT was refused");
    scene.enter("SELECT nowhere", "(error)");
    scene.enter("SET k 1", "SELECT was refused");
    scene.enter("SELECT 0", "OK");
    scene.enter("GET k", "(nil)");
}

/// Regression: these settings deleted data without a question.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux's `script`")]
fn settings_that_delete_data_are_confirmed_only_at_a_terminal() {
    let mut scene = Scene::start();
    for line in ["NAMESPACE CREATE shop", "NAMESPACE SET shop history 1h", "CONFIG SET maxmemory 1gb"] {
        scene.enter(line, "OK");
    }
    for (line, question, answer, reply) in [
        ("NAMESPACE SET shop history 0", "from the history of shop. Type shop", "no", "Not sent."),
        ("NAMESPACE SET shop history 5m", "from the history of shop. Type shop", "shop", "OK"),
        ("CONFIG SET maxmemory-policy allkeys-lru", "lets eviction delete keys of 0. Type 0", "0", "OK"),
        ("NAMESPACE SET 0 max-size 1MiB", "eviction deletes keys of 0. Type 0", "no", "Not sent."),
    ] {
        scene.terminal.press(&format!("{line}\r"));
        scene.terminal.wait_for(&format!("{question} to continue: "));
        scene.enter(answer, reply);
    }
    let lines = "NAMESPACE SET shop history 0\nCONFIG SET maxmemory 1mb\n";
    assert_eq!(piped(scene.node.resp, scene.folder.path(), &[], lines), ("OK\nOK\n".to_owned(), Some(0)));
}
