//! Checks of the source tree that the compiler does not make: the allowed dependencies between crates, their
//! licences, and rules for safety. `scripts/lint` checks wording and length.

use cargo_metadata::{DependencyKind, Metadata, MetadataCommand};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The allowed dependencies, as listed in `docs/internals/source.md`: each crate with the workspace crates that it
/// may depend on.
const ARROWS: &[(&str, &[&str])] = &[
    ("kvorum", &["kvorum-server", "kvorum-node", "kvorum-engine", "kvorum-transfer"]),
    ("kvorum-transfer", &["kvorum-model"]),
    ("kvorum-server", &["kvorum-model", "kvorum-node", "kvorum-search", "kvorum-standby"]),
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
            "kvorum-search",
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
            "kvorum-search",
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
    ("kvorum-trial", &["kvorum-sim-machines", "kvorum-sim-preload"]),
    ("kvorum-sim-preload", &["kvorum-sim-machines"]),
    ("kvorum-sim-machines", &[]),
    ("kvorum-script", &["kvorum-model"]),
    ("kvorum-search", &["kvorum-model"]),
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

/// Regression: `ACL SAVE` and `CONFIG REWRITE` renamed their files without syncing the directory.
#[test]
fn files_are_replaced_only_through_the_engine() {
    // `transfer` cannot depend on the engine, and has a function of its own.
    let allowed = ["engine/src/fs/std.rs", "transfer"].map(|path| root().join("crates").join(path));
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
        for word in MARKUP {
            assert!(!text.contains(word), "{} contains {word}", path.display());
        }
        // Handlers are functions, never text: onClick=${…}, not onclick="…".
        let is_inline = |word: &str| word.starts_with("on") && (word.contains("=\"") || word.contains("='"));
        assert!(!text.split_whitespace().any(is_inline), "{} has an inline handler", path.display());
    }
    assert!(files > 10, "only {files} files");
}

const GUARANTEES: &str = "docs/reference/consistency.md";
const GUARANTEE_TESTS: &str = "docs/internals/guarantee-tests.md";

/// Every test that is cited as the proof of a guarantee exists: crate, file and function.
#[test]
fn the_guarantees_name_tests_that_exist() {
    let page = std::fs::read_to_string(root().join(GUARANTEE_TESTS)).expect(GUARANTEE_TESTS);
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
}

#[test]
fn every_guarantee_has_a_test() {
    let guarantees = rows_of_operations(GUARANTEES);
    let tests = rows_of_operations(GUARANTEE_TESTS);
    assert!(guarantees.len() > 30, "only {} guarantees", guarantees.len());
    assert_eq!(guarantees.len(), tests.len());

    for (guarantee, test) in guarantees.iter().zip(&tests) {
        assert_eq!(guarantee.split(" | ").next(), test.split(" | ").next());
        assert!(test.contains("::"), "no test is named in: {test}");
    }
}

/// Returns the rows of the tables of a page whose first heading is "operation".
fn rows_of_operations(path: &str) -> Vec<String> {
    let page = std::fs::read_to_string(root().join(path)).expect(path);
    let tables = page.split("\n\n").filter(|block| block.starts_with("| operation |"));
    tables.flat_map(|table| table.lines().skip(2)).map(str::to_owned).collect()
}
