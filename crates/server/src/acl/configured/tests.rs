//! The rule for credentials, applied to the users of an imagined cluster.

use super::super::file::parse;
use super::*;
use crate::settings::ServerSettings;
use kvorum_node::{Users, UsersChange};

#[derive(Default)]
struct Cluster(Users);

/// Returns a node that has just joined.
fn new_node() -> Reader {
    Reader { record: None, is_alone: false, is_clustered: true, may_store_open_default: true }
}

impl Cluster {
    fn store(&mut self, mut rows: Rows) {
        let table = UserTable::of(&self.0);
        for (name, rules) in &mut rows {
            if let Some(rules) = rules {
                *rules = Text::of(&table.stored_rules(&name.0, &rules.0));
            }
        }
        self.0.apply(&UsersChange { seen: self.0.version, rows, next: None }).unwrap();
    }

    /// Replaces or creates users, as `ACL SETUSER` does.
    fn set(&mut self, lines: &str) {
        let users = parse(lines.as_bytes(), "").unwrap().into_iter();
        self.store(users.map(|(name, rules)| (Text(name), Some(Text::of(&rules)))).collect());
    }

    /// Lets a node read its settings. An empty password stands for none.
    fn read(&mut self, node: &mut Reader, password: &str, file: &str) -> Result<(), String> {
        let password = (!password.is_empty()).then(|| hash(password.as_bytes()));
        let configured = Configured { password, users: Some(parse(file.as_bytes(), "").unwrap()) };

        self.store(configured.changes(&UserTable::of(&self.0), node)?);
        assert!(configured.changes(&UserTable::of(&self.0), node)?.is_empty(), "one change is enough");
        node.record.get_or_insert_default().note(&configured);
        Ok(())
    }

    /// Returns those of the logins, written as `user:password` or `password`, that a node without `requirepass` accepts.
    fn accepted(&self, logins: &str) -> String {
        let table = UserTable::of(&self.0);
        let is_accepted = |login: &&str| {
            let (user, password) = login.split_once(':').unwrap_or(("default", login));
            table.log_in(&ServerSettings::default(), user.as_bytes(), password.as_bytes()).is_some()
        };
        Vec::from_iter(logins.split(' ').filter(is_accepted)).join(" ")
    }
}

#[test]
fn a_rollout_is_applied_once_and_can_be_reverted() {
    let mut cluster = Cluster::default();
    let [mut first, mut second] = [new_node(), new_node()];
    cluster.read(&mut first, "old", "user gone on >1").unwrap();
    cluster.read(&mut second, "old", "user gone on >1").unwrap();
    cluster.set("user typed on >1");

    let logins = "old new set gone:1 app:1 app:2 typed:1";
    cluster.read(&mut first, "new", "user app on >1").unwrap();
    cluster.read(&mut second, "old", "user gone on >1").unwrap();
    assert_eq!(cluster.accepted(logins), "new app:1 typed:1", "unchanged settings undo nothing");

    cluster.set("user default on >set\nuser app on >2");
    cluster.read(&mut second, "new", "user app on >1").unwrap();
    cluster.read(&mut new_node(), "new", "user app on >1").unwrap();
    assert_eq!(cluster.accepted(logins), "set app:2 typed:1", "the rollout undoes no command");

    cluster.read(&mut second, "old", "user gone on >1").unwrap();
    assert_eq!(cluster.accepted(logins), "old gone:1 typed:1");
}

#[test]
fn a_node_deletes_the_users_of_a_file_that_it_has_never_read() {
    let mut cluster = Cluster::default();
    let [mut first, mut second] = [new_node(), new_node()];
    cluster.read(&mut first, "secret", "").unwrap();
    cluster.read(&mut second, "secret", "").unwrap();

    cluster.read(&mut first, "secret", "user gone on >1").unwrap();
    cluster.read(&mut second, "secret", "user app on >1").unwrap();
    assert_eq!(cluster.accepted("gone:1 app:1"), "app:1");
}

#[test]
fn a_new_node_must_agree_with_the_cluster() {
    let mut cluster = Cluster::default();
    cluster.read(&mut new_node(), "old", "user app on >1").unwrap();

    assert_eq!(cluster.read(&mut new_node(), "new", "user app on >1").unwrap_err(), OTHER_PASSWORD);
    for file in ["", "user app on >2", "user app on >1\nuser more on >1"] {
        assert_eq!(cluster.read(&mut new_node(), "old", file).unwrap_err(), OTHER_FILE);
    }

    cluster.set("user default on >old >new");
    cluster.read(&mut new_node(), "new", "user app on >1").unwrap();
    cluster.read(&mut new_node(), "", "user app on >1").unwrap();
    assert_eq!(cluster.accepted("old new any"), "old new");
}

