//! `kvorum standby`: sends a `STANDBY` command, and says what has happened.

mod export;
mod link;
mod verify;

use crate::output::print_line;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use kvorum_transfer::Endpoint;
use link::{Link, field, lag, printable};
use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

const FORMS: &str = "redis[s]://HOST:PORT,HOST:PORT,… for a cluster. For a namespace, append /NAMESPACE, or name one in the same cluster";

pub(super) fn commands() -> [Command; 9] {
    let command = |name, about| {
        let namespace = Arg::new("namespace").value_name("NAMESPACE");
        let help =
            "Namespace or database on the node that this command connects to. Without it, the whole cluster";
        Command::new(name).about(about).arg(namespace.help(help))
    };
    let with_last =
        |command: Command, last: Arg| command.allow_missing_positional(true).arg(last.required(true));
    let other = |name| Arg::new("other").value_name(name).help(FORMS);
    let flag = |name, help| Arg::new(name).long(name).action(ArgAction::SetTrue).help(help);

    let dry_run = flag("dry-run", "Change nothing, and list what would be missing or different afterwards");
    let path = Arg::new("path").value_name("PATH").value_parser(value_parser!(PathBuf));
    let wait = Arg::new("wait").long("wait").value_name("SECONDS").value_parser(value_parser!(u32));
    [
        with_last(command("add", "At the source: register a standby"), other("STANDBY")),
        with_last(
            command("follow", "At the standby: copy a source, and follow its changes"),
            other("SOURCE"),
        )
        .arg(flag("replace", "Discard the keys, indexes and function libraries that the standby has")),
        command("status", "Show the role and the lag").arg(
            wait.help("Wait this long for it to be a standby that is less than a second behind, or fail"),
        ),
        command("verify", "At the standby: compare all keys with the source, while writes go on"),
        command("switch", "At the source: exchange the roles without losing a write").args([
            other("STANDBY"),
            dry_run.clone(),
            flag("force", "Switch although some namespaces have keys that are not replicated"),
        ]),
        command("promote", "At the standby: accept writes although the source is lost")
            .args([dry_run, flag("force", "Promote a superseded source or an incomplete copy")]),
        with_last(
            command("export", "At a superseded source: save the keys whose changes were not replicated"),
            path.help("New JSON Lines file, or for a cluster a new directory with one for each namespace"),
        ),
        command("rejoin", "At a superseded source: undo those changes, and follow the new primary")
            .arg(flag("yes", "Confirm that the unreplicated changes are discarded").required(true)),
        command("remove", "At the source: forget a standby").arg(other("STANDBY")),
    ]
}

/// Runs a subcommand of `kvorum standby`. Returns the number of keys that a verification has found to differ, and
/// otherwise 0.
pub(super) fn run(matches: &ArgMatches, node: &Endpoint) -> Result<u64, Box<dyn Error>> {
    let (action, matches) = matches.subcommand().ok_or("a subcommand is missing")?;
    let text = |name| matches.try_get_one::<String>(name).ok().flatten().map(String::as_str);
    let has_flag = |name| matches.try_get_one::<bool>(name).ok().flatten() == Some(&true);

    // The only argument of `switch` and `remove` can be the URL of a cluster.
    let (namespace, other) = match (text("namespace"), text("other")) {
        (Some(url), None) if url.contains("://") => (None, Some(url)),
        named => named,
    };
    let link = Link { node, namespace };

    match action {
        "verify" => return verify::run(link),
        "export" => export::run(link, matches.get_one::<PathBuf>("path").ok_or("the path is missing")?)?,
        "status" => {
            if let Some(seconds) = matches.get_one::<u32>("wait") {
                wait_until_current(link, Duration::from_secs((*seconds).into()))?;
            }
            print_line!("{}", link.describe(&link.status()?));
        }
        _ if has_flag("dry-run") => dry_run(link, action, other)?,
        _ => {
            let replace = has_flag("replace").then_some("REPLACE");
            let force = has_flag("force").then_some("FORCE");
            link.call(action, other.into_iter().chain(replace).chain(force))?;

            let status = link.status()?;
            print_line!("{}", link.describe(&status));
            if let Some(time) = field(&status, "complete_until")
                && action == "promote"
            {
                print_line!("writes that the former primary accepted after {time} may be missing");
            }
            // Only a switch within the cluster ends with the role that it began with.
            if action == "switch" && field(&status, "role").as_deref() == Some("primary") {
                print_line!("the history of the namespace begins here, and earlier cursors are invalid");
            }
        }
    }
    Ok(0)
}

fn wait_until_current(link: Link<'_>, within: Duration) -> Result<(), Box<dyn Error>> {
    let check = || {
        let status = link.status()?;
        let is_current =
            status.field("role").text() == "standby" && lag(&status).is_some_and(|lag| lag < 1.0);
        if is_current { Ok(()) } else { Err(link.describe(&status)) }
    };
    Ok(crate::ask::retry_for(within, check)?)
}

/// Lists what would be missing or different after `action`, which is `switch` or `promote`.
fn dry_run(link: Link<'_>, action: &str, other: Option<&str>) -> Result<(), String> {
    // The node chooses by its role which of the two it checks.
    let role = field(&link.status()?, "role").unwrap_or_default();
    if action == "switch" && role != "primary" {
        return Err(format!("a switch begins at the primary, but this side has the role {role}"));
    }
    if action == "promote" && role == "primary" {
        print_line!("this side is already the primary");
        return Ok(());
    }

    let findings = link.call("CHECK", other)?;
    if findings.items().is_empty() {
        print_line!("nothing would be missing or different");
    }
    for finding in findings.items() {
        print_line!("{}", printable(finding));
    }
    Ok(())
}
