//! Every tool that copies a namespace is tried with every kind of state that a namespace holds. The matches have no
//! wildcards, so a new kind or type needs an example, and a tool must copy it unless [`Tool::leaves_out`] says otherwise.

use crate::process::{Node, Reply, program, run};
use crate::rig::Rig;
use kvorum_testkit::until;
use kvorum_transfer::{Content, ValueType};
use std::fs;
use std::path::Path;
use std::process::Stdio;

#[derive(Debug, Clone, Copy)]
enum Tool {
    Backup,
    Save,
    RestoreOfNamespace,
    Export,
    ImportFromServer,
    Migration,
    Rewind,
    StandbyOfNamespace,
    StandbyOfCluster,
    ChangeOfShards,
}

impl Tool {
    /// Returns the kinds of state that the tool does not copy, according to the manual.
    fn leaves_out(self) -> &'static [Content] {
        use Content::{History, RequestIds, Settings};
        match self {
            Tool::Backup | Tool::Save => &[],
            Tool::Rewind => &[RequestIds],
            Tool::StandbyOfCluster | Tool::ChangeOfShards => &[History],
            Tool::StandbyOfNamespace => &[Settings, History],
            Tool::RestoreOfNamespace => &[History, RequestIds],
            Tool::Export | Tool::ImportFromServer | Tool::Migration => &[Settings, History, RequestIds],
        }
    }
}

/// Returns the commands that create a key of this type, which is named after its tag.
fn example_of(value_type: ValueType) -> Option<String> {
    let commands = match value_type {
        ValueType::String => "SET KEY value",
        ValueType::PagedString => "SETRANGE KEY 300000 end",
        ValueType::Hash => "HSET KEY tag red timed 1; HPEXPIREAT KEY 4102444800000 FIELDS 1 timed",
        ValueType::List => "RPUSH KEY a b",
        ValueType::Set => "SADD KEY a",
        ValueType::SortedSet => "ZADD KEY 1.5 a",
        ValueType::Stream => "XADD KEY 1-1 field value; XGROUP CREATE KEY group 0",
        ValueType::Json => r#"JSON.SET KEY $ {"a":[1]}"#,
        ValueType::Bloom => "BF.ADD KEY a",
        ValueType::Unknown(_) => return None,
    };
    Some(format!("{commands}; PEXPIREAT KEY 4102444900000").replace("KEY", &value_type.tag().to_string()))
}

fn examples() -> impl Iterator<Item = (u8, String)> {
    (0..=u8::MAX).filter_map(|tag| Some((tag, example_of(ValueType::from_tag(tag))?)))
}

fn create(rig: &mut Rig, content: Content) {
    match content {
        Content::Keys => examples().for_each(|(_, commands)| rig.execute(&commands)),
        Content::Indexes => rig.execute("FT.CREATE colours STOPWORDS 1 the SCHEMA tag TAG SORTABLE"),
        Content::Settings => rig.execute("NAMESPACE SET 0 max-size 1GiB"),
        Content::History => rig.execute("SET price earlier; SET price later"),
        Content::RequestIds => rig.execute("CLIENT REQUESTID once; INCR counter"),
    }
}

/// Returns the replies that show this kind of state.
fn observe(rig: &mut Rig, content: Content) -> Vec<Reply> {
    let commands = match content {
        Content::Keys => {
            examples().flat_map(|(tag, _)| [format!("DUMP {tag}"), format!("PEXPIRETIME {tag}")]).collect()
        }
        Content::Indexes => vec!["FT.SEARCH colours @tag:{red} NOCONTENT".to_owned()],
        Content::Settings => vec!["CONFIG GET maxmemory".to_owned()],
        Content::History => {
            return vec![Reply::Integer(rig.call("HISTORY price WITHVALUES").contains("earlier").into())];
        }
        Content::RequestIds => vec!["CLIENT REQUESTID once".to_owned(), "INCR counter".to_owned()],
    };
    commands.iter().map(|command| rig.call(command)).collect()
}

/// Fills database 0 of a node, and checks the selected namespace of each node that `copy` passes to its second argument.
fn check(tool: Tool, copy: impl FnOnce(&mut Rig, &dyn Fn(&mut Rig))) {
    let mut source = Rig::new();
    source.execute("NAMESPACE SET 0 history 1h");
    Content::ALL.iter().for_each(|content| create(&mut source, *content));

    let copied = Content::ALL.iter().filter(|content| !tool.leaves_out().contains(content));
    let expected: Vec<_> = copied.map(|content| (*content, observe(&mut source, *content))).collect();
    copy(&mut source, &|target| {
        for (content, replies) in &expected {
            let found = observe(target, *content);
            assert!(found == *replies, "{tool:?} has not copied {content:?}: {:.300}", format!("{found:?}"));
        }
    });
}

