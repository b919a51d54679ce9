//! Settings from every source.

use super::*;
use std::path::Path;

fn sources(
    file: Option<&str>,
    environment: &[(&str, &str)],
    flags: &[(&'static str, &str)],
) -> (Sources, tempfile::TempDir) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("kvorum.toml");
    if let Some(text) = file {
        std::fs::write(&path, text).unwrap();
    }
    let own = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    let sources = Sources {
        file: file.map(|_| path),
        environment: environment.iter().map(own).collect(),
        flags: flags.iter().map(|(name, value)| (*name, (*value).to_owned())).collect(),
    };
    (sources, folder)
}

fn problem(file: Option<&str>, environment: &[(&str, &str)], flags: &[(&'static str, &str)]) -> String {
    let (sources, _folder) = sources(file, environment, flags);
    Settings::load(&sources).unwrap_err().to_string()
}

#[test]
fn flags_override_the_environment_which_overrides_the_file() {
    let file = "memory = \"64MiB\"\nthreads = 3\nresp = \"127.0.0.1:1\"\nprotected_mode = false\n";
    let (sources, _folder) = sources(
        Some(file),
        &[("KVORUM_THREADS", "4"), ("KVORUM_RESP", "127.0.0.1:2"), ("HOME", "/")],
        &[("resp", "127.0.0.1:3")],
    );
    let settings = Settings::load(&sources).unwrap();
    assert_eq!(settings.memory_bytes(), 64 << 20);
    assert_eq!(settings.threads, 4);
    assert_eq!(settings.resp, "127.0.0.1:3");
    assert!(!settings.protected_mode);
    assert_eq!(settings.http.as_deref(), Some("127.0.0.1:8379"));
}

#[test]
fn printed_settings_round_trip() {
    let (sources, _folder) = sources(
        None,
        &[],
        &[("http", "off"), ("requirepass", "p\"q\\"), ("wal_dir", "/logs"), ("wal_retention", "all")],
    );
    let settings = Settings::load(&sources).unwrap();
    let (again, _folder) = self::sources(Some(&settings.print()), &[], &[]);
    assert_eq!(Settings::load(&again).unwrap(), settings);
    let (defaults, _folder) = self::sources(Some(&Settings::defaults().print()), &[], &[]);
    assert_eq!(Settings::load(&defaults).unwrap(), Settings::defaults());
}

/// Regression test: any unknown variable with the prefix was an error.
#[test]
fn variables_that_resemble_no_setting_are_ignored() {
    for name in ["KVORUM_URL", "KVORUM_VERSION", "KVORUM_HOST", "KVORUM_IMAGE"] {
        let (sources, _folder) = sources(None, &[(name, "x")], &[]);
        assert_eq!(Settings::load(&sources).unwrap(), Settings::defaults());
    }
    for name in ["KVORUM_PASSWORD", "KVORUM_DATA_DIR", "KVORUM_MAXMEMORY", "KVORUM_USER_FILE"] {
        assert!(problem(None, &[(name, "x")], &[]).contains(name));
    }
}

#[test]
fn unknown_names_are_errors_with_a_hint() {
    let text = problem(Some("durabilty = \"synced\"\n"), &[], &[]);
    assert!(text.ends_with("unknown setting \"durabilty\", did you mean \"durability\"?"), "{text}");
    let text = problem(None, &[("KVORUM_MEMROY", "1GiB")], &[]);
    assert_eq!(text, "environment: unknown variable KVORUM_MEMROY, did you mean \"KVORUM_MEMORY\"?");
    let text = problem(Some("zzz = 1\n"), &[], &[]);
    assert!(text.ends_with("unknown setting \"zzz\"; `kvorum config --print` shows all"), "{text}");
}

#[test]
fn errors_name_the_source_of_a_bad_value_and_the_expected_form() {
    let text = problem(None, &[("KVORUM_DURABILITY", "fsync")], &[]);
    assert_eq!(text, "KVORUM_DURABILITY: \"fsync\" is not synced, written or buffered");
    let text = problem(None, &[], &[("memory", "1MiB")]);
    assert_eq!(text, "--memory: \"1MiB\" is not at least 16MiB");
    let text = problem(Some("threads = [1]\n"), &[], &[]);
    assert!(text.ends_with("kvorum.toml: threads is array, expected N"), "{text}");
    let text = problem(Some("threads = \n"), &[], &[]);
    assert!(text.contains("kvorum.toml: TOML parse error at line 1"), "{text}");
    let missing = Sources { file: Some("/no/such/file.toml".into()), ..Sources::default() };
    let text = Settings::load(&missing).unwrap_err().to_string();
    assert!(text.starts_with("/no/such/file.toml: cannot be read: "), "{text}");
}

// Regression test: Kubernetes sets variables for all Services of a namespace, and a node next to one named
// `kvorum` did not start.
#[test]
fn kubernetes_service_variables_are_ignored() {
    let variables = [
        ("KVORUM_SERVICE_HOST", "10.0.0.11"),
        ("KVORUM_PORT", "tcp://10.0.0.11:6379"),
        ("KVORUM_PORT_6379_TCP_ADDR", "10.0.0.11"),
        ("KVORUM_THREADS", "4"),
    ];
    let (sources, _folder) = sources(None, &variables, &[]);
    assert_eq!(Settings::load(&sources).unwrap(), Settings { threads: 4, ..Settings::defaults() });
    assert!(problem(None, &[("KVORUM_PORT", "6379")], &[]).contains("unknown variable KVORUM_PORT"));
}

fn loaded(file: &str, flags: &[(&'static str, &str)]) -> Settings {
    let (sources, _folder) = sources(Some(file), &[], flags);
    Settings::load(&sources).unwrap()
}

#[test]
fn the_usual_spellings_are_accepted() {
    for (name, spelled, plain) in [
        ("memory", "1g", "1000000000"),
        ("memory", "512M", "512MB"),
        ("memory", "1Gi", "1GiB"),
        ("memory", "1.5GB", "1500MB"),
        ("memory", "AUTO", "auto"),
        ("timeout", "5m", "300"),
        ("timeout", "1.5 h", "5400"),
        ("max_clock_skew", "0.25s", "250"),
        ("log", "DEBUG", "debug"),
        ("log", "warning", "warn"),
        ("durability", "Written", "written"),
        ("protected_mode", "False", "no"),
        ("threads", " 2\r", "2"),
        ("audit", "no", "off"),
    ] {
        assert_eq!(loaded("", &[(name, spelled)]), loaded("", &[(name, plain)]), "{name} {spelled}");
    }
    let file = "peers = ['a=h:1', 'b = h:2']\nhttp_hosts = ['x', 'y']\nmax_clients = 1_000";
    let flags = [("peers", "a=h:1,b=h:2"), ("http_hosts", "x,y"), ("max_clients", "1000")];
    assert_eq!(loaded(file, &[]), loaded("", &flags));
    assert!(problem(None, &[], &[("timeout", "500ms")]).ends_with("in steps of 1s"));
}

/// Regression test: 0o770 was converted to the decimal 504, which was then read as octal.
#[test]
fn permissions_may_be_written_as_an_octal_number() {
    for number in ["0o770", "770", "'770'"] {
        assert_eq!(
            loaded(&format!("unix_socket_permissions = {number}"), &[]).unix_socket_permissions,
            0o770
        );
    }
}

/// Regression test: `data = "~/kv"` created a directory named `~`.
#[test]
fn a_tilde_is_the_home_directory() {
    assert_eq!(loaded("data = '~/kv'", &[]).data, std::env::home_dir().unwrap().join("kv"));
    for path in ["~other/kv", "$HOME/kv", "kv\r"] {
        assert!(problem(None, &[], &[("data", path)]).contains(" path"), "{path}");
    }
}

/// Regression test: TOML changed unquoted passwords, and its errors quoted the line.
#[test]
fn a_secret_is_never_changed_or_shown() {
    for secret in
        ["1_000", "0x1f", "+1234567", "true", "1.50", "0071234", "hunter2", "\"hunter2", "2020-01-01"]
    {
        let text = problem(Some(&format!("requirepass = {secret}\n")), &[], &[]);
        assert!(text.ends_with("requirepass = 'SECRET'") && !text.contains(secret), "{text}");
    }
    assert_eq!(loaded("requirepass = 1000 # digits", &[]).requirepass.as_deref(), Some("1000"));
    for flag in [("cluster_secret", "hunter2"), ("resp", "redis://:hunter2@127.0.0.1")] {
        assert!(!problem(None, &[], &[flag]).contains("hunter2"));
    }
}

/// Regression test: the node served without its password, or without its cluster.
#[test]
fn an_empty_variable_clears_no_value_of_the_file() {
    for (line, variable) in
        [("requirepass = 'pw'", "KVORUM_REQUIREPASS"), ("peers = 'a=127.0.0.1:1'", "KVORUM_PEERS")]
    {
        assert!(problem(Some(line), &[(variable, "")], &[]).contains(variable));

        let (without_file, _folder) = sources(None, &[(variable, "")], &[]);
        Settings::load(&without_file).unwrap();
    }
}

#[test]
fn a_password_and_its_file_override_each_other() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let flag = ("requirepass_file", file.path().to_str().unwrap());
    assert!(problem(None, &[], &[flag]).ends_with("is empty"));
    std::fs::write(&file, "# comment\nhunter2\n").unwrap();
    assert!(problem(None, &[], &[flag]).contains("several lines"));
    std::fs::write(&file, "hunter2\n").unwrap();
    let settings = loaded("requirepass = 'other'", &[flag]);
    assert_eq!(settings.requirepass.as_deref(), Some("hunter2"));
    let printed = settings.print();
    assert!(!printed.contains("hunter2"));
    assert_eq!(loaded(&printed, &[("requirepass", "")]), settings);
    assert_eq!(loaded(&printed, &[("requirepass", "other")]).requirepass.as_deref(), Some("other"));
    assert!(problem(None, &[], &[flag, ("requirepass", "other")]).contains("set only one"));
}

#[test]
fn redis_settings_get_advice() {
    let conf = "# Redis\nbind 127.0.0.1 -::1\nport 6380\nmaxmemory 2gb\nappendfsync everysec\nsave \"\"\n\
        requirepass hunter2\nmasterauth hunter2\nuser a on >hunter2\naclfile \"/a b\"\nloglevel notice\n";
    let text = problem(Some(conf), &[], &[]);
    assert!(text.contains("kvorum redis-server") && !text.contains("hunter2"), "{text}");
    assert!(problem(Some("port = 1"), &[], &[]).contains("use resp "));
    assert!(problem(None, &[("KVORUM_DIR", "x")], &[]).contains("use KVORUM_DATA "));
    assert!(problem(Some("threads = 1\ntimeout 5"), &[], &[]).contains("TOML parse error at line 2"));
}

/// Regression test: the service of the numbered database took precedence, so clients found the wrong leader.
#[test]
fn the_sentinel_name_cannot_be_that_of_another_database() {
    assert!(problem(None, &[], &[("sentinel_name", "1")]).ends_with("service name of database 1"));
    assert_eq!(loaded("", &[("sentinel_name", "6379")]).sentinel_name, "6379");
}

const PAGE_HEAD: &str = "# Configuration

<!-- Made from the table of settings by `UPDATE_DOCS=1 cargo test -p kvorum --bins`; a test keeps it current. -->

A setting can be given in a TOML file (`--config FILE` or `KVORUM_CONFIG`), in the environment and as a flag. A flag takes precedence over the
environment, and that over the file. For example, `max_clients = 500`, `KVORUM_MAX_CLIENTS=500` and `--max-clients 500` give the same setting.
An empty variable is an error if the file gives its setting a value.

`kvorum config --print` shows the settings that these sources give, as a file. `SIGHUP` lets a node [read them again](../operations/administration.md#settings-signals-log).

## Values

| kind | spellings |
| --- | --- |
| size | `512MiB`, `1Gi`, `1.5GB`, `512m`, or a number of bytes. Units with an `i` are powers of 1024, and the others are powers of 1000. |
| duration | A whole number in the unit of the setting (seconds if it names none), or a number with `ms`, `s`, `m`, `h` or `d`. Rounded up to a millisecond, it must come to a whole number of the setting's unit. `backup_every`, `backup_keep` and `backup_verify_every` require a unit, in lower case. |
| keyword | Upper or lower case. For a `yes` or `no`, you can also write `true`, `on` or `1`, and `false`, `off` or `0`. |
| list | Items separated by commas, or a TOML array of strings. |
| path | Relative to the working directory. A leading `~/` is the home directory, unless the path exists as written. Variables are not expanded. |
| password, name | Quoted in TOML. Single quotes keep backslashes as they are. |

A secret can be given directly or in a file (`requirepass` or `requirepass_file`, `cluster_secret` or `cluster_secret_file`). The source with
the highest precedence decides, but an empty value does not override the other form. One source cannot set both. A secret file has no comments, and whitespace around the secret is ignored.

Files with settings, users, secrets and certificates can be UTF-8, with or without a byte-order mark, or UTF-16 with one. A cluster secret with many non-ASCII characters must be UTF-8 without a mark.

An unknown variable `KVORUM_…` is an error only if it resembles a setting of Kvorum or Redis, or contains `PASS`, `SECRET`, `TLS` or `DATA_`.
[`kvorum redis-server`](../guide/redis-server.md) runs with a `redis.conf`.

## Settings

| setting | value | default | |
| --- | --- | --- | --- |
";

/// Generates `docs/reference/configuration.md`.
fn page() -> String {
    let cell = |text: &str| text.replace('\n', " ").replace('|', "\\|");
    let code = |text: &str| if text.is_empty() { String::new() } else { format!("`{}`", cell(text)) };
    let row = |setting: &Setting| {
        let Setting { name, value, default, help, .. } = setting;
        format!("| `{name}` | {} | {} | {} |\n", code(value), code(default), cell(help))
    };
    PAGE_HEAD.to_owned() + &TABLE.iter().map(row).collect::<String>()
}

#[test]
fn the_page_of_settings_is_current() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/configuration.md");
    let wanted = page();
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&file, &wanted).unwrap();
    }
    let found = std::fs::read_to_string(&file).unwrap_or_default();
    assert!(
        found == wanted,
        "docs/reference/configuration.md is stale: UPDATE_DOCS=1 cargo test -p kvorum --bins"
    );
}

/// Regression test: the node was standalone, and acknowledged writes.
#[test]
fn a_named_node_with_an_empty_join_is_refused() {
    assert!(problem(None, &[], &[("name", "n4"), ("join", "")]).contains("would be standalone"));
    assert!(problem(None, &[("KVORUM_PEERS", "")], &[("name", "n4")]).contains("would be standalone"));

    let (cleared, _folder) =
        sources(Some("name = \"n4\"\njoin = \"127.0.0.1:7379\"\n"), &[], &[("join", "")]);
    assert!(!Settings::load(&cleared).unwrap().is_clustered());
}
