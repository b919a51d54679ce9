//! The command lines of `kvorum backup` and `kvorum restore`, apart from the flags of settings.

use super::location::at_flag;
use crate::settings::backup::period;
use clap::{Arg, ArgAction, Command, value_parser};
use std::path::PathBuf;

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
        .arg(keep.help("After a successful backup to S3, delete the backups that are older, such as 14d"))
        .arg(switch("list", "List the backups in S3 instead of taking one").conflicts_with("keep"))
        .args_override_self(true)
}

/// Returns the definition of `kvorum restore`.
pub(crate) fn restore_command() -> Command {
    Command::new("restore")
        .about("Create a new store from a backup")
        .arg(location(
            "SOURCE",
            "Directory of a backup or of a checkpoint created by BGSAVE, s3://BUCKET/PREFIX, or - for standard input",
        ))
        .arg(at_flag())
        .args_override_self(true)
}
