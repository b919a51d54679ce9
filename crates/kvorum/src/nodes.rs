//! `kvorum cluster drain` and `remove`: start the operation on a node and follow it until it completes.

use crate::ask::retry_for;
use crate::ask::{HttpRequest, NodeClient, part};
use crate::output::print_line;
use crate::settings::Settings;
use clap::{Arg, ArgAction, ArgMatches};
use serde_json::Value;
use std::time::Duration;

/// The interval at which progress is polled.
const POLL_EVERY: Duration = Duration::from_millis(300);

/// The number of polls without progress after which the command stops waiting: half a minute for leadership
/// transfers, ten minutes for the copy of a shard.
const DRAIN_IDLE_POLLS_MAX: usize = 100;
const REMOVAL_IDLE_POLLS_MAX: usize = 2000;

/// An operation on a node.
pub(crate) enum NodeOperation {
    /// Move all leaders off the node.
    Drain,
    /// Allow the node to lead again.
    EndDrain,
    /// Decommission the node.
    Remove,
    /// Remove a permanently lost node from the cluster.
    RemoveLost,
}

/// A command on a node.
pub(crate) struct NodeCommand {
    what: NodeOperation,
    name: String,
    /// Whether to wait until the operation completes.
    waits: bool,
}

impl NodeCommand {
    /// Returns the definitions of the subcommands.
    pub(crate) fn commands(flags: &[Arg]) -> Vec<clap::Command> {
        let name = || Arg::new("name").value_name("NAME").required(true).help("Name of the node");
        let flag = |name: &'static str, help: &'static str| {
            Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
        };
        let no_wait = || flag("no-wait", "Start the operation without waiting for it to finish");
        let command =
            |word, about| clap::Command::new(word).about(about).args(flags).args_override_self(true);

        let drain = command(
            "drain",
            "Move all leaders off a node, and keep them off across restarts. The node keeps its replicas and serves clients. Works over HTTP, through any node",
        );
        let end = flag("end", "End the drain, so that the node may lead again").conflicts_with("no-wait");

        let remove = command(
            "remove",
            "Permanently remove a node from the cluster. The node transfers its leadership and its data, then exits. Works over HTTP, through any node",
        );
        let force = flag(
            "force",
            "Remove a permanently lost node without transferring its data, and report what may be lost",
        );

        let remove = remove.arg(name()).arg(force).arg(no_wait());
        vec![drain.arg(name()).arg(end).arg(no_wait()), remove]
    }

    /// Parses the subcommand `word`; `None` if it is neither `drain` nor `remove`.
    pub(crate) fn of(word: &str, matches: &ArgMatches) -> Option<NodeCommand> {
        let what = match word {
            "drain" if matches.get_flag("end") => NodeOperation::EndDrain,
            "drain" => NodeOperation::Drain,
            "remove" if matches.get_flag("force") => NodeOperation::RemoveLost,
            "remove" => NodeOperation::Remove,
            _ => return None,
        };
        let name = matches.get_one::<String>("name").cloned().unwrap_or_default();
        Some(NodeCommand { what, name, waits: !matches.get_flag("no-wait") })
    }
}

