//! `kvorum standby`: sends a `STANDBY` command, and says what has happened.

use crate::output::print_line;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use kvorum_transfer::reply::Reply;
use kvorum_transfer::{Endpoint, call_once, export_changes};
use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

const FORMS: &str =
    "redis[s]://HOST:PORT,HOST:PORT,…/NAMESPACE, or the name of a namespace in the same cluster";

pub(super) fn commands() -> [Command; 8] {
    let command = |name, about| {
        let namespace = Arg::new("namespace").value_name("NAMESPACE").required(true);
        Command::new(name)
            .about(about)
            .arg(namespace.help("Namespace or database on the node that this command connects to"))
    };
    let other = |name| Arg::new("other").value_name(name).required(true).help(FORMS);
    let flag = |name, help| Arg::new(name).long(name).action(ArgAction::SetTrue).help(help);
    let file = Arg::new("file").value_name("FILE").required(true).value_parser(value_parser!(PathBuf));
    let wait = Arg::new("wait").long("wait").value_name("SECONDS").value_parser(value_parser!(u32));
    [
        command("add", "At the source: register a standby").arg(other("STANDBY")),
        command("follow", "At the standby: copy a source, and follow its changes")
            .args([other("SOURCE"), flag("replace", "Discard the keys that the namespace has")]),
        command("status", "Show the role and the lag of a namespace").arg(
            wait.help("Wait this long for it to be a standby that is less than a second behind, or fail"),
        ),
        command("switch", "At the source: exchange the roles without losing a write")
            .arg(other("STANDBY").required(false)),
        command("promote", "At the standby: accept writes although the source is lost"),
        command("export", "At a superseded source: save the keys whose changes were not replicated")
            .arg(file.help("New JSON Lines file")),
        command("rejoin", "At a superseded source: undo those changes, and follow the new primary")
            .arg(flag("yes", "Confirm that the unreplicated changes are discarded").required(true)),
        command("remove", "At the source: forget a standby").arg(other("STANDBY")),
    ]
}

pub(super) fn run(matches: &ArgMatches, node: &Endpoint) -> Result<(), Box<dyn Error>> {
    let (action, matches) = matches.subcommand().ok_or("a subcommand is missing")?;
    let text = |name| matches.try_get_one::<String>(name).ok().flatten().map(String::as_str);
    let namespace = text("namespace").unwrap_or_default();
    let status = || call_once(node, namespace, &["STANDBY", "STATUS"]).map_err(|error| error.to_string());
    let describe = || status().map(|status| describe(namespace, &status));
    match action {
        "status" => {
            if let Some(seconds) = matches.get_one::<u32>("wait") {
                let is_current = |status: Reply| {
                    status.field("role").text() == "standby" && lag(&status).is_some_and(|lag| lag < 1.0)
                };
                let check = || if is_current(status()?) { Ok(()) } else { Err(describe()?) };
                crate::ask::retry_for(Duration::from_secs((*seconds).into()), check)?;
            }
        }
        "export" => {
            let cursor = field(&status()?, "unreplicated_after")
                .ok_or("only a superseded source has unreplicated changes")?;
            let file = matches.get_one::<PathBuf>("file").ok_or("the file is missing")?;
            let (written, deleted) = export_changes(node, namespace, &cursor, file)?;
            print_line!("saved {written} written keys and {deleted} deletions");
            return Ok(());
        }
        _ => {
            let replace = (action == "follow" && matches.get_flag("replace")).then_some("REPLACE");
            let words: Vec<_> = ["STANDBY", action].into_iter().chain(text("other")).chain(replace).collect();
            call_once(node, namespace, &words)
                .map_err(|error| error.to_string().replace("add REPLACE", "pass --replace"))?;
        }
    }
    print_line!("{}", describe()?);
    if action == "promote"
        && let Some(time) = field(&status()?, "complete_until")
    {
        print_line!("writes that the former primary accepted after {time} may be missing");
    }
    Ok(())
}

fn field(status: &Reply, name: &str) -> Option<String> {
    let value = status.field(name);
    (!matches!(value, Reply::Nil)).then(|| value.text().replace(char::is_control, " "))
}

fn lag(status: &Reply) -> Option<f64> {
    field(status, "lag_seconds")?.parse().ok()
}

fn describe(namespace: &str, status: &Reply) -> String {
    let mut lines = vec![format!("namespace {namespace}: {}", field(status, "role").unwrap_or_default())];
    lines.extend(field(status, "source").map(|source| format!("source: {source}")));
    lines.extend(lag(status).map(|lag| format!("lag: {lag:.1} s")));
    lines.extend(
        status
            .field("standbys")
            .items()
            .iter()
            .map(|standby| format!("standby: {}", standby.text().escape_debug())),
    );
    let unreplicated = field(status, "unreplicated_after").and(field(status, "complete_until"));
    lines.extend(unreplicated.map(|time| format!("its changes after {time} were not replicated")));
    lines.extend(field(status, "error").map(|error| format!("error: {error}")));
    lines.join("\n  ")
}
