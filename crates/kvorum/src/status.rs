//! `kvorum cluster status`: a cluster as one of its nodes sees it.

use crate::ask::{HttpRequest, NodeClient, table};
use crate::nodes::left_to_transfer;
use crate::output::tell;
use crate::settings::Settings;
use serde_json::Value;
use std::collections::BTreeMap;

/// The number of the planner's decisions that are listed.
const DECISIONS_MAX: usize = 10;

/// Prints the status of the cluster. With `shards`, lists every shard.
pub(crate) fn status(settings: &Settings, shards: bool) -> Result<(), String> {
    let status = NodeClient::of(settings, "this command")?
        .with_short_timeout()
        .json("/v1/status?scope=cluster", &HttpRequest::Get)?;
    tell!("{}", text_of(&status, shards));
    Ok(())
}

/// Formats a node's status report for the terminal: whether it serves, its problems, the tables of its cluster, its
/// standbys and its long operations.
fn text_of(status: &Value, lists_shards: bool) -> String {
    let cluster = &status["cluster"];
    // A problem names a node only if it concerns another node than the one that was asked.
    let is_own_error = |problem: &Value| problem["severity"] == "error" && problem["node"].is_null();
    let is_standby_cluster = |link: &Value| link["covers_cluster"] == true && link["role"] != "primary";
    let serves = if status["ready"] != true {
        "is not ready"
    } else if list(&status["problems"]).iter().any(is_own_error) {
        "is ready, but some requests fail"
    } else if list(&status["standbys"]).iter().any(is_standby_cluster) {
        "is ready, but not the primary"
    } else {
        "serves reads and writes"
    };

    let mut text = match status["node"].as_str() {
        Some(node) => format!("node {node} {serves}"),
        None => format!("a standalone node, which {serves}"),
    };
    // The version of the cluster map is 0 or absent unless the node belongs to a running cluster.
    if cluster["version"].as_u64().unwrap_or(0) > 0 {
        let control =
            cluster["control"].as_str().map_or("has no leader".to_owned(), |name| format!("led by {name}"));
        let id = show(&cluster["cluster"]);
        let version = show(&cluster["version"]);
        text.push_str(&format!("\ncluster {id}  map {version}  control plane {control}"));
    }
    text.push('\n');

    text.push_str(&problems(status));
    if !list(&cluster["nodes"]).is_empty() {
        text.push_str(&tables(cluster, lists_shards, status["time"].as_u64().unwrap_or(0)));
    }
    text + &standbys(status) + &operations(status)
}

/// Formats the table of links to sources and standbys. The text is empty if there are none.
fn standbys(status: &Value) -> String {
    let row = |link: &Value| {
        let lag = link["lag_seconds"].as_f64().map_or("-".to_owned(), |lag| format!("{lag:.1} s"));
        vec![
            show(&link["namespace"]),
            show(&link["role"]),
            lag,
            show(&link["source"]),
            names(&link["standbys"]),
        ]
    };

    let rows: Vec<_> = list(&status["standbys"]).iter().map(row).collect();
    if rows.is_empty() {
        String::new()
    } else {
        format!("\n{}", table(&["NAMESPACE", "ROLE", "LAG", "SOURCE", "STANDBYS"], &rows))
    }
}

/// Formats the long operations of all nodes. Transfers have a table of their own.
fn operations(status: &Value) -> String {
    let mut rows = Vec::new();
    for node in list(&status["nodes"]) {
        let others = list(&node["operations"]).iter().filter(|operation| operation["kind"] != "transfer");
        rows.extend(others.map(|operation| {
            vec![
                show(&operation["kind"]),
                show(&node["node"]),
                show(&operation["subject"]),
                progress(operation),
            ]
        }));
    }

    if rows.is_empty() {
        String::new()
    } else {
        format!("\n{}", table(&["OPERATION", "NODE", "SUBJECT", "PROGRESS"], &rows))
    }
}

