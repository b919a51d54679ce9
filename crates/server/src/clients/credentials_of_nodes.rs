//! Exchanges what the nodes know about the credentials in their settings, and reports differences.
//!
//! A difference begins when a node starts or reads its settings, so that node lists the problem, and keeps asking until
//! all others agree with it. A cluster in which they do sends no such requests.

use crate::acl::configured::{FileUsers, Record};
use crate::acl::{file, hash};
use crate::shared::Shared;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

const QUESTION: &[u8] = br#"{"ask":"credentials"}"#;

/// The interval between comparisons while a node differs or does not answer.
const COMPARE_EVERY: Duration = Duration::from_secs(3);
/// How often, and after what time, the nodes are asked again for their records if one has not answered.
const REPETITIONS_MAX: u32 = 2;
const REPEAT_AFTER: Duration = Duration::from_millis(500);

/// What a node reports about its settings.
#[derive(Serialize, Deserialize)]
struct Report {
    record: Record,
    /// A hash of the users that its file has now, because `ACL LOAD` at one node does not update the others' records.
    file: Option<String>,
}

impl Report {
    /// Describes this node, unless it has no record yet. Blocks.
    fn of(shared: &Shared) -> Option<Report> {
        let record = shared.acl.record.lock().clone()?;
        let Some(Ok(users)) = shared.settings().users_file.as_deref().map(file::read) else {
            return Some(Report { record, file: None });
        };
        Some(Report { record, file: Some(hash_of(&users)) })
    }
}

/// Returns a hash by which nodes can tell that their files have the same users.
pub(super) fn hash_of(users: &FileUsers) -> String {
    let mut text = Vec::new();
    for (name, rules) in users {
        text.extend([&name[..], b" ", rules, b"\n"].concat());
    }
    hash(&text)
}

/// Tells the other nodes that this one has written `users` to its file, which they may share.
pub(super) async fn announce_saved(shared: &Shared, users: &FileUsers) {
    let question = json!({ "ask": "users_saved", "file": hash_of(users) });
    Box::pin(shared.node.ask_servers(question.to_string().as_bytes())).await;
}

/// Answers the request of another node. Blocks.
pub(crate) fn answer(shared: &Shared) -> Result<Value, String> {
    let report = Report::of(shared).ok_or("it has not read its credentials yet")?;
    serde_json::to_value(report).map_err(|error| error.to_string())
}

/// Returns the name of each other node, and its report if it gave one.
async fn ask(shared: &Shared) -> Vec<(String, Option<Report>)> {
    let mut reports = Vec::new();
    for response in Box::pin(shared.node.ask_servers(QUESTION)).await {
        let report = response.answer.ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        reports.push((response.node, report));
    }
    reports
}

/// Returns the credentials that each other node has last read from its settings. Asks again a few times while a node
/// gives no report, and then leaves it out.
pub(super) async fn records(shared: &Shared) -> Vec<Record> {
    let mut reports = ask(shared).await;
    // A node that has just started may reach a majority before it can reach the node that has applied a change.
    for _ in 0..REPETITIONS_MAX {
        if reports.iter().all(|(_, report)| report.is_some()) {
            break;
        }
        tokio::time::sleep(REPEAT_AFTER).await;
        reports = ask(shared).await;
    }
    reports.into_iter().filter_map(|(_, report)| Some(report?.record)).collect()
}

/// Keeps the problem `credentials_differ` up to date. Runs until the server stops.
pub(crate) async fn watch(shared: Arc<Shared>) {
    while shared.node.is_clustered() {
        shared.acl.reconfigured.notified().await;
        while !compare(&shared).await {
            tokio::time::sleep(COMPARE_EVERY).await;
        }
    }
}

/// Compares `requirepass` and the users file of this node with those of the others, and reports the differences to the
/// node's list of problems. Returns whether all nodes have answered and agree.
async fn compare(shared: &Arc<Shared>) -> bool {
    let server = Arc::clone(shared);
    let Ok(Some(own)) = tokio::task::spawn_blocking(move || Report::of(&server)).await else { return false };

    let mut have_all_answered = true;
    let mut differences = Vec::new();
    for (node, report) in ask(shared).await {
        let Some(other) = report else {
            have_all_answered = false;
            continue;
        };
        if own.record.password_hash() != other.record.password_hash() {
            differences.push(format!("`requirepass` at {node}"));
        }
        if own.file.is_some() && other.file.is_some() && own.file != other.file {
            differences.push(format!("the users file at {node}"));
        }
    }

    let do_all_agree = have_all_answered && differences.is_empty();
    shared.node.set_credentials_differences(differences);
    do_all_agree
}
