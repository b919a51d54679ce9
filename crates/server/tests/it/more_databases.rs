//! Numbered databases beyond 15.

use crate::client::{start_in, start_with};
use crate::cluster::Cluster;
use std::sync::Arc;

#[test]
fn the_setting_adds_databases_that_behave_like_the_others() {
    let server = start_with(|settings| settings.databases = 24);
    let mut client = server.connect();
    client.script(&[
        ("CONFIG GET databases", "*2|$9|databases|$2|24|"),
        ("SELECT 24", "-ERR DB index is out of range|"),
        ("SELECT 23", "+OK|"),
        ("SET flushed 1", "+OK|"),
        ("SELECT 0", "+OK|"),
        ("FLUSHALL", "+OK|"),
        ("SET kept 1", "+OK|"),
        ("MOVE kept 23", ":1|"),
    ]);
    assert!(client.call("INFO keyspace").contains("db23:keys=1,"));
    let folder = Arc::clone(&server.folder);
    drop((client, server));
    start_in(folder, |_| {}).connect().script(&[("SELECT 23", "+OK|"), ("KEYS *", "*1|$4|kept|")]);
}

#[test]
fn flushall_needs_the_added_databases_too() {
    let server = start_with(|settings| settings.databases = 17);
    let (mut admin, mut user) = (server.connect(), server.connect());
    let allow = |count: u16| {
        let numbers: Vec<String> = (0..count).map(|number| number.to_string()).collect();
        format!("ACL SETUSER app on nopass +@all ~* db={}", numbers.join(","))
    };
    admin.script(&[("SELECT 16", "+OK|"), (&allow(16), "+OK|")]);
    user.script(&[("AUTH app any", "+OK|")]);
    assert!(user.call("FLUSHALL").starts_with("-NOPERM") && user.call("SELECT 16").starts_with("-NOPERM"));
    admin.script(&[(&allow(17), "+OK|")]);
    user.script(&[("SELECT 16", "+OK|"), ("SET a 1", "+OK|"), ("FLUSHALL", "+OK|")]);
}

#[test]
fn an_added_database_exists_on_every_node() {
    let cluster = Cluster::new();
    cluster.connect(0).script(&[("SET first 1", "+OK|"), ("NAMESPACE CREATE 200", "+OK|")]);
    let mut writer = cluster.connect(1);
    writer.script(&[("SELECT 200", "+OK|"), ("SET a 1", "+OK|")]);
    cluster.connect(2).script(&[("FLUSHALL", "+OK|")]);
    writer.script(&[("EXISTS a", ":0|")]);
}
