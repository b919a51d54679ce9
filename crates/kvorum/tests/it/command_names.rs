//! Keeps knowledge about individual commands in the command table (see `docs/internals/adding-a-command.md`), by
//! rejecting comparisons of command names in `execute`, `node` and `server`.

use crate::tidy::{root, sources};

/// The comparisons of command names that are still tolerated, each as a file and a part of the line. The list
/// may only become shorter.
const STILL_COMPARED: &[(&str, &str)] = &[
    ("node/src/available/serve.rs", "conflicts"),
    ("server/src/acl/mod.rs", "debug|"),
    ("server/src/clients/monitors.rs", "AUTH"),
    ("server/src/clients/monitors.rs", "HELLO"),
    ("server/src/session/commands/pubsub.rs", "ping"),
    ("server/src/session/dispatch.rs", "ping"),
    ("server/src/session/rights.rs", "ping"),
    // The Sentinel listener compares names because its commands are not in the command table.
    ("server/src/sentinel/connection.rs", "let is = "),
    // This comparison looks up statistics by name, and mentions no particular command.
    ("server/src/observe/command_stats.rs", "counters.spec.name == spec.name"),
];

/// The source expressions that denote a command's name in the crates `node` and `server`.
const NAMES: &[&str] = &["spec.name", "command.name", "sub.name", "args.name()"];

/// The source text that, directly before or after a command's name, makes the name an operand of a
/// comparison.
const BEFORE: &[&str] = &["==", "!=", "match", "match (", "matches!(", "matches!((", "contains(&", "_case("];
const AFTER: &[&str] = &["==", "!=", ".eq", ".starts_with", ".ends_with", ".contains", ".strip_"];

fn compares_a_name(line: &str) -> bool {
    let is_path = |char: char| char.is_alphanumeric() || matches!(char, '_' | '.' | '*');
    let mut names = NAMES.iter().flat_map(|name| line.match_indices(name));
    names.any(|(at, name)| {
        let before = line[..at].trim_end_matches(is_path).trim_end();
        let after = line[at + name.len()..].trim_start_matches(".as_bytes()").trim_start();
        BEFORE.iter().any(|text| before.ends_with(text)) || AFTER.iter().any(|text| after.starts_with(text))
    })
}

/// Returns the lines outside tests that compare a name, each with its file's path below `crates`.
fn comparisons() -> Vec<(String, String)> {
    let (crates, mut found) = (root().join("crates"), Vec::new());
    for file in
        ["execute/src", "node/src", "server/src"].iter().flat_map(|folder| sources(&crates.join(folder)))
    {
        let path = file.strip_prefix(&crates).expect("a file of a crate").display().to_string();
        if path.ends_with("tests.rs") || path.contains("/tests/") {
            continue;
        }
        let text = std::fs::read_to_string(&file).expect("a source file");
        let code = text.lines().take_while(|line| *line != "mod tests {").map(str::trim);
        let comparing = code.filter(|line| !line.starts_with("//") && compares_a_name(line));
        found.extend(comparing.map(|line| (path.clone(), line.to_owned())));
    }
    found
}

#[test]
fn node_and_server_do_not_compare_command_names() {
    let mut found = comparisons();
    for (file, part) in STILL_COMPARED {
        let at = found.iter().position(|(path, line)| path == file && line.contains(part));
        found.remove(at.unwrap_or_else(|| panic!("{file} no longer has `{part}`: remove the exception")));
    }
    assert!(found.is_empty(), "add a flag or field to CommandSpec instead of comparing names: {found:#?}");
}

#[test]
fn only_comparisons_of_a_name_are_detected() {
    for (line, is_comparison) in [
        (r#"if request.spec.name == "get" {"#, true),
        (r#"if "get" != command.name {"#, true),
        ("match (command.spec.name, reply) {", true),
        (r#"matches!(spec.name, "get" | "set")"#, true),
        ("POPS.contains(&request.spec.name)", true),
        (r#"spec.name.starts_with("flush")"#, true),
        (r#"args.name().eq_ignore_ascii_case(b"GET")"#, true),
        (r#"spec.name.as_bytes() == b"get""#, true),
        ("facts.last_command = spec.name;", false),
        ("let name = command.name.to_ascii_uppercase();", false),
    ] {
        assert_eq!(compares_a_name(line), is_comparison, "{line}");
    }
}
