//! The command lines of `kvorum backup` and `kvorum restore`, apart from the flags of settings.

use super::location::at_flag;
use crate::settings::backup::period;
use crate::settings::client::CONNECTION_SETTINGS;
use clap::{Arg, ArgAction, ArgGroup, Command, value_parser};
use std::path::PathBuf;

/// Returns the settings of `kvorum restore` that apply only with `--namespace`.
pub(crate) fn namespace_settings() -> Vec<&'static str> {
    [&["resp", "memory", "max_value"][..], &CONNECTION_SETTINGS].concat()
}

fn location(name: &'static str, help: &'static str) -> Arg {
    Arg::new("location").value_name(name).help(help).required(true).value_parser(value_parser!(PathBuf))
}

fn switch(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

/// Returns the definition of `kvorum backup`.
pub(crate) fn backup_command() -> Command {
    let keep = Arg::new("keep").long("keep").value_name("DURATION");
    let keep = keep.value_parser(|text: &str| period(text).map_err(|form| format!("expected {form}")));
    Command::new("backup")
        .about("Back up a running node, or the whole cluster that it belongs to, over HTTP")
        .arg(location(
            "TARGET",
            "A new directory, the directory of an earlier backup to update, s3://BUCKET/PREFIX, or - for standard output",
        ))
        .arg(switch(
            "partial",
            "Back up the reachable data even if shards have no leader or replicas are missing, and list what is left out",
        ))
        .arg(keep.help("After a successful backup to a bucket, delete the backups that are older, such as 14d"))
        .arg(switch("verify", "First read all earlier files in a bucket back, and replace the damaged ones, as always happens in a directory"))
        .arg(switch("list", "List the backups in a bucket instead of taking one").conflicts_with_all(["keep", "verify"]))
        .args_override_self(true)
}

/// Returns the definition of `kvorum restore`.
pub(crate) fn restore_command() -> Command {
    let copying = ArgGroup::new("copy").args(namespace_settings()).args(["into", "overwrite", "work-dir"]);
    Command::new("restore")
        .about("Create a new store from a backup, or copy one of its namespaces into a running node or cluster")
        .arg(location(
            "SOURCE",
            "Directory of a backup or of a checkpoint created by BGSAVE, s3://BUCKET/PREFIX, or - for standard input",
        ))
        .arg(at_flag())
        .args(namespace_flags())
        .group(copying.multiple(true).requires("namespace").conflicts_with("data"))
        .args_override_self(true)
}

fn namespace_flags() -> [Arg; 4] {
    let flag = |name: &'static str, value: &'static str| Arg::new(name).long(name).value_name(value);
    [
        flag("namespace", "NAME")
            .conflicts_with("data")
            .help("Copy only this namespace, into the running node at --resp"),
        flag("into", "NAME").help("Namespace to write to; created if missing [default: the same name]"),
        switch("overwrite", "Allow a namespace that has keys, and replace those that the backup contains"),
        flag("work-dir", "DIR")
            .value_parser(value_parser!(PathBuf))
            .help("Directory for a temporary copy of the whole backup [default: .]"),
    ]
}
