//! Checks that the manual pages that are generated from the command table are current.

use std::path::Path;

fn assert_current(name: &str, wanted: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(name);
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&path, wanted).unwrap();
    }
    let found = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(found == wanted, "docs/{name} is stale: UPDATE_DOCS=1 cargo test -p kvorum-model");
}

#[test]
fn coming_from_redis_is_current() {
    assert_current("guide/coming-from-redis.md", &kvorum_model::coming_from_redis());
}

#[test]
fn the_command_reference_is_current() {
    assert_current("reference/commands.md", &kvorum_model::command_reference());
}
