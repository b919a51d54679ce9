//! The flags of `kvorum import`, `export`, `migrate` and `rewind`.

use super::times::parse_when;
use crate::settings::client::{CONNECTION_SETTINGS, server_name};
use crate::settings::parse_bytes;
use clap::{Arg, ArgAction, Command, value_parser};
use std::ffi::OsString;
use std::path::PathBuf;

fn value(name: &'static str, placeholder: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_name(placeholder).help(help)
}

fn flag(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

fn path(arg: Arg) -> Arg {
    arg.value_parser(value_parser!(PathBuf))
}

fn when(name: &'static str, help: &'static str) -> Arg {
    value(name, "TIME", help).value_parser(parse_when).allow_hyphen_values(true)
}

fn max_rate() -> Arg {
    let parse = |text: &str| match parse_bytes(text) {
        Ok(0) => Err("the rate must be greater than 0".to_owned()),
        other => other.map_err(|expected| format!("expected {expected}")),
    };
    value("max-rate", "SIZE", "Read at most this much a second, such as 10MiB [default: no limit]")
        .value_parser(parse)
}

/// Returns the subcommands. `flags_of` returns the flags of settings.
pub(crate) fn commands(flags_of: fn(&[&str]) -> Vec<Arg>) -> Vec<Command> {
    let node = flags_of(&[&["resp"][..], &CONNECTION_SETTINGS].concat());
    let with_node =
        |command: Command| command.next_help_heading("Kvorum node").args(&node).args_override_self(true);
    let standby = Command::new("standby")
        .about("Keep a copy of this cluster or of a namespace in another cluster, and switch to it")
        .subcommand_required(true)
        .subcommands(super::standby::commands().map(with_node));
    [import(), export(), migrate(), rewind()].into_iter().map(with_node).chain([standby]).collect()
}

fn import() -> Command {
    let source =
        "RDB, AOF, RESP, JSON Lines or CSV file, appendonlydir, redis:// URL, or - for standard input";
    Command::new("import")
        .about("Import a file or the keys of another server into a running node")
        .after_help(
            "The same command resumes an interrupted import. The exit status is 2 if records were rejected, or a server changed while it was read.",
        )
        .args([
            path(Arg::new("source").value_name("SOURCE").required(true).help(source)),
            value("format", "FORMAT", "Format of the file [default: by its name and content]")
                .value_parser(["rdb", "aof", "resp", "jsonl", "csv"]),
            value("from", "DATABASE", "Import only this database or namespace"),
            value("into", "NAMESPACE", "Namespace to write to [default: that of the source]"),
            flag("skip-unsupported", "Leave out the types and commands that Kvorum lacks"),
            flag("verify", "Read all keys back and compare them with the source"),
            flag("restart", "Start from the beginning instead of resuming"),
            path(value(
                "work-dir",
                "DIR",
                "Directory for the position and rejected records [default: that of the file]",
            )),
        ])
        .next_help_heading("Tables and JSON documents")
        .arg(value("key", "TEMPLATE", "Key of each row, with column names in braces: 'user:{id}'"))
        .arg(value("encoding", "NAME", "Encoding, such as windows-1252 [default: UTF-8 or UTF-16]"))
        .args(table_flags().map(|arg| arg.requires("key")))
        .arg(flag("yes", "Accept the detected header and separator without asking"))
        .next_help_heading("Source server")
        .arg(flag("scan", "Accept that the source is written meanwhile, so that keys are from different moments"))
        .args([max_rate(), flag("single-node", "Read only the named node of a Redis Cluster")])
        .args(source_flags())
}

/// Returns the flags of `kvorum import` that describe how the rows of a table become keys.
fn table_flags() -> [Arg; 9] {
    let separator = |text: &str| match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err("expected one character, or tab"),
    };
    [
        value("as", "TYPE", "Store each row as a hash or as a JSON string [default: hash]")
            .value_parser(["hash", "json"]),
        value("value", "COLUMN", "Store only this column, as a string").conflicts_with("as"),
        value("number", "COLUMN", "Normalize the numbers in this column; can be repeated")
            .action(ArgAction::Append),
        value("decimal", "MARK", "Decimal mark of those numbers [default: .]")
            .value_parser([".", ","])
            .requires("number"),
        value("separator", "CHARACTER", "Field separator [default: detected]").value_parser(separator),
        value("quotes", "yes|no", "Whether quotes enclose fields, or are ordinary text [default: yes]")
            .value_parser(["yes", "no"]),
        value("header-line", "N", "Line of the header [default: detected]")
            .value_parser(value_parser!(u64).range(1..)),
        flag("no-header", "The table has no header; its columns are named 1, 2 and so on")
            .conflicts_with("header-line"),
        flag("keep-totals", "Also import rows that start with a word such as Total"),
    ]
}

fn source_flags() -> [Arg; 6] {
    [
        path(value("source-password-file", "FILE", "File with the password of the source")),
        path(value("source-cacert", "FILE", "Trusted CA certificates for rediss:// [default: the system's]")),
        path(value("source-cert", "FILE", "Client certificate for the source")).requires("source-key"),
        path(value("source-key", "FILE", "Private key of that certificate")).requires("source-cert"),
        value(
            "source-sni",
            "HOST",
            "Name to request and verify at all nodes of the source [default: their hosts]",
        )
        .value_parser(|text: &str| server_name(text).map_err(|form| format!("expected {form}"))),
        flag("source-insecure", "Use TLS, but do not verify the certificates of the source"),
    ]
}

