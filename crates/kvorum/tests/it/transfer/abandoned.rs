//! What other clients meet in the namespace of an unfinished import.

use super::{Action, Reply, Rig, encode, until};

/// Returns a node whose database 0 has an import that was interrupted just before its end.
fn with_unfinished_import() -> Rig {
    let mut rig = Rig::new();
    let commands = [encode(&["SET", "session", "1", "PXAT", "5"]), encode(&["PERSIST", "session"])];
    rig.write("old.aof", commands.concat());

    let mut failure = Some(Action::Refuse("MISCONF interrupted"));
    rig.intercept(move |command, _| {
        failure.take_if(|_| command == "NAMESPACE SET 0 expiry active").unwrap_or(Action::Forward)
    });
    rig.expect("import old.aof", 1, "interrupted");
    rig
}

fn is_refused(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with("READONLY") && text.contains("expiry active"))
}

/// Regression test: the command names no keys, and deleted those of the import.
#[test]
fn no_other_client_deletes_the_documents_of_an_unfinished_import() {
    let mut rig = with_unfinished_import();
    rig.execute("FT.CREATE all SCHEMA tag TAG");
    assert!(is_refused(&rig.call("FT.DROPINDEX all DD")));
    rig.execute("FT.DROPINDEX all");
}

/// Regression test: such writes succeeded, and their keys never expired.
#[test]
fn no_other_client_stores_a_key_beside_an_unfinished_import() {
    let mut rig = with_unfinished_import();
    rig.node.kill();
    rig.node = super::Node::start(&rig.directory.path().join("data"), &[]);
    rig.client = rig.node.connect();

    for command in
        ["SET lock a NX PX 1", "EVAL return(redis.call('set','lock','a','px',1)) 0", "BLPOP jobs 1"]
    {
        let reply = rig.call(command);
        assert!(is_refused(&reply), "{command}: {reply:?}");
    }
    assert_eq!(rig.call("GET session"), Reply::bulk("1"));

    let block = [encode(&["MULTI"]), encode(&["SET", "lock", "a", "PX", "1"]), encode(&["EXEC"])];
    rig.client.send(&block.concat()).unwrap();
    let replies = [(); 3].map(|()| rig.client.read().unwrap());
    assert!(is_refused(&replies[1]), "{replies:?}");

    let response = rig.node.http("PUT /v1/ns/0/keys/lock", b"a");
    assert!(response.text().contains("unfinished migration or import"), "{}", response.text());

    rig.execute("SELECT 1; SET lock a PX 60000");
    for command in ["MOVE lock 0", "COPY lock lock DB 0"] {
        assert!(is_refused(&rig.call(command)), "{command}");
    }
    rig.execute("MULTI; SELECT 0");
    assert!(is_refused(&rig.call("SET lock a PX 1")));
    rig.execute("DISCARD; SELECT 0");
    assert_eq!(rig.call("EXISTS lock"), Reply::Integer(0));
}

#[test]
fn each_remedy_for_an_unfinished_import_lets_keys_be_written_and_expire() {
    let remedies: [fn(&mut Rig); 3] = [
        |rig| drop(rig.expect("import old.aof", 0, "")),
        |rig| rig.execute("FLUSHDB"),
        |rig| rig.execute("NAMESPACE SET 0 expiry active"),
    ];
    for remedy in remedies {
        let mut rig = with_unfinished_import();
        remedy(&mut rig);
        assert_eq!(rig.call("SET lock a NX PX 1"), Reply::ok());
        until("the lock has expired", || rig.call("EXISTS lock") == Reply::Integer(0));
    }
}
