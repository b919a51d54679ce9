//! `kvorum cluster may-stop` and `kvorum cluster recover`.

use crate::ask::{Ask, Asked, part};
use crate::output::tell_line;
use crate::settings::Settings;
use clap::{Arg, ArgAction, ArgMatches, value_parser};
use serde_json::Value;
use std::time::Duration;

const ASK_EVERY: Duration = Duration::from_millis(500);

pub(crate) enum Maintenance {
    /// Checks whether a node may stop, retrying for up to `wait`.
    MayStop { name: String, wait: Duration },
    /// Continues without nodes that are permanently lost.
    Recover { lost: Vec<String>, dry_run: bool },
}

impl Maintenance {
    pub(crate) fn commands(flags: &[Arg]) -> [clap::Command; 2] {
        let command =
            |word, about| clap::Command::new(word).about(about).args(flags).args_override_self(true);
        let wait = Arg::new("wait").long("wait").value_name("SECONDS").value_parser(value_parser!(u32));
        let may_stop = command(
            "may-stop",
            "Check that the cluster keeps all its majorities if a node stops now; exits with 1 if not",
        )
        .arg(Arg::new("name").value_name("NAME").required(true).help("Name of the node"))
        .arg(wait.help("Wait up to this long until the node may stop"));
        let dry_run = Arg::new("dry-run").long("dry-run").action(ArgAction::SetTrue);
        let recover = command("recover", "Continue with the surviving nodes after the permanent loss of a majority; acknowledged writes may be lost")
            .arg(Arg::new("lost").value_name("LOST").num_args(0..).help("Names of all lost nodes"))
            .arg(dry_run.help("Show what may be lost without changing anything"));
        [may_stop, recover]
    }

    /// Parses the subcommand `word`; `None` if it is not a maintenance command.
    pub(crate) fn of(word: &str, matches: &ArgMatches) -> Option<Maintenance> {
        match word {
            "may-stop" => Some(Maintenance::MayStop {
                name: matches.get_one::<String>("name").cloned().unwrap_or_default(),
                wait: Duration::from_secs(matches.get_one::<u32>("wait").copied().unwrap_or(0).into()),
            }),
            "recover" => Some(Maintenance::Recover {
                lost: matches.get_many::<String>("lost").into_iter().flatten().cloned().collect(),
                dry_run: matches.get_flag("dry-run"),
            }),
            _ => None,
        }
    }

    pub(crate) fn run(&self, settings: &Settings) -> Result<(), String> {
        let asked = Asked::of(settings, "this")?;
        match self {
            Maintenance::MayStop { name, wait } => may_stop(&asked.soon(), name, *wait),
            Maintenance::Recover { lost, dry_run } => recover(&asked, lost, *dry_run),
        }
    }
}

fn may_stop(asked: &Asked<'_>, name: &str, wait: Duration) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    let runtime = runtime.map_err(|error| format!("cannot wait: {error}"))?;
    let (path, deadline) =
        (format!("/v1/cluster/nodes/{}/may-stop", part(name)), tokio::time::Instant::now() + wait);
    while let Err(refusal) = asked.json(&path, &Ask::Get) {
        if tokio::time::Instant::now() >= deadline {
            return Err(refusal);
        }
        runtime.block_on(async { tokio::time::sleep(ASK_EVERY).await });
    }
    tell_line!("{name} may stop now");
    Ok(())
}

fn recover(asked: &Asked<'_>, lost: &[String], dry_run: bool) -> Result<(), String> {
    let path = format!("/v1/cluster/recover?lost={}", part(&lost.join(",")));
    let plan = asked.json(&path, &Ask::Get)?;
    let (removed, notes) = (texts(&plan["removed"]).join(", "), texts(&plan["notes"]));
    if removed.is_empty() && notes.is_empty() {
        tell_line!("nothing to recover: the control plane and all shards have their majorities");
        return Ok(());
    }
    if !removed.is_empty() {
        tell_line!("nodes to remove for good: {removed}");
    }
    notes.iter().for_each(|note| tell_line!("{note}"));
    if dry_run {
        tell_line!("nothing was changed; to recover, run this command without --dry-run");
        return Ok(());
    }
    asked.json(&path, &Ask::Post)?;
    tell_line!("recovered; start the removed nodes only with empty data directories");
    Ok(())
}

fn texts(list: &Value) -> Vec<&str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}
