use super::syntax::Configuration;
use super::translation::{Translation, save_rules};
use crate::settings::redis::{DIRECTIVES, Row, Treatment, row_of};
use crate::settings::{Settings, Sources};
use kvorum_node::Durability;
use std::fs;
use std::path::Path;

fn arguments_of(line: &str) -> Vec<String> {
    let words = kvorum_transfer::words::split(line.as_bytes()).unwrap();
    words.into_iter().map(|word| String::from_utf8(word).unwrap()).collect()
}

fn translate(line: &str) -> Result<Translation, String> {
    Translation::of(&Configuration::read(&arguments_of(line))?)
}

fn settings(line: &str) -> Settings {
    Settings::load(&Sources { flags: translate(line).unwrap().settings, ..Sources::default() }).unwrap()
}

#[test]
fn persistence_follows_save_and_appendonly() {
    for (line, is_persistent, durability) in [
        ("", true, Durability::Written),
        ("--appendfsync always", true, Durability::Synced),
        (
            "--slowlog-max-len 100000 --client-output-buffer-limit normal 10mb 5mb 60",
            true,
            Durability::Written,
        ),
        ("--save 60 1", true, Durability::Written),
        ("--save '' --save '900 1 60 100'", true, Durability::Written),
        ("--save --appendonly YES --appendfsync always", true, Durability::Synced),
        ("--save '' --shutdown-on-sigterm 'save now'", true, Durability::Written),
        ("--save '' --durability synced", true, Durability::Synced),
        ("--save 60 1 --save '' --appendfsync always", false, Durability::Written),
        ("'--save \"\"' '--appendonly no'", false, Durability::Written),
        ("--save", false, Durability::Written),
    ] {
        assert_eq!(translate(line).unwrap().is_persistent, is_persistent, "{line}");
        assert_eq!(settings(line).durability, durability, "{line}");
    }
}

#[test]
fn the_rules_of_save_add_up() {
    for (line, rules) in [
        ("", "3600 1 300 100 60 10000"),
        ("--save 900 1 --save '60 5'", "900 1 60 5"),
        ("--save 900 1 --save '' --save 60 5", "60 5"),
        ("--save 900 1 --save", ""),
    ] {
        let arguments = arguments_of(line);
        assert_eq!(save_rules(&Configuration::read(&arguments).unwrap()).unwrap().to_string(), rules);
    }
    assert!(translate("--save 0 1").is_err());
}

/// Regression test: these lines were refused only because of their order or their further words.
#[test]
fn a_directive_with_several_values_is_accepted_in_any_order() {
    translate("--tls-protocols 'TLSv1.3 TLSv1.2'").unwrap();
    translate("--client-output-buffer-limit pubsub 32mb 8mb 60 NORMAL 0 1mb 10").unwrap();
}

#[test]
fn only_the_addresses_of_redis_are_opened() {
    let addresses = |line| -> Vec<_> {
        translate(line).unwrap().listeners.iter().map(|listener| listener.address.to_string()).collect()
    };
    assert_eq!(addresses(""), ["0.0.0.0:6379", "[::]:6379"]);
    assert_eq!(addresses("--bind 127.0.0.1 -::1 --port 7"), ["127.0.0.1:7", "[::1]:7"]);
    assert!(addresses("--port 0").is_empty());

    assert_eq!(settings("").http, None);
    assert_eq!(settings("--http 127.0.0.1:8").http.as_deref(), Some("127.0.0.1:8"));
}

#[test]
fn tls_requires_client_certificates_by_default() {
    let files = "--tls-cert-file c --tls-key-file k --tls-ca-cert-file a";
    let secured = settings(&format!("--port 0 --tls-port 7 {files}"));
    assert_eq!((secured.tls_required, secured.tls_clients_required), (Some(true), Some(true)));
    assert_eq!(settings(files).tls_certificate, None);
}

