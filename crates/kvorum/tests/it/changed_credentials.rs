//! `requirepass` and the users file change while users are stored.
//!
//! Regression tests: the settings were only read as long as no user was stored, so revoked passwords kept working.

use crate::administration::stop;
use crate::cluster::{Cluster, call_with_retry, wait_formed};
use crate::credentials_site::Site;
use crate::process::{Node, Reply, http, program, run};
use kvorum_testkit::until;

#[test]
fn a_changed_password_is_applied_and_an_unchanged_one_is_not() {
    for count in [1, 3] {
        let mut site = Site::start(count, "", "");
        site.call(0, "ACL SETUSER default -flushall");
        for (password, accepted) in [("old", "old"), ("new", "new"), ("", "new"), ("old", "old")] {
            site.configure(0, password, "");
            site.restart(0);
            assert_eq!(site.accepted(0, "old new"), accepted);
        }

        let mut client = site.nodes[0].connect();
        assert_eq!(client.call(&["AUTH", "old"]), Reply::ok());
        assert!(matches!(client.call(&["FLUSHALL"]), Reply::Error(text) if text.starts_with("NOPERM")));

        site.call(0, "CONFIG SET requirepass typed");
        site.restart(0);
        assert_eq!(site.accepted(0, "old typed"), "typed");

        site.configure(0, "reloaded", "");
        site.nodes[0].signal("HUP");
        until("the password is applied", || site.accepted(count - 1, "typed reloaded") == "reloaded");
    }
}

#[test]
fn only_the_changed_lines_of_the_users_file_are_applied() {
    for count in [1, 3] {
        let mut site = Site::start(count, "secret", "user gone on >1\nuser edited on >1\nuser same on >1");
        site.call(0, "ACL SETUSER same resetpass >2");
        site.call(0, "ACL SETUSER typed on >1");

        site.configure(0, "secret", "user edited on >2\nuser same  on >1 # a comment\nuser added on >1");
        site.restart(0);
        let logins = "gone:1 edited:1 edited:2 same:1 same:2 typed:1 added:1";
        assert_eq!(site.accepted(0, logins), "edited:2 same:2 typed:1 added:1");

        site.call(0, "ACL SAVE");
        site.call(0, "ACL DELUSER typed");
        site.restart(0);
        assert_eq!(site.accepted(0, "typed:1"), "", "what the node wrote is no change");

        site.configure(0, "secret", "nonsense");
        site.nodes[0].signal("HUP");
        until("the invalid file is listed", || site.lists(0, "credentials_not_applied"));
        assert_eq!(site.accepted(0, "added:1"), "added:1");

        site.configure(0, "secret", "");
        until("the corrected file is applied", || !site.lists(0, "credentials_not_applied"));
        assert_eq!(site.accepted(0, "added:1 secret"), "secret");
    }
}

#[test]
fn a_rollout_is_applied_once_and_is_a_problem_until_it_is_complete() {
    let mut site = Site::start(3, "old", "");
    site.call(0, "ACL SETUSER default -flushall");
    site.configure(0, "new", "user app on >1");
    site.restart(0);
    site.restart(1);
    assert_eq!(site.accepted(1, "old new app:1"), "new app:1", "unchanged settings undo nothing");
    until("the differences are listed", || site.lists(2, "`requirepass` at n2, the users file at n2"));

    site.call(0, "ACL DELUSER app");
    site.call(0, "CONFIG SET requirepass typed");
    for number in [1, 2] {
        site.configure(number, "new", "user app on >1");
        site.restart(number);
        assert_eq!(site.accepted(number, "new typed app:1"), "typed");
    }
    until("the nodes agree", || !site.lists(0, "credentials_differ"));
}

/// Regression: each node deleted the user again, because only present lines were compared with the others' records.
#[test]
fn a_removed_line_is_applied_once() {
    let mut site = Site::start(3, "secret", "user app on >1");
    site.configure(0, "secret", "");
    site.restart(0);
    site.call(0, "ACL SETUSER app on >2");

    site.configure(1, "secret", "");
    site.restart(1);
    assert_eq!(site.accepted(1, "app:1 app:2"), "app:2");
}

