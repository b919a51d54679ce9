//! Imports from a server whose keys change meanwhile. A proxy makes a node look like a Redis.

use super::{Action, Client, Proxy, Reply, Rig};

/// Starts a proxy for the source, which passes each command to `observe` before it forwards it.
fn redis(rig: &Rig, mut observe: impl FnMut(&str, &mut Client) + Send + 'static) -> Proxy {
    let mut client = rig.node.connect();
    Proxy::start(rig.node.resp, move |words| {
        observe(&words.join(" "), &mut client);
        if words[0] == "NAMESPACE" { Action::Refuse("ERR unknown command") } else { Action::Forward }
    })
}

/// Regression test: every missing key was counted as expired, so an import that lost keys succeeded.
#[test]
fn keys_that_vanish_before_their_time_are_reported() {
    let mut rig = Rig::new();
    for command in ["SET stays 1", "SET permanent 1", "SET early 1 EX 9000", "SET due 1 EX 9000"] {
        rig.call(command);
    }
    let source = redis(&rig, |command, client| match command.split_once(' ') {
        Some(("PTTL", "due")) => drop(client.call(&["PEXPIRE", "due", "900"])),
        Some(("DUMP", key)) if key != "stays" => drop(client.call(&["DEL", key])),
        _ => {}
    });
    let printed =
        rig.expect(&format!("import redis://{}/0 --scan --into 1", source.address), 2, "4 read: 1 written");
    let rejected = String::from_utf8(rig.read("server.rejected")).unwrap();
    assert!(rejected.contains("\"permanent\"") && rejected.contains("\"early\""), "{rejected}");
    assert!(printed.contains("evicted or deleted"), "{printed}");
}

/// Regression test: a key of any size was requested with one `DUMP`, whose reply Redis keeps in memory.
#[test]
fn very_large_keys_are_read_in_pages_of_one_moment() {
    let mut rig = Rig::new();
    rig.call(&format!("SET string {}end", "x".repeat(9_000_000)));
    let element = "x".repeat(100_000);
    (0..100).for_each(|number| drop(rig.call(&format!("RPUSH list {number}{element}"))));
    let (requests, requested) = std::sync::mpsc::channel();
    let mut is_changed = false;
    let source = redis(&rig, move |command, client| {
        requests.send(command.to_owned()).unwrap();
        let is_later_page = command.starts_with("LRANGE") && !command.starts_with("LRANGE list 0 ");
        if is_later_page && !std::mem::replace(&mut is_changed, true) {
            client.call(&["LSET", "list", "0", "changed"]);
        }
    });
    rig.expect(
        &format!("import redis://{}/0 --scan --into 1 --max-rate 1GiB --verify", source.address),
        0,
        "verified 2",
    );
    let is_whole = |command: &String| command.starts_with("DUMP") || command.ends_with(" 0 -1");
    assert_eq!(requested.try_iter().find(is_whole), None);
    rig.call("SELECT 1");
    assert_eq!(
        [rig.call("LINDEX list 0"), rig.call("LLEN list")],
        [Reply::bulk("changed"), Reply::Integer(100)]
    );
    assert_eq!(rig.call("GETRANGE string 9000000 -1"), Reply::bulk("end"));
}