/// Executes the command and prints its progress.
pub(crate) fn run_node_command(settings: &Settings, command: &NodeCommand) -> Result<(), String> {
    // The short response timeout is not enough here. The node retries a change for ten seconds while the
    // control plane elects a leader, which a previous drain can have caused.
    let client = NodeClient::of(settings, "this command")?;
    let NodeCommand { what, name, waits } = command;
    let path = format!("/v1/cluster/nodes/{}/drain", part(name));

    match what {
        NodeOperation::EndDrain => {
            let node = client.json(&path, &HttpRequest::Delete)?;
            print_line!("{name} is {}", node["state"].as_str().unwrap_or("?"));
            Ok(())
        }
        NodeOperation::Drain => {
            client.json(&path, &HttpRequest::Post)?;
            print_line!("{name} is draining; to let it lead again, run: kvorum cluster drain {name} --end");
            if *waits {
                let node = poll_until_done(&client, name, DRAIN_IDLE_POLLS_MAX, describe_led_shards)?;
                print_line!("{}", describe_drained(name, &node));
                // A drain usually precedes a stop, but moves no data, so the user is told if a stop is still unsafe.
                let may_stop_path = format!("/v1/cluster/nodes/{}/may-stop", part(name));
                if let Err(reasons) = client.json(&may_stop_path, &HttpRequest::Get) {
                    print_line!("{reasons}");
                }
            }
            Ok(())
        }
        NodeOperation::Remove => remove(&client, name, *waits),
        NodeOperation::RemoveLost => {
            let removal =
                client.json(&format!("/v1/cluster/nodes/{}/force", part(name)), &HttpRequest::Delete)?;
            say_notes(&removal);
            print_line!(
                "{name} was removed and cannot rejoin with its data: groups that still have a majority get new replicas"
            );
            Ok(())
        }
    }
}

fn say_notes(removal: &Value) {
    for note in removal["notes"].as_array().into_iter().flatten().filter_map(Value::as_str) {
        print_line!("{note}");
    }
}

/// Decommissions a node. With `waits`, returns only once it has left.
fn remove(client: &NodeClient<'_>, name: &str, waits: bool) -> Result<(), String> {
    let removal = client.json(&format!("/v1/cluster/nodes/{}", part(name)), &HttpRequest::Delete)?;
    say_notes(&removal);
    if removal["node"]["state"] != "left" {
        print_line!("{name} is being removed in the background; see kvorum cluster status");
        if !waits {
            return Ok(());
        }

        // Poll another node if possible, because the removed node exits when it is done.
        let status = client.json("/v1/cluster", &HttpRequest::Get)?;
        let last = match other_node_address(&status, name) {
            Some(other) => {
                // That node may not know of the removal yet.
                let other = client.other(&other);
                retry_for(Duration::from_secs(30), || {
                    let is_current = other.json("/v1/cluster", &HttpRequest::Get)?["version"].as_u64()
                        >= status["version"].as_u64();
                    if is_current { Ok(()) } else { Err(format!("{} has an old cluster map", other.address)) }
                })?;
                poll_until_done(&other, name, REMOVAL_IDLE_POLLS_MAX, left_to_transfer)?
            }
            None => poll_until_done(client, name, REMOVAL_IDLE_POLLS_MAX, left_to_transfer)?,
        };

        // The wait also ends if the node stops leaving. It is then still listed, unlike after a removal.
        if last["id"] == removal["node"]["id"] {
            return Err(format!("{name} is not being removed any more: the removal was cancelled"));
        }
    }
    print_line!("{name} was removed: its data directory is no longer needed");
    Ok(())
}

/// Polls the status of the node `name`, and prints its remaining work whenever that changes, until none is left. Returns
/// the node's final status, which is null if it is no longer listed. Fails after `idle_polls_max` polls without a change.
fn poll_until_done(
    client: &NodeClient<'_>,
    name: &str,
    idle_polls_max: usize,
    remaining_work: impl Fn(&Value) -> Option<String>,
) -> Result<Value, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    let runtime = runtime.map_err(|error| format!("cannot wait: {error}"))?;
    let mut last_text = String::new();
    let mut idle_polls = 0;

    loop {
        let status = client.json("/v1/cluster", &HttpRequest::Get)?;
        let nodes = status["nodes"].as_array().map(Vec::as_slice).unwrap_or_default();
        let node = nodes.iter().find(|node| node["name"] == name).unwrap_or(&Value::Null);
        let Some(text) = remaining_work(node) else { return Ok(node.clone()) };

        if text == last_text {
            idle_polls += 1;
        } else {
            print_line!("{name} {text}");
            last_text = text;
            idle_polls = 0;
        }

        if idle_polls >= idle_polls_max {
            return Err(format!(
                "stopped waiting, no recent progress: {name} {last_text}. The operation continues: see kvorum cluster status"
            ));
        }
        runtime.block_on(async { tokio::time::sleep(POLL_EVERY).await });
    }
}

