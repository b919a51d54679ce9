//! The subcommands `may-stop`, `request-stop`, `recover`, `upgrade` and `cancel` of `kvorum cluster`.

use crate::ask::{HttpRequest, NodeClient, part, retry_for};
use crate::output::print_line;
use crate::settings::Settings;
use crate::stop_request::StopRequest;
use clap::{Arg, ArgAction, ArgMatches, value_parser};
use kvorum_node::operations::OperationKind;
use serde_json::Value;
use std::time::Duration;

/// The time for which `--finalize` waits until every node has recorded the new version.
const FINALIZE_WITHIN: Duration = Duration::from_secs(30);

pub(crate) enum Maintenance {
    /// Checks whether a node may stop, retrying for up to `wait`.
    MayStop { name: Option<String>, wait: Duration },
    /// Requests the permission to stop a node, or gives it back.
    RequestStop(StopRequest),
    /// Continues without nodes that are permanently lost.
    Recover { lost: Vec<String>, dry_run: bool },
    /// Shows the cluster version, after raising it if `finalize` is set.
    Upgrade { finalize: bool },
    /// Cancels the long operations of one kind, on one node or on all.
    Cancel { kind: String, node: Option<String> },
}

impl Maintenance {
    /// Returns the definitions of the maintenance subcommands, each with the connection `flags`.
    pub(crate) fn commands(flags: &[Arg]) -> [clap::Command; 5] {
        let command =
            |word, about| clap::Command::new(word).about(about).args(flags).args_override_self(true);
        let wait = Arg::new("wait").long("wait").value_name("SECONDS").value_parser(value_parser!(u32));
        let may_stop = command(
            "may-stop",
            "Check that the cluster keeps all its majorities if a node stops now, without reserving anything; exits with 1 if not",
        )
        .arg(Arg::new("node").value_name("NAME").help("Name of the node [default: the setting `name`]"))
        .arg(wait.help("Wait up to this long until the node may stop"));

        let dry_run = Arg::new("dry-run").long("dry-run").action(ArgAction::SetTrue);
        let recover = command("recover", "Continue with the surviving nodes after the permanent loss of a majority; acknowledged writes may be lost")
            .arg(Arg::new("lost").value_name("LOST").num_args(0..).help("Names of all lost nodes"))
            .arg(dry_run.help("Show what may be lost without changing anything"));

        let finalize = Arg::new("finalize").long("finalize").action(ArgAction::SetTrue);
        let upgrade = command("upgrade", "Show the cluster version and the newest version that each node can run")
            .arg(finalize.help("Raise the version, which enables new features; no node can go back to an earlier release afterwards"));

        let cancel = command("cancel", "Cancel long operations that `kvorum cluster status` lists")
            .arg(
                Arg::new("kind")
                    .value_name("KIND")
                    .required(true)
                    .value_parser(OperationKind::ALL.map(OperationKind::word))
                    .help("Kind of the operations"),
            )
            .arg(Arg::new("node").value_name("NODE").help("Node that carries them out [default: all]"));

        [may_stop, StopRequest::command().args(flags), recover, upgrade, cancel]
    }

    /// Parses the subcommand `word`; `None` if it is not a maintenance command.
    pub(crate) fn of(word: &str, matches: &ArgMatches) -> Option<Maintenance> {
        match word {
            "may-stop" => Some(Maintenance::MayStop {
                name: matches.get_one::<String>("node").cloned(),
                wait: Duration::from_secs(matches.get_one::<u32>("wait").copied().unwrap_or(0).into()),
            }),
            "request-stop" => Some(Maintenance::RequestStop(StopRequest::of(matches))),
            "recover" => Some(Maintenance::Recover {
                lost: matches.get_many::<String>("lost").into_iter().flatten().cloned().collect(),
                dry_run: matches.get_flag("dry-run"),
            }),
            "upgrade" => Some(Maintenance::Upgrade { finalize: matches.get_flag("finalize") }),
            "cancel" => Some(Maintenance::Cancel {
                kind: matches.get_one::<String>("kind")?.clone(),
                node: matches.get_one("node").cloned(),
            }),
            _ => None,
        }
    }

