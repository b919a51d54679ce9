//! Checks of the source tree that the compiler does not make: the allowed dependencies between crates, their
//! licences, and the project's conventions.

use cargo_metadata::{DependencyKind, Metadata, MetadataCommand};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The allowed dependencies, as drawn in `docs/internals/architecture.md`: each crate with the workspace crates that it
/// may depend on.
const ARROWS: &[(&str, &[&str])] = &[
    ("kvorum", &["kvorum-server", "kvorum-node", "kvorum-engine", "kvorum-transfer"]),
    ("kvorum-transfer", &["kvorum-model"]),
    ("kvorum-server", &["kvorum-model", "kvorum-node", "kvorum-standby"]),
    (
        "kvorum-standby",
        &["kvorum-node", "kvorum-execute", "kvorum-history", "kvorum-catalog", "kvorum-model"],
    ),
    (
        "kvorum-node",
        &[
            "kvorum-execute",
            "kvorum-leaderless",
            "kvorum-commit",
            "kvorum-control",
            "kvorum-history",
            "kvorum-replica",
            "kvorum-transport",
            "kvorum-catalog",
            "kvorum-script",
            "kvorum-sync",
            "kvorum-engine",
            "kvorum-model",
        ],
    ),
    (
        "kvorum-leaderless",
        &[
            "kvorum-control",
            "kvorum-transport",
            "kvorum-catalog",
            "kvorum-sync",
            "kvorum-engine",
            "kvorum-model",
        ],
    ),
    (
        "kvorum-execute",
        &[
            "kvorum-catalog",
            "kvorum-commit",
            "kvorum-history",
            "kvorum-replica",
            "kvorum-script",
            "kvorum-sync",
            "kvorum-engine",
            "kvorum-model",
        ],
    ),
    ("kvorum-control", &["kvorum-catalog", "kvorum-sync", "kvorum-engine"]),
    ("kvorum-commit", &["kvorum-sync"]),
    ("kvorum-history", &["kvorum-catalog", "kvorum-engine", "kvorum-model"]),
    (
        "kvorum-replica",
        &["kvorum-catalog", "kvorum-commit", "kvorum-history", "kvorum-sync", "kvorum-engine"],
    ),
    ("kvorum-transport", &["kvorum-sync"]),
    ("kvorum-catalog", &["kvorum-sync", "kvorum-engine", "kvorum-model"]),
    ("kvorum-testkit", &[]),
    ("kvorum-load", &[]),
    ("kvorum-sim", &["kvorum-sync"]),
    ("kvorum-trial", &["kvorum-world", "kvorum-guest"]),
    ("kvorum-guest", &["kvorum-world"]),
    ("kvorum-world", &[]),
    ("kvorum-script", &["kvorum-model"]),
    ("kvorum-engine", &[]),
    ("kvorum-sync", &[]),
    ("kvorum-model", &[]),
];

/// Licences that a dependency may be used under, as `deny.toml` lists them.
const LICENCES: &[&str] = &[
    "MIT",
    "Apache-2.0",
    "Apache-2.0 WITH LLVM-exception",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "ISC",
    "Unicode-3.0",
    "Zlib",
    "CC0-1.0",
    "BSL-1.0",
    "CDLA-Permissive-2.0",
    "Unlicense",
    "0BSD",
    "MIT-0",
];

const LINES_PER_FILE_MAX: usize = 600;

/// Retired words, each with its standard replacement (`docs/reference/glossary.md`). They are refused in identifiers,
/// comments and strings alike.
const RETIRED: &[(&str, &str)] = &[
    ("reign", "epoch"),
    ("reigns", "epochs"),
    ("heir", "transfer target"),
    ("stranger", "unauthenticated peer"),
    ("strangers", "unauthenticated peers"),
    ("whoever", "the caller, the leader, the node …"),
    ("nobody", "no caller, no node …"),
    ("somebody", "a caller, a node …"),
    ("anybody", "any caller, any node …"),
    ("planted", "mutation"),
    ("doubt", "stale"),
    ("doubts", "is stale"),
    ("awake", "holds its liveness lease"),
    ("asleep", "suspended"),
    ("in touch", "holds its liveness lease"),
    ("out of touch", "isolated"),
    ("mend", "repair"),
    ("mends", "repairs"),
    ("mending", "repair"),
    ("company", "a second node"),
    ("hand over", "transfer leadership, hand off entries"),
    ("hands over", "transfers leadership, hands off entries"),
    ("handed over", "transferred, handed off"),
    ("lets go", "drops, releases"),
    ("let go", "drop, release"),
    ("stands still", "is halted, is paused"),
    ("standing still", "halted, paused"),
    ("fenced", "quarantined"),
    ("commit point", "commit index"),
    ("tiny log", "log index"),
    ("under way", "in flight"),
    ("losers", "siblings"),
    ("patience", "timeout"),
];

