//! The users of a standby cluster.

use crate::process::{Node, Reply};
use crate::rig::Rig;
use kvorum_testkit::until;

/// Regression test: a revoked password or a deleted user that the standby's own users file had brought back stayed.
#[test]
fn a_standby_undoes_its_own_changes_to_the_users_of_its_source() {
    let mut east = Rig::new();
    let mut west = Rig::new();
    east.execute("ACL SETUSER app on >new");
    east.link(&west, None);

    west.client = west.node.connect();
    west.execute("ACL SETUSER app resetpass >revoked");
    let accepts = |password| west.node.connect().call(&["AUTH", "app", password]) == Reply::ok();
    until("the user has the rules of the source", || accepts("new"));
    assert!(!accepts("revoked"));

    east.execute("ACL DELUSER app");
    until("the user is deleted", || !accepts("new"));
    assert_eq!(west.client.call(&["ACL", "SETUSER", "app", "on", ">new"]), Reply::ok());
    until("the user is deleted again", || !accepts("new"));
}

/// Regression test: a user who had been created on both sides with all permissions could not be revoked at the standby.
#[test]
fn an_administrator_with_the_rules_of_the_source_is_revoked_with_it() {
    let mut east = Rig::new();
    let mut west = Rig::new();
    for rig in [&mut east, &mut west] {
        rig.execute("ACL SETUSER app on >secret ~* +@all");
    }
    east.link(&west, None);

    east.execute("ACL DELUSER app");
    assert_eq!(east.call("SET after 1"), Reply::ok());
    assert_eq!(east.call("STANDBY WAIT 0"), Reply::Integer(1));
    assert_ne!(west.node.connect().call(&["AUTH", "app", "secret"]), Reply::ok());
}

/// Regression test: a cluster without keys lost them without a question.
#[test]
fn a_cluster_with_its_own_library_or_index_follows_only_with_replace() {
    let mut east = Rig::new();
    let mut west = Rig::new();
    east.execute(&format!("STANDBY CLUSTER ADD redis://{}", west.address));
    let follow = format!("standby follow redis://{}", east.address);

    let library = ["FUNCTION", "LOAD", "#!lua name=own\nredis.register_function('f', function() end)"];
    west.client.call(&library);
    west.expect(&follow, 1, "the function library own");
    east.client.call(&library);

    west.execute("FT.CREATE tags SCHEMA tag TAG");
    west.expect(&follow, 1, "the index tags of namespace 0");
    east.execute("FT.CREATE tags SCHEMA tag TAG");

    west.execute("NAMESPACE CREATE own; SELECT own; FT.CREATE names SCHEMA name TAG");
    west.expect(&follow, 1, "the index names of namespace own");
    west.execute("FT.DROPINDEX names");
    west.expect(&follow, 0, "");
}

/// Regression test: the standby served all keys of its source without a login.
#[test]
fn an_open_standby_neither_follows_nor_succeeds_a_source_that_needs_a_login() {
    let mut east = Rig::new();
    let mut west = Rig::new();
    west.write("password", "secret");
    west.node.kill();
    let password = west.directory.path().join("password");
    let login = ["--standby-user", "standby", "--standby-password-file", password.to_str().unwrap()];
    west.node = Node::start(&west.directory.path().join("data"), &login);
    west.address = west.node.resp;
    east.execute("ACL SETUSER standby on >secret ~* +@read +select +standby|users");

    east.execute(&format!("STANDBY CLUSTER ADD redis://{}; CONFIG SET requirepass own", west.address));
    let follow = format!("standby follow redis://{}", east.address);
    west.expect(&follow, 1, "set `requirepass` here first");

    east.execute("ACL SETUSER default nopass");
    west.expect(&follow, 0, "");
    west.expect("standby status --wait 120", 0, "");
    east.execute("CONFIG SET requirepass later");
    east.expect("standby switch --requirepass later", 1, "set `requirepass` there first");
}