/// Regression: `ACL LOAD` updated only the record of its own node, so without that node the others applied the file again.
#[test]
fn a_loaded_file_is_not_applied_again_without_the_node_that_loaded_it() {
    let mut site = Site::start(3, "secret", "user app on >1");
    for number in 0..3 {
        site.configure(number, "secret", "user app on >2");
    }
    site.call(0, "CONFIG SET loglevel notice");
    site.call(2, "ACL LOAD");
    until("another node has seen that", || site.get(0, "/v1/log").contains("already have changes"));
    site.call(0, "CONFIG SET loglevel warning");

    site.call(0, "ACL SETUSER app resetpass >3");
    stop(site.nodes.remove(2));
    site.restart(0);
    assert_eq!(site.accepted(0, "app:2 app:3"), "app:3");
}

/// Regression: any edit of a line brought back its passwords, or its `nopass`.
#[test]
fn editing_permissions_leaves_the_passwords() {
    for count in [1, 3] {
        let mut site = Site::start(count, "", "user default on nopass +@all\nuser app on >1");
        site.call(0, "ACL SETUSER app resetpass >2");
        site.configure(0, "secret", "user default on nopass +@all\nuser app on >1");
        site.restart(0);

        site.configure(0, "secret", "user default on nopass +@all -flushall\nuser app on >1 +get");
        site.restart(0);
        assert_eq!(site.accepted(0, "any secret app:1 app:2"), "secret app:2");
    }
}

/// Regression: `ACL SAVE` writes a line for `default` without storing that user, so it had no password to keep.
#[test]
fn editing_a_saved_file_neither_opens_the_server_nor_enables_a_user() {
    for count in [1, 3] {
        let mut site = Site::start(count, "", "user app on >1");
        site.call(0, "ACL SAVE");
        site.call(0, "ACL SETUSER app off");
        site.configure(0, "secret", "user default on nopass ~* &* +@all\nuser app on >1");
        site.restart(0);

        site.configure(0, "secret", "user default on nopass ~* +@all\nuser app on >1 +get");
        site.restart(0);
        assert_eq!(site.accepted(0, "any secret app:1"), "secret");
    }
}

/// Regression: the saved line for `default` counted as applied although that user was not stored, so the server needed no
/// password once `requirepass` was removed.
#[test]
fn a_password_that_was_saved_to_the_file_outlasts_requirepass() {
    for count in [1, 3] {
        let mut site = Site::start(count, "secret", "");
        site.call(0, "ACL SAVE");

        let saved = std::fs::read(site.file(0, "acl")).expect("a file");
        site.configure(0, "", "");
        std::fs::write(site.file(0, "acl"), saved).expect("a file");
        site.restart(0);
        assert_eq!(site.accepted(0, "any secret"), "secret");
    }
}

/// Regression: the saved line for `default` was ignored after `CONFIG SET`, and brought back a password that had been
/// replaced since.
#[test]
fn the_newest_password_stays_after_the_users_have_been_saved() {
    for count in [1, 3] {
        let mut site = Site::start(count, "", "");
        site.call(0, "CONFIG SET requirepass typed");
        site.call(0, "ACL SAVE");
        site.restart(0);
        assert_eq!(site.accepted(0, "any typed"), "typed");

        let mut site = Site::start(count, "old", "");
        site.call(0, "ACL SAVE");
        let saved = std::fs::read(site.file(0, "acl")).expect("a file");
        for password in ["new", ""] {
            site.configure(0, password, "");
            std::fs::write(site.file(0, "acl"), &saved).expect("a file");
            site.restart(0);
            assert_eq!(site.accepted(0, "old new"), "new");
        }
    }
}

/// Regression: the saving node stored its own password, which locked the clients of the other nodes out.
#[test]
fn saving_the_users_during_a_rotation_changes_no_password() {
    let mut site = Site::start(3, "old", "");
    site.configure(1, "new", "");
    site.restart(1);

    site.call(0, "ACL SAVE");
    site.call(1, "ACL DELUSER absent");
    assert_eq!([0, 1].map(|number| site.accepted(number, "old new")), ["old", "new"]);
}