/// Describes how many shards a draining node still leads; `None` if it leads none.
fn describe_led_shards(node: &Value) -> Option<String> {
    match node["leads"].as_u64().unwrap_or(0) {
        0 => None,
        1 => Some("still leads 1 shard".to_owned()),
        count => Some(format!("still leads {count} shards")),
    }
}

/// Describes a node that has been drained.
fn describe_drained(name: &str, node: &Value) -> String {
    if node["reachable"] == false {
        return format!("{name} is down, and leads no shards; it stays drained when it returns");
    }
    format!("{name} leads no shards: it keeps its replicas and serves clients")
}

/// Returns the HTTP address of another reachable node, if `status` comes from the node `name` itself.
fn other_node_address(status: &Value, name: &str) -> Option<String> {
    let nodes = status["nodes"].as_array()?;
    nodes.iter().find(|node| node["name"] == name && node["id"] == status["me"])?;

    let http = |node: &Value| node["http"].as_str().filter(|http| !http.is_empty()).map(str::to_owned);
    nodes.iter().filter(|node| node["name"] != name && node["reachable"] == true).find_map(http)
}

/// Describes what a leaving node still has to transfer; `None` once it has left.
pub(crate) fn left_to_transfer(node: &Value) -> Option<String> {
    let leaving = node.get("leaving")?;
    let count = |number: u64, what: &str| format!("{number} {what}{}", if number == 1 { "" } else { "s" });
    let shards = count(leaving["shards"].as_u64().unwrap_or(0), "shard");
    let slots = leaving["slots"].as_u64().map(|slots| count(slots, "slot"));
    let waits = leaving["waits"].as_str().map(|why| format!(" ({why})")).unwrap_or_default();
    Some(format!("has {shards} and {} to go{waits}", slots.unwrap_or_else(|| "some slots".to_owned())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_drain_lasts_until_nothing_is_led() {
        assert_eq!(describe_led_shards(&json!({"name": "n1", "leads": 0})), None);
        assert_eq!(describe_led_shards(&json!({"name": "n1", "leads": 1})).unwrap(), "still leads 1 shard");
        assert_eq!(describe_led_shards(&json!({"name": "n1", "leads": 7})).unwrap(), "still leads 7 shards");
        let dead = describe_drained("n1", &json!({"reachable": false}));
        assert!(dead.starts_with("n1 is down"), "a node that is down serves no clients: {dead}");
        assert!(describe_drained("n1", &json!({"reachable": true})).ends_with("and serves clients"));
    }

    #[test]
    fn a_removal_lasts_until_the_node_is_gone() {
        let node = |leaving: Value| json!({"name": "n1", "leaving": leaving});
        let said = |leaving| left_to_transfer(&node(leaving)).unwrap();
        assert_eq!(
            said(json!({"shards": 1, "slots": 2048, "waits": null})),
            "has 1 shard and 2048 slots to go"
        );
        let waits = json!({"shards": 0, "slots": null, "waits": "it is unreachable: start it"});
        assert_eq!(said(waits), "has 0 shards and some slots to go (it is unreachable: start it)");
        assert_eq!(left_to_transfer(&Value::Null), None);
    }

    #[test]
    fn a_removal_through_the_removed_node_continues_with_another() {
        let node = |name: &str, id: &str, http: &str| json!({"name": name, "id": id, "http": http, "reachable": true});
        let nodes = [node("n1", "1", "h:1"), node("n2", "2", ""), node("n3", "3", "h:3")];
        let status = |me: &str| json!({"me": me, "nodes": nodes});
        assert_eq!(other_node_address(&status("1"), "n1").as_deref(), Some("h:3"));
        assert_eq!(other_node_address(&status("3"), "n1"), None, "the one that is asked stays");
    }
}
