//! Generates the manual pages "Coming from Redis" and "Commands". Each consists of a template in this
//! directory, followed by text from the command table.

use crate::SessionCommand;
use crate::spec::argument::Argument;
use crate::spec::flags::Group;
use crate::spec::{Available, CommandSpec, Run};
use crate::table::table;
use std::fmt::Write;

/// Returns the page `docs/guide/coming-from-redis.md`: a template, followed by the notes in the command table on how
/// commands differ from Redis. The table names a subcommand `command|subcommand`.
pub fn coming_from_redis() -> String {
    // Commands with the same note share a line, at the place of the first.
    let mut notes: Vec<(&str, Vec<String>)> = Vec::new();
    let all = table().iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    for spec in all.filter(|spec| !spec.differs.is_empty()) {
        let name = format!("`{}`", spec.name.to_ascii_uppercase().replace('|', " "));
        match notes.iter_mut().find(|(note, _)| *note == spec.differs) {
            Some((_, names)) => names.push(name),
            None => notes.push((spec.differs, vec![name])),
        }
    }

    let mut page = concat!(include_str!("coming-from-redis.txt"), "\n").to_owned();
    for (note, names) in notes {
        line(&mut page, format_args!("- {}: {note}", names.join(", ")));
    }
    page
}

/// Returns the page `docs/reference/commands.md`: a template, followed by a table for each group that has commands. A
/// command with subcommands has a row for each of them instead of its own.
pub fn command_reference() -> String {
    let mut page = include_str!("commands.txt").to_owned();
    for (group, title) in [
        (Group::String, "Strings"),
        (Group::Bitmap, "Bitmaps"),
        (Group::HyperLogLog, "HyperLogLogs"),
        (Group::Hash, "Hashes"),
        (Group::List, "Lists"),
        (Group::Set, "Sets"),
        (Group::SortedSet, "Sorted sets"),
        (Group::Stream, "Streams"),
        (Group::Geo, "Geospatial indexes"),
        (Group::Json, "JSON documents"),
        (Group::Bloom, "Bloom filters"),
        (Group::Search, "Search"),
        (Group::Generic, "Keys"),
        (Group::Transactions, "Transactions"),
        (Group::Scripting, "Scripts"),
        (Group::PubSub, "Publish/subscribe"),
        (Group::Connection, "Connections"),
        (Group::Server, "Server"),
        (Group::Cluster, "Cluster"),
    ] {
        if table().iter().all(|spec| spec.group != group) {
            continue;
        }
        line(
            &mut page,
            format_args!(
                "\n## {title}\n\n| command | description | available namespace |\n| --- | --- | --- |"
            ),
        );
        for spec in table().iter().filter(|spec| spec.group == group) {
            if spec.subcommands.is_empty() {
                append_row(&mut page, spec);
            } else {
                for subcommand in spec.subcommands {
                    append_row(&mut page, subcommand);
                }
            }
        }
    }
    page
}

fn line(page: &mut String, text: std::fmt::Arguments<'_>) {
    // Writing to a string cannot fail.
    let _ = writeln!(page, "{text}");
}

/// Appends a command's row to the table of the command reference: its syntax, its summary, and whether available
/// (leaderless) namespaces support it.
fn append_row(page: &mut String, spec: &CommandSpec) {
    let name = spec.name.to_ascii_uppercase().replace('|', " ");
    let words = spec.arguments.iter().map(Argument::syntax);
    // An unescaped `|` would end the cell of the Markdown table.
    let syntax = std::iter::once(name).chain(words).collect::<Vec<_>>().join(" ").replace('|', "\\|");
    let needs_strong_feature = matches!(
        spec.run,
        Run::Session(
            SessionCommand::History
                | SessionCommand::Changes
                | SessionCommand::AsOf
                | SessionCommand::ClientRequestId
        )
    );
    let available = match spec.available {
        _ if matches!(spec.run, Run::Answer(_)) => "yes",
        _ if needs_strong_feature => "no",
        Available::Yes => "yes",
        Available::No => "no",
        Available::If(_) if spec.name == "delex" => "without a condition; `IFVERSION` with `conflicts keep`",
        Available::If(_) => "without `GET`, `KEEPTTL` or a condition; `IFVERSION` with `conflicts keep`",
    };
    line(page, format_args!("| `{syntax}` | {} | {available} |", spec.summary));
}
