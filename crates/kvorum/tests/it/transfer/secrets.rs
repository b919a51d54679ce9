//! Passwords in the input or in the arguments never appear in the output.

use super::{Action, Rig};
use std::fs;

/// Regression test: the first argument of every unsupported command was shown as its key.
#[test]
fn passwords_in_commands_are_not_shown() {
    let rig = Rig::new();
    for command in [
        "AUTH hunter2",
        "AUTH hunter2 too many",
        "auht hunter2",
        "\"AUTH hunter2\"",
        "HELLO 3 AUTH ada hunter2",
        "ACL SETUSER ada >hunter2",
        "CONFIG SET requirepass hunter2",
        "MIGRATE host 1 key 0 5 AUTH hunter2",
    ] {
        rig.write("in.resp", format!("{command}\nSET a 1\n"));
        for (flags, status) in
            [("", 1), (" --skip-unsupported", 0), (" --format rdb", 1), (" --format aof", 1)]
        {
            let printed = rig.expect(&format!("import in.resp{flags}"), status, "");
            assert!(!printed.to_lowercase().contains("hunt"), "{printed}");
        }
        assert_eq!(fs::read_dir(&rig.directory).unwrap().count(), 2, "only the input and the node's data");
    }
    rig.write("in.resp", "TS.ADD document 1 1\n");
    rig.expect("import in.resp", 1, "key \"document\"");
}

/// Regression test: a mistyped URL was shown as a file name, and a server's error repeated the password.
#[test]
fn passwords_in_urls_are_not_shown() {
    let mut rig = Rig::new();
    let source = rig.node.resp;
    for command in [
        format!("import redis:/:hunter2@{source}"),
        format!("import ada:hunter2@{source}"),
        format!("import redis://ada:hunter2@{source}"),
        format!("export redis://:hunter2@{source} --format rdb"),
        format!("migrate redis://ada:hunter2@{source}"),
    ] {
        let printed = rig.expect(&command, 1, "");
        assert!(!printed.contains("hunter2"), "{printed}");
    }
    let printed = rig.expect(&format!("import in.resp redis://:hunter2@{source}"), 2, "unexpected argument");
    assert!(!printed.contains("hunter2"), "{printed}");
    for error in
        ["ERR unknown command 'AUTH', with args beginning with: 'hunt", "ERR cannot forward AUTH hunter2"]
    {
        rig.intercept(move |_, _| Action::Refuse(error));
        let printed = rig.expect("export out.rdb --requirepass hunter2", 1, "cannot log in");
        assert!(!printed.contains("hunt"), "{printed}");
    }
}
