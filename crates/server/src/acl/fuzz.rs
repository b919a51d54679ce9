//! A fuzz target for ACL rules as they arrive from administrators, ACL files and other nodes. Any bytes must
//! yield rules or an error, and rules must keep their meaning when they are listed, stored or sent with a
//! script.

use super::user::{User, merge_selectors, words};
use super::{Namespace, Rights, file};
use kvorum_model::{Args, resolve};
use kvorum_node::NamespaceId;

/// Data commands that together exercise every branch of the permission check.
const CALLS: [&str; 9] = [
    "GET a",
    "SET a b GET",
    "MGET a app:1",
    "BITFIELD app:1 GET u8 0",
    "COPY a app:1",
    "RANDOMKEY",
    "EVAL x 1 a",
    "DELEX a",
    "XREADGROUP GROUP g c STREAMS a app:1 0 0",
];

/// Reads the input as an ACL file, as stored rules, and rule by rule.
pub(crate) fn rules(bytes: &[u8]) {
    for (name, text) in file::parse(bytes, "").unwrap_or_default() {
        check(&name, &User::stored(&text));
    }
    check(b"u", &User::stored(bytes));
    let mut user = User::default();
    for rule in merge_selectors(words(bytes)).unwrap_or_default() {
        // A rule that is refused changes nothing.
        let former = user.clone();
        if user.apply(&rule).is_err() {
            assert_eq!(user, former, "{}", rule.escape_ascii());
        }
    }
    check(b"u", &user);
}

fn check(name: &[u8], user: &User) {
    let text = user.text();
    let again = User::stored(&text);
    assert_eq!(again.text(), text, "{}", text.escape_ascii());
    let (rights, same) = (Rights::new(name, user), Rights::new(name, &again));
    let in_scripts = rights.script_rules().map(|rules| Rights::of_script(rules, "0"));
    for line in CALLS {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let Ok(spec) = resolve(Args::new(&words)) else { continue };
        let here = Namespace { id: NamespaceId::ZERO, name: &|| "0".to_owned() };
        let may = |rights: &Rights| rights.check(spec, Args::new(&words), here).is_ok();
        assert_eq!(may(&same), may(&rights), "{line}: {}", text.escape_ascii());
        let in_script = in_scripts.as_ref().is_none_or(may);
        assert_eq!(in_script, may(&rights), "{line} in a script: {}", text.escape_ascii());
    }
}