#[test]
fn settings_with_a_password_never_leave_the_cluster_open() {
    for (password, file) in [("secret", ""), ("", "user default on >secret")] {
        let mut cluster = Cluster::default();
        let mut node = new_node();
        cluster.read(&mut node, password, file).unwrap();

        cluster.set("user default on nopass");
        cluster.read(&mut node, password, file).unwrap();
        assert_eq!(cluster.accepted("secret any"), "secret");

        cluster.read(&mut node, "", "").unwrap();
        assert_eq!(cluster.accepted("secret any"), "secret");
    }
}

#[test]
fn an_edit_of_the_file_does_not_bring_back_a_replaced_requirepass() {
    let mut cluster = Cluster::default();
    let mut node = new_node();
    cluster.read(&mut node, "old", "user default on >old").unwrap();
    cluster.read(&mut node, "new", "user default on >old").unwrap();

    let edited = "user default on >old\nuser app on >1";
    assert_eq!(cluster.read(&mut node, "new", edited).unwrap_err(), TWO_PASSWORDS);
    assert_eq!(cluster.accepted("old new app:1"), "new");
}

#[test]
fn a_saved_file_is_no_edit_for_the_nodes_that_share_it() {
    let mut cluster = Cluster::default();
    let mut node = new_node();
    cluster.read(&mut node, "secret", "").unwrap();
    cluster.set("user app on >1");

    let saved = "user default on >secret ~* &* +@all\nuser app on >1";
    cluster.store(rows_of_save(&UserTable::of(&cluster.0), &parse(saved.as_bytes(), "").unwrap(), true));
    cluster.set("user app on >2");
    cluster.read(&mut node, "secret", saved).unwrap();
    assert_eq!(cluster.accepted("app:1 app:2"), "app:2");

    cluster.read(&mut node, "secret", "").unwrap();
    assert_eq!(cluster.accepted("app:1 app:2 secret"), "secret");
}

/// Returns a node with the record that release 0.5.0 has written for `requirepass = old` and `user app on >1`.
fn upgraded_node() -> Reader {
    let entry = |hash: String| {
        format!(r#"{{"hash":"{hash}","passwords":"","is_on":true,"applied_in":1,"recorded_in":1}}"#)
    };
    let password = entry(hash(b"old"));
    let app = entry(hash(format!("on #{} resetchannels -@all", hash(b"1")).as_bytes()));
    let record = format!(
        r#"{{"version":1,"password_version":1,"agreed_in":0,"password":{password},"users":{{"app":{app}}},"removals":[]}}"#
    );
    Reader {
        record: Some(serde_json::from_str(&record).unwrap()),
        may_store_open_default: false,
        ..new_node()
    }
}

#[test]
fn an_upgrade_stores_the_password_and_applies_only_changed_settings() {
    for (password, file, accepted) in [
        ("old", "user app on >1", "old app:2 typed:1"),
        ("", "user app on >1", "old app:2 typed:1"),
        ("new", "", "new typed:1"),
    ] {
        let mut cluster = Cluster::default();
        cluster.set("user app on >2\nuser typed on >1");
        cluster.read(&mut upgraded_node(), password, file).unwrap();
        assert_eq!(cluster.accepted("old new app:1 app:2 typed:1"), accepted);
    }
}

#[test]
fn a_node_without_a_password_does_not_open_the_nodes_of_an_earlier_release() {
    let mut cluster = Cluster::default();
    let mut node = Reader { may_store_open_default: false, ..new_node() };
    cluster.read(&mut node, "", "user app on >1").unwrap();
    assert!(UserTable::of(&cluster.0).default_follows_settings());
}

/// Regression test: only the users with the mark of the file were deleted.
#[test]
fn a_user_that_was_created_again_is_deleted_with_its_line() {
    let mut cluster = Cluster::default();
    let mut node = new_node();
    cluster.read(&mut node, "secret", "user app on >1").unwrap();
    cluster.store(Rows::from([(Text::of(b"app"), None)]));
    cluster.set("user app on >1");

    cluster.read(&mut node, "secret", "").unwrap();
    assert_eq!(cluster.accepted("app:1 secret"), "secret");
}

/// Regression test: the file of the new node counted as the cluster's first one, and brought a deleted user back.
#[test]
fn a_new_node_adds_no_users_to_those_of_an_earlier_release() {
    let mut cluster = Cluster::default();
    cluster.set("user app on >1");

    let mut node = Reader { may_store_open_default: false, ..new_node() };
    assert_eq!(cluster.read(&mut node, "", "user app on >1\nuser deleted on >1").unwrap_err(), OTHER_FILE);
    cluster.read(&mut node, "", "user app on >1").unwrap();
}

/// Regression test: such a file had other rules after the upgrade, so it was applied like an edited one.
#[test]
fn a_file_cannot_repeat_the_rule_for_namespaces() {
    for rules in ["db=0 +get DB=1", "(db=0 db=1)"] {
        let error = parse(format!("user app {rules}").as_bytes(), "").unwrap_err();
        assert!(error.contains("as in db=0,1"), "{error}");
    }
    parse(b"user app db=0 (db=1) (db=2,3)", "").unwrap();
}