pub(crate) fn progress(operation: &Value) -> String {
    match ["done", "total"].map(|name| operation[name].as_u64().unwrap_or(0)) {
        [_, 0] => "starting".to_owned(),
        amounts if operation["unit"] == "bytes" => amounts.map(crate::backup::show_size).join(" of "),
        [done, total] => format!("{done} of {total} {}", show(&operation["unit"])),
    }
}

/// Formats each problem with its duration and its remedy.
fn problems(status: &Value) -> String {
    let now = status["time"].as_u64().unwrap_or(0);
    let problem = |problem: &Value| {
        let seconds = now.saturating_sub(problem["since"].as_u64().unwrap_or(now)) / 1000;
        let severity = show(&problem["severity"]);
        let text = show(&problem["text"]);
        let remedy = show(&problem["remedy"]);
        format!("\n{severity}, for {}: {text}\n  {remedy}\n", duration(seconds))
    };
    list(&status["problems"]).iter().map(problem).collect()
}

fn duration(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// Formats the tables of a cluster: its nodes, its shards (each with `lists_shards`, otherwise summed by namespace and
/// followed by the replica groups), the planner's decisions and the transfers. `now` is the Unix time in milliseconds.
fn tables(cluster: &Value, lists_shards: bool, now: u64) -> String {
    let mut nodes: Vec<_> = list(&cluster["nodes"]).iter().map(node).collect();
    let mut heads = vec!["NODE", "STATE", "PEER", "RESP", "HTTP", "VOTES", "KEEPS", "LEADS"];

    let zones: Vec<&str> =
        list(&cluster["nodes"]).iter().map(|node| node["zone"].as_str().unwrap_or_default()).collect();
    if zones.iter().any(|zone| !zone.is_empty()) {
        heads.push("ZONE");
        for (row, zone) in nodes.iter_mut().zip(zones) {
            row.push(zone.escape_debug().to_string());
        }
    }

    let mut text = format!("\n{}\n", table(&heads, &nodes));
    let shards = list(&cluster["shards"]);
    if lists_shards {
        let rows: Vec<_> = shards.iter().map(shard).collect();
        text.push_str(&table(&["SHARD", "EPOCH", "LEADER", "MEMBERS", "LEARNERS", "HERE"], &rows));
    } else {
        text.push_str(&table(&["NAMESPACE", "SHARDS", "LED", "REPLICAS", "COMING"], &by_namespace(shards)));
    }

    let groups: Vec<_> = list(&cluster["groups"]).iter().map(group).collect();
    if !groups.is_empty() && !lists_shards {
        text.push('\n');
        text.push_str(&table(&["GROUP", "LEADER", "MEMBERS"], &groups));
    }

    for group in list(&cluster["planner"]["overloaded"]) {
        text.extend([
            "\nThe group ",
            &show(&group["group"]),
            " is overloaded, but ",
            &show(&group["advice"]),
            ".\n",
        ]);
    }

    text.push_str(&decisions(cluster, now));
    let transfers: Vec<_> = list(&cluster["transfers"]).iter().map(transfer).collect();
    if !transfers.is_empty() {
        text.push('\n');
        text.push_str(&table(&["TRANSFER", "FROM", "TO", "SENT", "LEFT AT MOST", "TIME LEFT"], &transfers));
    }
    text
}

/// Formats the latest decisions of the planner, if there are any. `now` is the Unix time in milliseconds.
fn decisions(cluster: &Value, now: u64) -> String {
    let row = |decision: &Value| {
        let age = duration(now.saturating_sub(decision["time"].as_u64().unwrap_or(now)) / 1000);
        let [action, group, state, reason, detail] =
            ["action", "group", "state", "reason", "detail"].map(|name| show(&decision[name]));
        let action = decision["to"].as_str().map_or(action, |to| format!("move leader to {to}"));
        vec![format!("{age} ago"), group, action, state, format!("{reason}: {detail}")]
    };

    let rows: Vec<_> = list(&cluster["planner"]["decisions"]).iter().take(DECISIONS_MAX).map(row).collect();
    if rows.is_empty() {
        return String::new();
    }
    format!("\n{}", table(&["DECIDED", "SHARDS", "ACTION", "STATE", "REASON"], &rows))
}

fn group(group: &Value) -> Vec<String> {
    let leader = match show(&group["leader"]) {
        leader if group["sealed"] == true => format!("{leader} (splitting or merging)"),
        leader if group["led"] == true => leader,
        leader => format!("{leader} (not yet)"),
    };
    vec![show(&group["name"]), leader, names(&group["members"])]
}

/// Returns a row in the table of replicas that are being copied from one node to another.
fn transfer(transfer: &Value) -> Vec<String> {
    let size = |name: &str| crate::backup::show_size(transfer[name].as_u64().unwrap_or(0));
    let time = transfer["left_seconds"].as_u64().map_or_else(|| "-".to_owned(), duration);
    vec![
        show(&transfer["shard"]),
        show(&transfer["from"]),
        show(&transfer["to"]),
        size("sent_bytes"),
        size("left_bytes"),
        time,
    ]
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

fn show(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => "-".to_owned(),
        Value::Bool(yes) => (if *yes { "yes" } else { "no" }).to_owned(),
        other => other.to_string(),
    }
}

/// Returns a node's row in the table of nodes. Its state also says if it is unreachable, has a wrong clock, or is
/// leaving.
fn node(node: &Value) -> Vec<String> {
    let state = show(&node["state"]);
    let is_unreachable = node["reachable"] == false && state != "down";
    let state = if is_unreachable { format!("{state}, unreachable") } else { state };
    let state = if node["clock_wrong"] == true { format!("{state}, clock wrong") } else { state };
    let state = match left_to_transfer(node) {
        Some(rest) => format!("{state}: {rest}"),
        None => state,
    };

    let field = |name: &str| match show(&node[name]) {
        empty if empty.is_empty() => "-".to_owned(),
        shown => shown,
    };
    let peer = field("peer");
    let resp = field("resp");
    let http = field("http");
    vec![field("name"), state, peer, resp, http, field("votes"), field("members"), field("leads")]
}

fn names(value: &Value) -> String {
    list(value).iter().map(show).collect::<Vec<_>>().join(" ")
}

/// Returns a shard's row in the table of shards. The last cell describes the replica on the node that was asked.
fn shard(shard: &Value) -> Vec<String> {
    let leader = show(&shard["leader"]);
    // The map can name a leader that does not serve the shard yet.
    let leader = if shard["led"] == true { leader } else { format!("{leader} (not yet)") };
    let local = &shard["here"];
    let local_role = match local["role"].as_str() {
        Some(role) => format!("{role} at {}", show(&local["checkpoint"])),
        None => "-".to_owned(),
    };
    let place = format!("{}/{}", show(&shard["namespace"]), show(&shard["place"]));
    vec![
        place,
        show(&shard["epoch"]),
        leader,
        names(&shard["members"]),
        names(&shard["learners"]),
        local_role,
    ]
}

/// Returns one row per namespace: the number of shards, how many have a leader, the live and the wanted
/// replicas, and how many shards are getting a new replica.
fn by_namespace(shards: &[Value]) -> Vec<Vec<String>> {
    let mut names_in_report_order = Vec::new();
    let mut by_name: BTreeMap<String, Vec<&Value>> = BTreeMap::new();
    for shard in shards {
        let name = show(&shard["namespace"]);
        if !names_in_report_order.contains(&name) {
            names_in_report_order.push(name.clone());
        }
        by_name.entry(name).or_default().push(shard);
    }

    let row = |name: String| {
        let shards = by_name.get(&name).map(Vec::as_slice).unwrap_or_default();
        let count = |matches: &dyn Fn(&Value) -> bool| {
            shards.iter().filter(|shard| matches(shard)).count().to_string()
        };
        let numbers =
            |field: &str| shards.iter().filter_map(|shard| shard[field].as_u64()).collect::<Vec<_>>();

        let replicas = numbers("replicas");
        let wanted = numbers("wanted");
        let least = replicas.iter().min().copied().unwrap_or(0);
        let most = replicas.iter().max().copied().unwrap_or(0);
        let live = if least == most { most.to_string() } else { format!("{least} to {most}") };
        let replicas = format!("{live} of {}", wanted.iter().max().copied().unwrap_or(0));

        let led = count(&|shard| shard["led"] == true);
        let coming = count(&|shard| !list(&shard["learners"]).is_empty());
        vec![name, shards.len().to_string(), led, replicas, coming]
    };
    names_in_report_order.into_iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn node(name: &str, state: &str, reachable: bool) -> Value {
        json!({"name": name, "state": state, "peer": "h:1", "resp": "h:2", "http": "", "votes": true,
               "members": 16, "leads": 8, "reachable": reachable})
    }

    fn shard(place: u64, led: bool, replicas: u64) -> Value {
        json!({"namespace": "0", "place": place, "epoch": 3, "leader": "n1", "led": led, "members": ["n1", "n2"],
               "replicas": replicas, "wanted": 3, "learners": [], "here": {"role": "leader", "checkpoint": "3.7"}})
    }

    #[test]
    fn a_decision_is_shown_with_its_age_and_reason() {
        let decision = json!({"time": 1_000, "group": "0/8-15", "action": "move_leader", "to": "n2",
                              "state": "done", "reason": "load", "detail": "the load of n1 is 93 %"});
        let text = decisions(&json!({"planner": {"decisions": [decision]}}), 31_000);
        let row = "30 s ago  0/8-15  move leader to n2  done   load: the load of n1 is 93 %";
        assert_eq!(text.lines().last(), Some(row));
    }

    #[test]
    fn the_status_shows_problems_above_the_tables() {
        let problem = json!({"code": "node_unreachable", "severity": "warning", "node": "n2", "since": 1_000,
                             "text": "the node n2 cannot be reached at h:1", "remedy": "start it"});
        let status = json!({"node": "n1", "ready": true, "time": 301_000, "problems": [problem],
            "cluster": {"cluster": "ab", "version": 7, "control": "n1",
                "nodes": [node("n1", "up", true), node("n2", "down", false), node("n3", "draining", false)],
                "shards": [shard(0, true, 2), shard(1, false, 1)]}});
        assert_eq!(
            text_of(&status, false),
            "node n1 serves reads and writes\n\
             cluster ab  map 7  control plane led by n1\n\n\
             warning, for 5 min: the node n2 cannot be reached at h:1\n  start it\n\n\
             NODE  STATE                  PEER  RESP  HTTP  VOTES  KEEPS  LEADS\n\
             n1    up                     h:1   h:2   -     yes    16     8\n\
             n2    down                   h:1   h:2   -     yes    16     8\n\
             n3    draining, unreachable  h:1   h:2   -     yes    16     8\n\n\
             NAMESPACE  SHARDS  LED  REPLICAS     COMING\n\
             0          2       1    1 to 2 of 3  0\n"
        );
        let all = text_of(&status, true);
        assert!(all.contains("0/0    3      n1            n1 n2              leader at 3.7"), "{all}");
        assert!(all.contains("0/1    3      n1 (not yet)  n1 n2"), "{all}");
    }

    #[test]
    fn a_wrong_clock_is_shown_next_to_the_state() {
        let mut wrong = node("n1", "up", true);
        wrong["clock_wrong"] = json!(true);
        assert_eq!(super::node(&wrong)[1], "up, clock wrong");
    }

    #[test]
    fn a_standalone_node_and_one_that_waits_have_a_status_too() {
        let alone = json!({"node": null, "ready": true, "problems": [], "time": 1});
        assert_eq!(text_of(&alone, false), "a standalone node, which serves reads and writes\n");
        let problem =
            json!({"severity": "critical", "since": 1, "text": "waiting for n2", "remedy": "start it"});
        let waits = json!({"node": "n1", "ready": false, "time": 4_001, "problems": [problem],
                           "cluster": {"cluster": "0", "version": 0, "nodes": [], "shards": []}});
        let expected = "node n1 is not ready\n\ncritical, for 4 s: waiting for n2\n  start it\n";
        assert_eq!(text_of(&waits, false), expected);
    }
}
