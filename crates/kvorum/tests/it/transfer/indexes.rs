//! Search indexes and documents in files of commands, in the history, and at the standby of a namespace.

use crate::process::Reply;
use crate::rig::Rig;
use kvorum_testkit::until;

fn names(names: &[&str]) -> Reply {
    Reply::Array(names.iter().copied().map(Reply::bulk).collect())
}

#[test]
fn a_file_of_commands_creates_and_drops_indexes_in_order() {
    let mut rig = Rig::new();
    let commands = "FT.CREATE flushed SCHEMA t TAG\nFLUSHALL\nFT._CREATEIFNX kept SCHEMA t TAG\nHSET h t x\n\
        FT.CREATE dropped SCHEMA t TAG\nFT._DROPINDEXIFX dropped _FORCEKEEPDOCS\nFT.CREATE kept SCHEMA g GEO\n";
    rig.write("in.resp", commands);
    rig.expect("import in.resp", 2, "rejected search index \"kept\"");

    assert_eq!(rig.call("FT._LIST"), names(&["kept"]));
    assert_eq!(
        rig.call("FT.SEARCH kept @t:{x} NOCONTENT"),
        Reply::Array(vec![Reply::Integer(1), Reply::bulk("h")])
    );
}

#[test]
fn a_rewind_restores_only_the_indexes_of_the_flush_that_it_undoes() {
    let mut rig = Rig::new();
    rig.execute("NAMESPACE SET 0 history 1h; FT.CREATE earlier SCHEMA t TAG; FLUSHDB");
    rig.execute("FT.CREATE lost SCHEMA t TAG; FT.CREATE replaced SCHEMA t TAG; HSET h t x");
    let cursor = rig.present_cursor();
    rig.execute("FLUSHDB; FT.CREATE replaced SCHEMA n NUMERIC");

    rig.expect(&format!("rewind 0 --to {cursor}"), 0, "would restore the search index \"lost\"");
    assert_eq!(rig.call("FT._LIST"), names(&["replaced"]));

    rig.expect(&format!("rewind 0 --to {cursor} --yes"), 0, "restored 1 key");
    let expected = [["lost", "SCHEMA", "t", "TAG"], ["replaced", "SCHEMA", "n", "NUMERIC"]];
    assert_eq!(
        rig.call("FT._LIST WITHDEFINITIONS"),
        Reply::Array(expected.map(|words| names(&words)).into())
    );
}

#[test]
fn the_standby_of_a_namespace_follows_changes_of_indexes() {
    let (mut source, standby) = (Rig::new(), Rig::new());
    source.execute("FT.CREATE first SCHEMA t TAG");
    source.link(&standby, Some("0"));
    let call = |command: &str| standby.node.connect().call(&Vec::from_iter(command.split(' ')));
    assert_eq!(call("FT._LIST"), names(&["first"]));

    source.execute("FT.DROPINDEX first; FT.CREATE second SCHEMA t TAG");
    until("the standby has the new index", || call("FT._LIST") == names(&["second"]));
    assert!(matches!(call("FT.CREATE own SCHEMA t TAG"), Reply::Error(text) if text.starts_with("READONLY")));
}

/// Regression test: the value of a document was nil.
#[test]
fn changes_have_the_values_of_documents() {
    let mut rig = Rig::new();
    rig.execute("NAMESPACE SET 0 history 1h");

    // The second document is too large for a page of changes, and is read separately.
    for document in [r#"{"a":[1,"é"]}"#.to_owned(), format!("[\"{}\"]", "x".repeat(5 << 20))] {
        let cursor = rig.present_cursor();
        rig.execute(&format!("JSON.SET document $ {document}"));

        for command in
            [format!("CHANGES {cursor} WITHVALUES"), "HISTORY document COUNT 1 WITHVALUES".to_owned()]
        {
            assert!(rig.call(&command).contains(&document), "{command}");
        }
    }
}