    pub(crate) fn run(&self, settings: &Settings) -> Result<(), String> {
        let client = NodeClient::of(settings, "this command")?;
        match self {
            Maintenance::MayStop { name, wait } => {
                let name = name.as_ref().or(settings.name.as_ref()).ok_or("pass the name of a node")?;
                may_stop(&client.with_short_timeout(), name, *wait)
            }
            Maintenance::RequestStop(request) => request.run(&client.with_short_timeout(), settings),
            Maintenance::Cancel { kind, node } => cancel(&client, kind, node.as_deref()),
            Maintenance::Recover { lost, dry_run } => recover(&client, lost, *dry_run),
            Maintenance::Upgrade { finalize } => upgrade(&client, *finalize),
        }
    }
}

fn may_stop(client: &NodeClient<'_>, name: &str, wait: Duration) -> Result<(), String> {
    let path = format!("/v1/cluster/nodes/{}/may-stop", part(name));
    retry_for(wait, || client.json(&path, &HttpRequest::Get).map(drop))?;
    print_line!("{name} may stop now");
    Ok(())
}

/// Cancels the long operations of one kind, on `node` or on all. Fails if none was cancelled and some nodes could not be
/// asked.
fn cancel(client: &NodeClient<'_>, kind: &str, node: Option<&str>) -> Result<(), String> {
    let query = node.map(|name| format!("?node={}", part(name))).unwrap_or_default();
    let answer = client.json(&format!("/v1/operations/{kind}{query}"), &HttpRequest::Delete)?;

    let silent = answer["silent"].as_array().map(Vec::as_slice).unwrap_or_default();
    for silent_node in silent {
        print_line!("the node {} was not asked: {}", silent_node["node"], silent_node["error"]);
    }
    print_line!("cancelled operations: {}", answer["cancelled"]);

    if answer["cancelled"] == 0 && !silent.is_empty() {
        return Err(
            "nothing was cancelled, and the operation may be running on a node that was not asked".to_owned()
        );
    }
    Ok(())
}

/// Prints the plan for continuing without the permanently `lost` nodes, and carries it out unless this is a dry run or
/// there is nothing to recover.
fn recover(client: &NodeClient<'_>, lost: &[String], dry_run: bool) -> Result<(), String> {
    let path = format!("/v1/cluster/recover?lost={}", part(&lost.join(",")));
    let plan = client.json(&path, &HttpRequest::Get)?;
    let removed = texts(&plan["removed"]).join(", ");
    let notes = texts(&plan["notes"]);
    if removed.is_empty() && notes.is_empty() {
        print_line!("nothing to recover: the control plane and all shards have their majorities");
        return Ok(());
    }

    if !removed.is_empty() {
        print_line!("nodes to remove permanently: {removed}");
    }
    for note in &notes {
        print_line!("{note}");
    }

    if dry_run {
        print_line!("nothing was changed; to recover, run this command without --dry-run");
        return Ok(());
    }

    client.json(&path, &HttpRequest::Post)?;
    print_line!("recovered; start the removed nodes only with empty data directories");
    Ok(())
}

/// Prints the cluster version and the newest that each node can run. With `finalize`, it first raises the version, and
/// waits until every node has recorded it.
fn upgrade(client: &NodeClient<'_>, finalize: bool) -> Result<(), String> {
    let request = if finalize { HttpRequest::Post } else { HttpRequest::Get };
    let mut upgrade = client.json("/v1/cluster/upgrade", &request)?;
    if finalize && upgrade["finalizing"] == true {
        upgrade =
            retry_for(FINALIZE_WITHIN, || match client.json("/v1/cluster/upgrade", &HttpRequest::Get)? {
                state if state["version"] == state["newest"] => Ok(state),
                _ => {
                    Err("the upgrade is not finalized yet: the version rises when every node has recorded it"
                        .to_owned())
                }
            })?;
    }

    let version = &upgrade["version"];
    let newest = &upgrade["newest"];
    print_line!("cluster version {version}");
    let nodes = upgrade["nodes"].as_array().map(Vec::as_slice).unwrap_or_default();
    for node in nodes {
        let name = node["name"].as_str().unwrap_or_default().escape_debug();
        match node["newest"].as_u64() {
            Some(newest) => print_line!("{name} can run version {newest}"),
            None => print_line!("{name} cannot be reached"),
        }
    }

    if upgrade["finalizing"] == true {
        print_line!("finalizing: the version rises to {newest} when every node has recorded it");
    } else if version == newest {
        print_line!("the upgrade is finalized");
    } else if nodes.iter().all(|node| node["newest"] == *newest) {
        print_line!("every node can still go back; to raise the version to {newest}, add --finalize");
    } else {
        print_line!(
            "every node can still go back; the version can be raised once all of them can run {newest}"
        );
    }
    Ok(())
}

fn texts(list: &Value) -> Vec<&str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}