fn export() -> Command {
    Command::new("export")
        .about("Export the keys of a running node to a file, as they are at one moment")
        .after_help(
            "The export reads a temporary copy of all data. With --at or --scan it needs none, and the same \
             command resumes an interrupted export.",
        )
        .args([
            path(
                Arg::new("file")
                    .value_name("FILE")
                    .required(true)
                    .help("File to write, or - for standard output"),
            ),
            value("format", "FORMAT", "Format of the file [default: by its name]")
                .value_parser(["rdb", "jsonl", "resp", "csv"]),
            value("from", "NAMESPACE", "Export only this namespace"),
            value("prefix", "PREFIX", "Export only the keys that start with this text")
                .value_parser(value_parser!(OsString)),
            when("at", "Export the keys as they were at this time or cursor, or now; needs history"),
            flag("scan", "Read the keys one by one, and accept that they are from different moments")
                .conflicts_with("at"),
            path(value(
                "work-dir",
                "DIR",
                "Directory for the temporary copy [default: that of the file, or TMPDIR]",
            ))
            .conflicts_with_all(["at", "scan"]),
            max_rate(),
            flag("overwrite", "Replace an existing file"),
            flag("restart", "Start from the beginning instead of resuming"),
        ])
}

fn migrate() -> Command {
    Command::new("migrate")
        .about("Copy a running Redis or Valkey, follow its writes, and switch to Kvorum")
        .args([
            Arg::new("source")
                .value_name("URL")
                .required_unless_present("switch")
                .help("Source as redis[s]://[[USER:]PASSWORD@]HOST[:PORT]"),
            flag("switch", "Make the running migration verify the copy, close the source and switch")
                .conflicts_with("source"),
            path(value("work-dir", "DIR", "Directory for the snapshot, the stream and the state"))
                .default_value("kvorum-migrate"),
            flag("recopy", "Delete the copy, and copy the source again").conflicts_with("switch"),
            flag(
                "ignore-commands",
                "Start although the source's clients have used commands that Kvorum lacks",
            ),
        ])
        .next_help_heading("With --switch")
        .args(switch_flags().map(|arg| arg.conflicts_with("source")))
        .next_help_heading("Source server")
        .args(
            [
                value("from", "DATABASE", "Copy only this database"),
                value("into", "NAMESPACE", "Namespace for that database [default: the same number]"),
                flag("skip-unsupported", "Switch without the keys that Kvorum cannot store"),
                flag("scan", "Scan the source and follow its keyspace notifications, if it forbids PSYNC"),
                flag(
                    "no-pause",
                    "You stop the writes before the switch, because the source forbids CLIENT PAUSE",
                ),
                value(
                    "sentinels",
                    "HOST:PORT,…",
                    "Sentinels of the source, whose URL then has the name of their service as its host",
                )
                .value_delimiter(','),
                path(value("sentinel-password-file", "FILE", "File with the password of the sentinels"))
                    .requires("sentinels"),
                max_rate(),
            ]
            .map(|arg| arg.conflicts_with("switch")),
        )
        .args(source_flags())
}

fn switch_flags() -> [Arg; 4] {
    [
        value("pause", "SECONDS", "Longest time for which writes wait at the source [default: 30]")
            .value_parser(value_parser!(u16).range(1..)),
        flag("leave-open", "Let the source accept writes again after the pause; they are not copied"),
        flag("close-all", "Make the source refuse writes also in the databases that --from leaves out")
            .conflicts_with("leave-open"),
        flag("allow-empty", "Switch although the source has no keys"),
    ]
}

fn rewind() -> Command {
    Command::new("rewind")
        .about("Return keys to the values that they had at an earlier time")
        .after_help(
            "Without --yes, nothing is changed. A TIME is a local time such as 14:00 or '2026-12-26 14:00', an \
             RFC 3339 time, Unix milliseconds, a duration before now such as -10m, or a cursor. The exit status \
             is 2 if keys were kept because of later writes.",
        )
        .args([
            Arg::new("namespace")
                .value_name("NAMESPACE")
                .required_unless_present("all")
                .help("Namespace or database to rewind; it must have history"),
            flag("all", "Rewind all numbered databases that have history, as after FLUSHALL")
                .conflicts_with("namespace"),
            when("to", "Time or cursor to return to").required(true),
            when("until", "Undo only the changes up to this time or cursor [default: now]"),
            value("prefix", "PREFIX", "Rewind only the keys that start with this text")
                .value_parser(value_parser!(OsString)),
            value("key", "KEY", "Rewind only this key; can be repeated")
                .value_parser(value_parser!(OsString))
                .action(ArgAction::Append)
                .conflicts_with("prefix"),
            flag("elements", "Undo only the changed elements of hashes, sets and sorted sets"),
            value("field", "NAME", "Undo only this field or member, and no other keys; can be repeated")
                .value_parser(value_parser!(OsString))
                .action(ArgAction::Append),
            flag("expire", "Delete the keys and fields whose past time to live has ended since"),
            flag("overwrite", "Also rewind keys that were written again after --until"),
            flag("list", "List all affected keys instead of the first ten of each kind"),
            flag("yes", "Write the keys instead of showing what would happen"),
        ])
}
