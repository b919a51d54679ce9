//! The users of a standby cluster.

use crate::process::Reply;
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
