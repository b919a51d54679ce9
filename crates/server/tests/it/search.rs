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

/// Regression test: the numbers were clamped and truncated, so the document was found at the place of another vector.
#[test]
fn a_vector_whose_numbers_do_not_fit_its_integer_type_is_not_indexed() {
    crate::long_scripts::on_one_node_and_on_three(|server| {
        server.connect().script(&[
            ("FT.CREATE i ON JSON SCHEMA $ AS v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2", "+OK|"),
            ("JSON.SET large $ [300,1]", "+OK|"),
            ("JSON.SET fraction $ [1,1.5]", "+OK|"),
            ("JSON.SET fits $ [-128,127]", "+OK|"),
            ("FT.SEARCH i * NOCONTENT", "*2|:1|$4|fits|"),
        ]);
    });
}