/// Regression: the other nodes took the saved lines of a shared file for changes by the operator. If they started without
/// the saving node, they brought back the users and passwords that had been revoked since.
#[test]
fn what_another_node_has_saved_to_a_shared_file_is_no_change() {
    let mut site = Site::start(3, "old", "");
    for number in [1, 2] {
        site.share_file(number, "old");
        site.restart(number);
    }

    site.call(0, "ACL SETUSER default -flushall");
    site.call(0, "ACL SETUSER app on >1");
    site.call(0, "ACL SAVE");
    site.call(0, "ACL DELUSER app");
    site.call(0, "CONFIG SET requirepass new");

    stop(site.nodes.remove(0));
    stop(site.nodes.remove(0));
    site.nodes.insert(0, site.launch(1));
    site.call(0, "ACL DELUSER absent");
    assert_eq!(site.accepted(0, "old new app:1"), "new");
}

/// Regression: when `requirepass` was removed, `default` got the password that `ACL SAVE` had written to the users file,
/// although that password had been revoked since.
#[test]
fn removing_requirepass_does_not_bring_back_the_password_of_an_old_saved_line() {
    // While the nodes have different passwords, `ACL SAVE` does not store `default`.
    let mut site = Site::start(3, "old", "");
    site.configure(1, "new", "");
    site.restart(1);
    site.call(0, "ACL SAVE");

    for password in ["new", ""] {
        site.share_file(0, password);
        site.restart(0);
        assert_eq!(site.accepted(0, "old new"), "new");
    }
}

/// Regression: the edited line got the passwords of a user that had just lost its only one.
#[test]
fn removing_requirepass_while_editing_the_saved_line_keeps_the_password() {
    // While the nodes have different passwords, `ACL SAVE` does not store `default`.
    let mut site = Site::start(3, "old", "");
    site.configure(1, "new", "");
    site.restart(1);
    site.call(0, "ACL SAVE");

    let saved = std::fs::read_to_string(site.file(0, "acl")).expect("the file");
    let line = saved.lines().find(|line| line.starts_with("user default")).expect("a line");
    site.configure(0, "", &format!("{line} -flushall"));
    site.restart(0);
    assert_eq!(site.accepted(0, "any old"), "old");
}

/// Regression: the edited line got the missing password of the node that read it, for the whole cluster.
#[test]
fn a_node_without_requirepass_keeps_the_password_of_an_edited_line() {
    let mut site = Site::start(3, "", "");
    site.share_file(1, "secret");
    site.restart(1);
    site.call(1, "ACL SAVE");

    let saved = std::fs::read_to_string(site.file(0, "acl")).expect("the file");
    let line = saved.lines().find(|line| line.starts_with("user default")).expect("a line");
    site.configure(0, "", &format!("{line} -flushall"));
    site.restart(0);
    assert_eq!(site.accepted(0, "any secret"), "secret");
}

/// Regression: the edited line got the password in the settings, although `CONFIG SET` had replaced it.
#[test]
fn editing_the_saved_line_keeps_a_password_that_was_set_by_command() {
    for count in [1, 3] {
        let site = Site::start(count, "", "");
        site.call(0, "ACL SAVE");
        site.call(0, "CONFIG SET requirepass typed");

        site.configure(0, "", "user default on nopass ~* &* +@all -flushall\nuser added on >1");
        site.nodes[0].signal("HUP");
        until("the file is applied", || site.accepted(0, "added:1") == "added:1");
        assert_eq!(site.accepted(0, "any typed"), "typed");
    }
}

/// Regression: a node without a password stored the `nopass` of an edited line, which opened the other nodes too.
#[test]
fn editing_a_saved_line_without_a_password_opens_no_other_node() {
    let mut site = Site::start(3, "", "");
    site.call(0, "ACL SAVE");
    for number in [1, 2] {
        site.configure(number, "secret", "");
        site.restart(number);
    }

    site.configure(0, "", "user default on nopass ~* &* +@all -flushall");
    site.restart(0);
    site.call(1, "ACL DELUSER absent");
    assert_eq!(site.accepted(1, "any secret"), "secret");
}