fn back_up(source: &Rig) {
    let mut backup = program();
    backup.current_dir(&source.directory).args(["backup", "backup", "--http", &source.node.http.to_string()]);
    assert!(run(&mut backup).status.success());
}

fn restored(backup: &Path) -> Rig {
    let directory = tempfile::tempdir().expect("a directory");
    let data = directory.path().join("data");
    assert!(run(program().arg("restore").arg(backup).arg("--data").arg(&data)).status.success());

    let node = Node::start(&data, &[]);
    Rig { client: node.connect(), address: node.resp, proxy: None, node, directory }
}

#[test]
fn a_backup_has_everything() {
    check(Tool::Backup, |source, verify| {
        back_up(source);
        verify(&mut restored(&source.directory.path().join("backup")));
    });
}

#[test]
fn a_checkpoint_has_everything() {
    check(Tool::Save, |source, verify| {
        source.execute("SAVE");
        let mut checkpoints = fs::read_dir(source.directory.path().join("data/checkpoints")).unwrap();
        verify(&mut restored(&checkpoints.next().unwrap().unwrap().path()));
    });
}

#[test]
fn the_restore_of_a_namespace_has_everything() {
    check(Tool::RestoreOfNamespace, |source, verify| {
        back_up(source);
        source.expect("restore backup --namespace 0 --into copy", 0, "");
        source.execute("SELECT copy");
        verify(source);
    });
}

/// Regression test: the indexes were missing.
#[test]
fn an_export_has_everything() {
    check(Tool::Export, |source, verify| {
        for (format, database) in ["rdb", "jsonl", "resp"].into_iter().zip(1..) {
            source.expect(&format!("export all.{format} --from 0"), 0, " 0 skipped");
            source.expect(&format!("import all.{format} --into {database}"), 0, " 0 skipped");
            source.execute(&format!("SELECT {database}"));
            verify(source);
        }
    });
}

#[test]
fn an_import_from_a_server_has_everything() {
    check(Tool::ImportFromServer, |source, verify| {
        let mut target = Rig::new();
        target.expect(&format!("import redis://{} --scan", source.address), 0, "");
        verify(&mut target);
    });
}

#[test]
fn a_migration_has_everything() {
    check(Tool::Migration, |source, verify| {
        source.execute("CONFIG SET notify-keyspace-events EA");
        let mut target = Rig::new();
        let mut migration = target.command(&format!("migrate redis://{} --scan", source.address));
        let mut migration = migration.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();

        until("the copy has begun", || target.call("EXISTS price") == Reply::Integer(1));
        let switched = run(&mut target.command("migrate --switch --leave-open"));
        _ = migration.kill();
        migration.wait().unwrap();
        assert!(switched.status.success(), "{switched:?}");
        verify(&mut target);
    });
}

/// Regression test: the indexes were missing.
#[test]
fn the_rewind_of_a_flush_has_everything() {
    check(Tool::Rewind, |source, verify| {
        let cursor = source.present_cursor();
        source.execute("FLUSHALL");
        source.expect(&format!("rewind 0 --to {cursor} --yes"), 0, "");
        verify(source);
    });
}

/// Regression test: the indexes were missing.
#[test]
fn the_standby_of_a_namespace_has_everything() {
    check(Tool::StandbyOfNamespace, |source, verify| {
        let mut standby = Rig::new();
        source.link(&standby, Some("0"));
        source.switch_to(&mut standby, " 0");
        verify(&mut standby);
    });
}

#[test]
fn the_standby_of_a_cluster_has_everything() {
    check(Tool::StandbyOfCluster, |source, verify| {
        let mut standby = Rig::new();
        source.link(&standby, None);
        source.switch_to(&mut standby, "");
        verify(&mut standby);
    });
}

#[test]
fn a_change_of_shards_has_everything() {
    check(Tool::ChangeOfShards, |source, verify| {
        source.execute("NAMESPACE CREATE larger shards 3");
        for step in ["add 0 larger", "follow larger 0", "status larger --wait 120", "switch 0 larger"] {
            source.expect(&format!("standby {step}"), 0, "");
        }
        verify(source);
    });
}