/// Files and directories that may use a retired word, with the word; `*` for all of them. The list may only
/// become shorter.
const RETIRED_STILL_USED: &[(&str, &str)] = &[
    ("crates/kvorum/tests/it/tidy.rs", "*"),
    // This banned word is the key of a row stored on disk, so it cannot be renamed.
    ("crates/leaderless/src/rebuild_state.rs", "awake"),
];

fn metadata() -> Metadata {
    MetadataCommand::new().manifest_path(root().join("Cargo.toml")).exec().expect("cargo metadata")
}

pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().expect("the workspace root")
}

#[test]
fn crates_depend_only_on_the_allowed_crates() {
    let allowed: BTreeMap<_, _> = ARROWS.iter().copied().collect();
    for package in metadata().workspace_packages() {
        let may = allowed.get(package.name.as_str());
        let may = may.unwrap_or_else(|| panic!("{} has no row in ARROWS", package.name));
        for dependency in &package.dependencies {
            let ours = dependency.name.starts_with("kvorum");
            let counts = dependency.kind == DependencyKind::Normal;
            if ours && counts && dependency.name != package.name.as_str() {
                assert!(
                    may.contains(&dependency.name.as_str()),
                    "{} may not depend on {}",
                    package.name,
                    dependency.name
                );
            }
        }
    }
}

#[test]
fn every_dependency_has_a_licence_from_the_list() {
    for package in &metadata().packages {
        let licence = package.license.clone().unwrap_or_default().replace('/', " OR ");
        let fits = |one: &str| LICENCES.contains(&one.trim().trim_matches(['(', ')']).trim());
        // A licence expression is acceptable if each of its `AND` parts offers a licence from the list.
        let mut parts = licence.split(" AND ");
        assert!(
            !licence.is_empty() && parts.all(|part| part.split(" OR ").any(fits)),
            "{} {} has the licence {licence:?}",
            package.name,
            package.version
        );
    }
}

#[test]
fn every_direct_dependency_is_explained() {
    let explained =
        std::fs::read_to_string(root().join("docs/dependencies.md")).expect("docs/dependencies.md");
    for package in metadata().workspace_packages() {
        for dependency in &package.dependencies {
            let name = &dependency.name;
            assert!(
                name.starts_with("kvorum") || explained.contains(&format!("| `{name}` |")),
                "{name} (of {}) has no row in docs/dependencies.md",
                package.name
            );
        }
    }
}

#[test]
fn files_are_small_and_hold_no_unfinished_work() {
    let words =
        [concat!("todo", "!("), concat!("unimplemented", "!("), concat!("FIX", "ME"), concat!("XX", "X:")];
    for file in sources(&root().join("crates")) {
        let text = std::fs::read_to_string(&file).expect("a source file");
        let lines = text.lines().count();
        assert!(lines <= LINES_PER_FILE_MAX, "{} has {lines} lines", file.display());
        for word in words {
            assert!(!text.contains(word), "{} contains {word}", file.display());
        }
    }
}

/// Regression: `ACL SAVE` and `CONFIG REWRITE` renamed their files without syncing the directory.
#[test]
fn files_are_replaced_only_through_the_engine() {
    // `transfer` cannot depend on the engine, and has a function of its own. The simulation acts as the disk.
    let allowed =
        ["engine/src/fs/std.rs", "transfer", "trial", "world"].map(|path| root().join("crates").join(path));
    let is_product = |file: &PathBuf| {
        let name = file.strip_prefix(root()).expect("a file of the workspace");
        !name.to_string_lossy().contains("test") && !allowed.iter().any(|path| file.starts_with(path))
    };
    for file in sources(&root().join("crates")).into_iter().filter(is_product) {
        let text = std::fs::read_to_string(&file).expect("a source file");
        let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        assert!(!product.contains("fs::rename("), "{}: use `replace_file`, which is durable", file.display());
    }
}