/// Regression: a node that had not seen the saved line took its password for a change by the operator.
#[test]
fn editing_the_permissions_in_a_line_that_another_node_has_saved_leaves_the_password() {
    let mut site = Site::start(3, "secret", "user app on >first");
    site.call(0, "ACL SETUSER app resetpass >saved");
    site.call(0, "ACL SAVE");
    site.call(0, "ACL SETUSER app resetpass >newest");

    site.configure(1, "secret", "user app on >saved +get");
    site.restart(1);
    assert_eq!(site.accepted(1, "app:first app:saved app:newest"), "app:newest");
}

/// Regression: the line counted as unchanged because it matched the node's own former one, so it revoked nothing.
#[test]
fn an_edited_line_revokes_the_access_that_the_file_of_another_node_has_given() {
    let strict =
        |rules: &str| format!("user a off >old {rules}\nuser b on >old {rules}\nuser c on >old {rules}");
    let logins = "a:old b:old b:any c:old c:new";

    let mut site = Site::start(3, "secret", &strict(""));
    site.configure(0, "secret", "user a on >old\nuser b on nopass\nuser c on >old >new");
    site.restart(0);
    assert_eq!(site.accepted(0, logins), logins);

    site.configure(1, "secret", &strict("+get"));
    site.restart(1);
    assert_eq!(site.accepted(1, logins), "b:old c:old");
}

/// Regression: all lines shared one version, so after an edit of one, a node overlooked what others had done to the rest.
#[test]
fn the_edit_of_another_line_does_not_hide_the_access_that_the_file_of_another_node_has_given() {
    let mut site = Site::start(3, "secret", "user app off >old\nuser other on >old");
    site.configure(0, "secret", "user app on >old\nuser other on >old");
    site.restart(0);
    site.configure(1, "secret", "user app off >old\nuser other on >old +get");
    site.restart(1);
    assert_eq!(site.accepted(1, "app:old other:old"), "app:old other:old");

    site.configure(1, "secret", "user app off >old +get\nuser other on >old +get");
    site.restart(1);
    assert_eq!(site.accepted(1, "app:old other:old"), "other:old");
}

/// Regression: after the edit of another line, a node overlooked that another one had already added the new user.
#[test]
fn a_new_line_is_applied_once_even_after_the_edit_of_another_line() {
    let mut site = Site::start(3, "secret", "user other on >old");
    site.configure(0, "secret", "user other on >old\nuser app on >old");
    site.restart(0);
    site.call(0, "ACL SETUSER app off");

    site.configure(1, "secret", "user other on >old +get");
    site.restart(1);
    site.configure(1, "secret", "user other on >old +get\nuser app on >old");
    site.restart(1);
    assert_eq!(site.accepted(1, "app:old other:old"), "other:old");
}

/// Regression: `ACL SAVE` left the version of an unchanged line as it was, so its later edit or removal was taken for the
/// one that another node had applied before the save.
#[test]
fn a_revocation_that_was_undone_and_saved_is_applied_when_that_file_gets_it() {
    let revoked = "user a off >old";
    let mut site = Site::start(3, "secret", "user a on >old\nuser b on >old");
    site.call(1, "ACL SAVE");
    site.configure(0, "secret", revoked);
    site.restart(0);
    assert_eq!(site.accepted(1, "a:old b:old"), "");

    site.call(1, "ACL SETUSER a on");
    site.call(1, "ACL SETUSER b on >old");
    site.call(1, "ACL SAVE");
    assert_eq!(site.accepted(1, "a:old b:old"), "a:old b:old");

    site.configure(1, "secret", revoked);
    site.restart(1);
    assert_eq!(site.accepted(1, "a:old b:old"), "");
}

/// Regression: removals were compared with the last edit of any line, so the user was deleted a second time.
#[test]
fn a_removal_is_applied_once_even_after_the_edit_of_another_line() {
    let mut site = Site::start(3, "secret", "user other on >old\nuser app on >old");
    site.configure(0, "secret", "user other on >old");
    site.restart(0);
    site.call(0, "ACL SETUSER app on >new");

    site.configure(1, "secret", "user other on >old +get\nuser app on >old");
    site.restart(1);
    site.configure(1, "secret", "user other on >old +get");
    site.restart(1);
    assert_eq!(site.accepted(1, "app:old app:new"), "app:new");
}

