//! Copies the output of all processes into the trace, and looks for errors that no fault has caused.

use crate::cluster::Cluster;
use crate::cluster::OTHER_REGION;
use crate::node::{Node, Role};
use crate::report::PATH_PREFIX;
use futures::StreamExt;
use kvorum_sim_machines::Notice;
use serde_json::Value;

/// Part of the message of the assertions that a fault makes fail.
const INJECTED: &str = "the simulation has injected this failure";

/// Part of the line in which a node reports how many repetitions of a message it has suppressed.
const REPETITIONS: &str = "more like this";

const FREQUENT_POINTS: [&str; 6] = [
    "standby/page-copied",
    "call/waits-for-locks",
    "available/hint-delivered",
    "transfer/piece-received",
    "map/being-applied",
    "remove/entries-handed-off",
];

/// Returns whether a point is reached so often that it would drown out everything else in a trace.
fn is_frequent(point: &str) -> bool {
    ["commit/", "read/", PATH_PREFIX].iter().any(|prefix| point.starts_with(prefix))
        || FREQUENT_POINTS.contains(&point)
}

pub(crate) async fn watch(cluster: &Cluster) {
    let mut notices = cluster.world.notices();
    while let Some((address, notice)) = notices.next().await {
        let node = cluster.node_at(address);
        let number = usize::from(address.octets()[3]);
        let source = &if node.is_some() || OTHER_REGION.contains(&number) {
            format!("n{number}")
        } else {
            "operator".to_owned()
        };
        match notice {
            Notice::Line(line) => read_line(cluster, node, source, &line),
            Notice::Reached(point) => {
                cluster.report.reach(&point);
                if !is_frequent(&point) {
                    cluster.world.note(source, format_args!("reaches {point}"));
                }
            }
            Notice::Synced => {}
        }
    }
}

fn read_line(cluster: &Cluster, node: Option<&Node>, source: &str, line: &str) {
    let Ok(entry @ Value::Object(_)) = serde_json::from_str(line) else {
        cluster.world.note(source, format_args!("{line}"));
        if line.contains("panicked") {
            cluster.report.violation("panic", format!("{source}: {line}"));
        }
        return;
    };
    let [level, event, message] = ["level", "event", "msg"].map(|field| entry[field].as_str().unwrap_or("-"));
    if !["audit", "login_failed"].contains(&event) {
        cluster.world.note(source, format_args!("{level} [{event}] {message}"));
    }
    cluster.report.reach(&format!("event {event}"));
    let is_refusal_to_start = event == "failed" && message.contains("was removed from its cluster");
    if let Some(node) = node.filter(|node| is_refusal_to_start && node.role.get() == Role::Leaving) {
        node.refuses_to_start.set(true);
    } else if event == "assertion_failed" && message.contains(INJECTED) && message.contains(REPETITIONS) {
        // This line only counts earlier injected failures. If the node is paused when the line is due, it appears after
        // the fault that injected them has ended, when errors are no longer expected.
    } else if event.contains("panicked") || event == "assertion_failed" && !message.contains(INJECTED) {
        cluster.report.violation("panic", format!("{source}: {message}"));
    } else if level == "error" && !cluster.expectations.allows_error(node, event) {
        cluster.report.violation("log", format!("{source} has logged the error [{event}] {message}"));
    }
}