/// Returns the words of a text in lower case, with a space around each. Identifiers are split into their
/// words.
fn words(text: &str) -> String {
    let mut words = String::from(" ");
    let mut before = ' ';
    for char in text.chars() {
        let begins = char.is_ascii_uppercase() && before.is_ascii_lowercase();
        if (begins || !char.is_ascii_alphabetic()) && !words.ends_with(' ') {
            words.push(' ');
        }
        if char.is_ascii_alphabetic() {
            words.push(char.to_ascii_lowercase());
        }
        before = char;
    }
    words + " "
}

#[test]
fn retired_words_stay_retired() {
    let mut found = Vec::new();
    for file in sources(&root().join("crates")) {
        let name = file.strip_prefix(root()).expect("a file of the workspace");
        let exceptions: Vec<&str> = RETIRED_STILL_USED
            .iter()
            .filter(|(path, _)| name.starts_with(path))
            .map(|(_, word)| *word)
            .collect();
        let text = std::fs::read_to_string(&file).expect("a source file");
        for (line, text) in (1..).zip(text.lines()) {
            let words = words(text);
            for (word, instead) in RETIRED {
                let is_used = words.contains(&format!(" {word} "));
                if is_used && !exceptions.contains(word) && !exceptions.contains(&"*") {
                    found.push(format!("{}:{line}: `{word}`: {instead}", name.display()));
                }
            }
        }
    }
    assert!(found.is_empty(), "retired words:\n{}", found.join("\n"));
}

pub(crate) fn sources(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).expect("a folder of the workspace") {
        let path = entry.expect("a folder entry").path();
        if path.is_dir() && path.file_name().is_some_and(|name| name != "target") {
            found.extend(sources(&path));
        } else if path.extension().is_some_and(|ending| ending == "rs") {
            found.push(path);
        }
    }
    found
}

/// The APIs that would turn text into markup or code. The browser also refuses them, under the policy in
/// `crates/server/src/http/console.rs`.
const MARKUP: &[&str] = &[
    "innerHTML",
    "outerHTML",
    "insertAdjacentHTML",
    "dangerouslySetInnerHTML",
    "setHTML",
    "createContextualFragment",
    "document.write",
    "srcdoc",
    "javascript:",
    "eval(",
    "Function(",
    "<style",
];

#[test]
fn the_console_never_turns_text_into_markup() {
    let folder = root().join("crates/server/console");
    let mut files = 0;
    for entry in std::fs::read_dir(folder).expect("the console's folder") {
        let path = entry.expect("a folder entry").path();
        if !path.extension().is_some_and(|ending| ending == "js" || ending == "html") {
            continue;
        }
        files += 1;
        let text = std::fs::read_to_string(&path).expect("a source file");
        assert!(text.lines().count() <= LINES_PER_FILE_MAX, "{} is too long", path.display());
        for word in MARKUP {
            assert!(!text.contains(word), "{} contains {word}", path.display());
        }
        // Handlers are functions, never text: onClick=${…}, not onclick="…".
        let is_inline = |word: &str| word.starts_with("on") && (word.contains("=\"") || word.contains("='"));
        assert!(!text.split_whitespace().any(is_inline), "{} has an inline handler", path.display());
    }
    assert!(files > 10, "only {files} files");
}

/// Every test that `docs/reference/consistency.md` cites as proof exists: crate, file and function.
#[test]
fn the_guarantees_name_tests_that_exist() {
    let page = std::fs::read_to_string(root().join("docs/reference/consistency.md"))
        .expect("docs/reference/consistency.md");
    let mut named = 0;
    for (file, test) in page.split('`').skip(1).step_by(2).filter_map(|code| code.split_once("::")) {
        named += 1;
        let (owner, rest) = file.split_once('/').unwrap_or_else(|| panic!("{file} names no crate"));
        let candidates = [format!("crates/{owner}/tests/it/{rest}.rs"), format!("crates/{owner}/{rest}.rs")];
        let text = candidates.iter().find_map(|path| std::fs::read_to_string(root().join(path)).ok());
        let text = text.unwrap_or_else(|| panic!("neither of {candidates:?} is there"));
        assert!(text.contains(&format!("fn {test}(")), "{file} has no test {test}");
    }
    assert!(named > 30, "only {named} tests are named");
    // In `docs/reference/consistency.md`, each row of a table with the heading "operation" must name a test. Other
    // tables need not.
    let mut is_of_operations = false;
    for line in page.lines() {
        if line.starts_with("| operation |") {
            is_of_operations = true;
        } else if !line.starts_with('|') {
            is_of_operations = false;
        } else if is_of_operations && !line.starts_with("| ---") {
            assert!(line.contains("::"), "no test is named in: {line}");
        }
    }
}