/// Regression: a removal that a node had skipped counted as applied, so the user stayed although no file had it.
#[test]
fn a_skipped_removal_does_not_keep_another_node_from_applying_it() {
    let without_app = "user other on >old";
    let mut site = Site::start(3, "secret", "user other on >old\nuser app on >old");
    site.configure(0, "secret", without_app);
    site.restart(0);
    site.call(1, "ACL LOAD");
    site.call(1, "ACL SETUSER other +get");

    for at in [2, 1] {
        site.configure(at, "secret", without_app);
        site.restart(at);
    }
    assert_eq!(site.accepted(1, "app:old other:old"), "other:old");
}

/// Regression: a removal that another node had applied still counted after the line had been loaded again.
#[test]
fn a_line_that_was_removed_and_loaded_again_can_be_removed_at_a_third_node() {
    let without_app = "user other on >old";
    let mut site = Site::start(3, "secret", "user other on >old\nuser app on >old");
    site.configure(0, "secret", without_app);
    site.restart(0);
    site.call(1, "ACL LOAD");
    assert_eq!(site.accepted(1, "app:old"), "app:old");

    site.configure(2, "secret", without_app);
    site.restart(2);
    assert_eq!(site.accepted(2, "app:old other:old"), "other:old");
}

/// Regression: a node forgot a line whose user a command had deleted, without recording a removal. When the line was
/// added again, the node took it for the one that another node had applied at first.
#[test]
fn a_line_whose_user_was_deleted_by_a_command_can_be_added_again() {
    let with_app = "user other on >old\nuser app on >old";
    let mut site = Site::start(3, "secret", "user other on >old");
    for at in [0, 1] {
        site.configure(at, "secret", with_app);
        site.restart(at);
    }

    site.configure(1, "secret", "user other on >old");
    site.call(1, "ACL DELUSER app");
    site.restart(1);

    site.configure(1, "secret", with_app);
    site.restart(1);
    assert_eq!(site.accepted(1, "app:old"), "app:old");
}

/// Regression: `ACL LOAD` did not record that it had applied the unchanged lines again, so their later edits were taken
/// for changes that another node had already applied.
#[test]
fn a_revocation_that_a_loaded_file_has_undone_is_applied_when_that_file_gets_it() {
    let revoked = "user a off >old\nuser b on >new";
    let logins = "a:old b:old b:new c:old";
    let mut site = Site::start(3, "secret", "user a on >old\nuser b on >old\nuser c on >old");
    site.configure(0, "secret", revoked);
    site.restart(0);
    assert_eq!(site.accepted(0, logins), "b:new");

    site.call(1, "ACL LOAD");
    assert_eq!(site.accepted(1, logins), "a:old b:old c:old");

    site.configure(1, "secret", revoked);
    site.restart(1);
    assert_eq!(site.accepted(1, logins), "b:new");
}

/// Regression: a new node had no record of the line that `ACL SAVE` had written, so it imported `default nopass` for
/// the whole cluster.
#[test]
fn a_new_node_does_not_import_what_was_saved_before_any_user_was_stored() {
    let cluster = Cluster::new(3);
    let file = cluster.data(0).with_extension("acl");
    std::fs::write(&file, "").expect("a file");
    let users = format!("--users-file={}", file.display());
    let founders = format!("--peers=n0={},n1={}", cluster.peers[0], cluster.peers[1]);
    let join = format!("--join={}", cluster.peers[0]);

    let open = [0, 1].map(|number| cluster.start_with(number, &[&users, &founders]));
    assert_eq!(call_with_retry(&mut open[0].connect(), &["ACL", "SAVE"]), Reply::ok());

    let new = cluster.start_with(2, &[&users, &join, "--requirepass=secret"]);
    let mut client = new.connect();
    assert_eq!(call_with_retry(&mut client, &["AUTH", "default", "secret"]), Reply::ok());
    // Unlike a login, a write waits until the node has applied its users file.
    assert_eq!(call_with_retry(&mut client, &["SET", "k", "v"]), Reply::ok());
    assert_ne!(client.call(&["AUTH", "default", "any"]), Reply::ok());
}