#[test]
fn no_restriction_is_dropped_and_no_password_is_shown() {
    for line in [
        "--requirepass",
        "--requirepass=hunter2",
        "--requirepass hunter2 hunter2",
        "--requirepas hunter2",
        "--hz --requirepass hunter2",
        "--pidfile --requirepass hunter2",
        "--tls-key-file --requirepass hunter2",
        "--rename-command FLUSHALL hunter2",
        "--user app on '>hunter2 +@all'",
        "--user app on >hunter2 --aclfile users",
        "--include missing.conf",
        "--replicaof 127.0.0.1 6380",
        "--min-replicas-to-write 1",
        "--cluster-enabled yes",
        "--tls-port 7 --tls-cert-file c --tls-key-file k --tls-ca-cert-file a",
        "--port 0 --tls-port 7 --tls-cert-file c --tls-key-file k",
        "--tls-protocols TLSv1.3",
        "--appendonly true",
        "--save 60",
        "--maxmemory-policy lru",
        "--peers n1=127.0.0.1:1",
    ] {
        let Err(error) = translate(line) else { panic!("{line} is accepted") };
        assert!(!error.contains("hunter2"), "{error}");
    }
    assert_eq!(settings("--requirepass --abc").requirepass.as_deref(), Some("--abc"));
}

#[test]
fn later_files_and_options_override_earlier_ones() {
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| fs::write(directory.path().join(name), text).unwrap();
    let path = directory.path().display();
    write("main", &format!("# It's Redis\ndir {path}\nTIMEOUT 1\ncluster-enabled yes\ninclude *.conf\n"));
    write("b.conf", "\u{feff}timeout 3\r\nrequirepass \"a \\x62\"\r\n");
    write("a.conf", "timeout 2\nmaxclients 5\n");

    let line = format!("{path}/main --maxclients 6 --cluster-enabled no");
    let settings = settings(&line);
    assert_eq!((settings.timeout_seconds, settings.max_clients), (3, 6));
    assert_eq!(settings.requirepass.as_deref(), Some("a b"));

    write("a.conf", "include main");
    assert!(translate(&line).err().unwrap().contains("files are included"));
}

#[test]
fn random_options_never_panic() {
    let names: Vec<_> = DIRECTIVES.iter().flat_map(|row| row.names.split(' ')).collect();
    let values = ["''", "yes", "0", "-1", "1gb", "--", "'\"'", "é", "'a b'", "99999999999999999999"];
    let mut random = fastrand::Rng::with_seed(1);
    for _ in 0..5000 {
        let name = random.choice(&names).unwrap();
        let arguments: Vec<_> = (0..random.usize(..5)).map(|_| random.choice(values).unwrap()).collect();
        // Without a port, no argument of `bind` is looked up.
        _ = translate(&format!("--port 0 --{name} {}", arguments.join(" ")));
    }
}

#[test]
fn no_row_is_hidden_by_an_earlier_one() {
    for row in DIRECTIVES {
        row.names.split(' ').for_each(|name| assert_eq!(row_of(name).unwrap().names, row.names));
    }
}

fn table_line(row: &Row) -> String {
    let treatment = match row.treatment {
        Treatment::Ignored => "no meaning".to_owned(),
        Treatment::Refused { unless: "" } => "refused".to_owned(),
        Treatment::Refused { unless } => format!("refused, unless `{unless}`"),
        _ if row.setting.is_empty() => "translated".to_owned(),
        _ => format!("translated to `{}`", row.setting),
    };
    format!("| `{}` | {treatment} | {} |\n", row.names.replace(' ', "`, `"), row.note)
}

#[test]
fn the_table_in_the_manual_is_current() {
    const HEAD: &str = "| directive | treatment | |\n| --- | --- | --- |\n";

    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/guide/redis-server.md");
    let page = fs::read_to_string(&file).unwrap();
    let table: String = DIRECTIVES.iter().map(table_line).collect();
    let wanted = [page.split_once(HEAD).unwrap().0, HEAD, &table].concat();

    if std::env::var_os("UPDATE_DOCS").is_some() {
        return fs::write(&file, wanted).unwrap();
    }
    assert!(page == wanted, "docs/guide/redis-server.md is stale: UPDATE_DOCS=1 cargo test -p kvorum --bins");
}
