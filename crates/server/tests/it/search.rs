//! The commands that define search indexes.

use crate::client::start;

/// Regression test: `FT.CREATE` accepted `CASESENSITIVE` for a `TEXT` field, whose searches ignore case.
#[test]
fn a_text_field_cannot_be_case_sensitive() {
    let server = start();
    let mut client = server.connect();

    let refusal = "-ERR CASESENSITIVE for the TEXT field a is not supported|";
    client.script(&[
        ("FT.CREATE items SCHEMA a TEXT CASESENSITIVE", refusal),
        ("FT.CREATE items SCHEMA b TAG a TEXT SORTABLE casesensitive", refusal),
        ("FT._LIST", "*0|"),
    ]);

    // Options that cannot change a result remain accepted.
    let harmless = "FT.CREATE items SCHEMA a TEXT b TAG CASESENSITIVE NOSTEM c NUMERIC CASESENSITIVE";
    assert_eq!(client.call(harmless), "+OK|");
}