/// Regression: the other nodes applied the line `default nopass` that a node without a password had saved.
#[test]
fn saving_to_a_shared_file_at_a_node_without_a_password_opens_no_other_node() {
    let mut site = Site::start(3, "", "");
    site.share_file(1, "secret");
    site.restart(1);

    site.call(0, "ACL SAVE");
    site.restart(1);
    assert_eq!(site.accepted(1, "any secret"), "secret");
}

/// Regression: while no user was stored, the next start imported the saved line `default nopass`.
#[test]
fn a_saved_file_is_not_imported_while_no_user_is_stored() {
    let mut site = Site { nodes: Vec::new(), cluster: Cluster::new(1) };
    std::fs::write(site.file(0, "acl"), "").expect("a file");
    site.share_file(0, "");
    let node = site.launch(0);
    assert_eq!(node.connect().call(&["ACL", "SAVE"]), Reply::ok());
    stop(node);

    site.share_file(0, "secret");
    site.nodes.push(site.launch(0));
    assert_eq!(site.accepted(0, "any secret"), "secret");
}

/// Regression: a save by another node made the whole record look new, so a password of the rollout was applied again.
#[test]
fn saving_to_a_shared_file_during_a_rollout_does_not_repeat_its_password() {
    let mut site = Site::start(3, "old", "");
    site.share_file(1, "old");
    site.restart(1);
    site.call(0, "ACL SETUSER default -flushall");

    site.share_file(0, "new");
    site.restart(0);
    site.call(0, "CONFIG SET requirepass typed");
    site.call(0, "ACL SAVE");

    site.share_file(1, "new");
    site.restart(1);
    assert_eq!(site.accepted(1, "old new typed"), "typed");
}

/// Regression: these commands also marked the node's password as new, so it applied that of the rollout again.
#[test]
fn saving_or_loading_at_a_node_that_is_behind_does_not_repeat_the_password_of_a_rollout() {
    for command in ["ACL SAVE", "ACL LOAD"] {
        let mut site = Site::start(3, "old", "");
        site.call(0, "ACL SETUSER default -flushall");

        site.configure(0, "new", "");
        site.restart(0);
        site.call(0, "CONFIG SET requirepass typed");
        until("the other node has the password", || site.accepted(1, "old new typed") == "typed");

        site.configure(1, "new", "user added on >1");
        site.call(1, command);
        site.restart(1);
        assert_eq!(site.accepted(1, "old new typed"), "typed", "{command}");
    }
}

/// Regression: the backup of a cluster has no records, so the restored node imported the saved line `default nopass`.
#[test]
fn a_restored_node_does_not_import_what_was_saved_before_any_user_was_stored() {
    for count in [1, 3] {
        let cluster = Cluster::new(count);
        let file = cluster.data(0).with_extension("acl");
        std::fs::write(&file, "").expect("a file");
        let users = format!("--users-file={}", file.display());
        let start = |number| cluster.start_with(number, &[&users, "--peers", &cluster.list()]);
        let nodes: Vec<Node> = (0..count).map(start).collect();
        wait_formed(&nodes);
        assert_eq!(call_with_retry(&mut nodes[0].connect(), &["ACL", "SAVE"]), Reply::ok());

        let backup = cluster.data(0).with_extension("backup").display().to_string();
        let output = run(program().args(["backup", &backup, "--server", &nodes[0].resp.to_string()]));
        assert!(output.status.success(), "{output:?}");

        let restored =
            Node::start(&cluster.data(9), &["--restore-from", &backup, &users, "--requirepass=secret"]);
        assert_ne!(restored.connect().call(&["AUTH", "default", "any"]), Reply::ok());
        assert_eq!(restored.connect().call(&["AUTH", "default", "secret"]), Reply::ok());
    }
}

/// Regression: the saved line counted as applied after the reset had deleted the stored user, so the server needed no
/// password once `requirepass` was removed.
#[test]
fn the_password_in_the_file_takes_over_from_a_removed_requirepass() {
    let mut site = Site::start(1, "secret", "");
    site.call(0, "ACL SAVE");
    stop(site.nodes.remove(0));
    let config = format!("--config={}", site.file(0, "toml").display());
    site.nodes.push(Node::start(&site.cluster.data(0), &[&config, "--reset-default-user"]));

    site.share_file(0, "");
    site.restart(0);
    assert_eq!(site.accepted(0, "any secret"), "secret");
}

/// Regression: a restore removed the record of the credentials together with the state of the cluster.
#[test]
fn a_restored_node_applies_a_changed_password() {
    let site = Site::start(1, "old", "");
    site.call(0, "ACL SETUSER default -flushall");
    let backup = site.file(0, "backup").display().to_string();
    let server = format!("redis://default:old@{}", site.nodes[0].resp);
    let output = run(program().args(["backup", &backup, "--server", &server]));
    assert!(output.status.success(), "{output:?}");

    let restored = Node::start(&site.cluster.data(9), &["--restore-from", &backup, "--requirepass", "new"]);
    assert_ne!(restored.connect().call(&["AUTH", "old"]), Reply::ok());
    assert_eq!(restored.connect().call(&["AUTH", "new"]), Reply::ok());
}

/// Regression: `/readyz` did not wait for the users file, so a load balancer sent clients that were refused.
#[test]
fn a_node_is_ready_only_once_it_has_applied_its_users_file() {
    let mut site = Site::start(3, "", "");
    for password in 1..=3 {
        stop(site.nodes.remove(0));
        site.configure(0, "", &format!("user app on >{password}"));
        site.nodes.insert(0, site.launch(0));

        until("the node is ready", || site.nodes[0].http("GET /readyz", b"").status == 200);
        let reply = site.nodes[0].connect().call(&["INFO", "cluster"]);
        assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
    }
}

#[test]
fn a_password_that_was_added_by_command_leaves_the_old_one_valid() {
    let mut site = Site::start(1, "old", "");
    site.call(0, "ACL SETUSER default >new");
    site.configure(0, "new", "");
    site.restart(0);
    assert_eq!(site.accepted(0, "old new"), "old new");

    site.configure(0, "", "");
    site.restart(0);
    assert_eq!(site.accepted(0, "old new"), "old");
}

#[test]
fn settings_that_do_not_protect_the_node_are_logged() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("users");
    let flags = ["--users-file", file.to_str().unwrap(), "--requirepass"];
    for (name, users, password, warning) in [
        ("empty", "", "", "clients need no password"),
        ("other", "user default on >other", "secret", "`requirepass` is not a password"),
    ] {
        std::fs::write(&file, users).unwrap();
        let (node, mut log) =
            Node::start_that_logs(&folder.path().join(name), &[&flags[..], &[password]].concat());
        node.connect().call(&["PING"]);
        // The end of the log makes the test fail instead of hang.
        node.signal("TERM");
        log.wait_for(&["WARN", warning]);
    }
}

/// Regression test: only a change of the stored users or `CONFIG SET` revoked tokens.
#[test]
fn a_token_stays_revoked_when_a_former_password_returns_to_the_settings() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("password");
    std::fs::write(&file, "first").unwrap();
    let node = Node::start(&folder.path().join("data"), &["--requirepass-file", file.to_str().unwrap()]);

    let login =
        http(node.http, "POST /v1/session", &["Content-Type: application/json"], br#"{"password": "first"}"#);
    let login: serde_json::Value = serde_json::from_slice(&login.raw).unwrap();
    let authorization = format!("Authorization: Bearer {}", login["token"].as_str().unwrap());

    for password in ["second", "first"] {
        std::fs::write(&file, password).unwrap();
        node.signal("HUP");
        until("the password is applied", || node.connect().call(&["AUTH", password]) == Reply::ok());
    }
    assert_eq!(http(node.http, "GET /v1/status", &[&authorization], b"").status, 401);
}
