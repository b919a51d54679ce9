//! Pins Raft's messages and stored values to the bytes of release 0.5.0. The texts are those of a running cluster of
//! that release, with shorter ids, fewer nodes and fewer changes.

use crate::log_store::LogStore;
use crate::log_tree::{COMMITTED, LogTree, PURGED, SNAPSHOT, VOTE, log_key};
use crate::message::{Call, decode, decode_call, encode, encode_call};
use crate::raft::{Types, Vote};
use crate::raft_message::{AppendReply, Candidacy, SnapshotReply};
use crate::snapshot_transfer::chunks;
use crate::state_machine::StateMachine;
use kvorum_catalog::testing::store_on;
use kvorum_engine::fs::sim::SimFs;
use kvorum_engine::{Batch, Store, TreeSettings};
use openraft::RaftLogReader;
use openraft::raft::{AppendError, VoteRequest, VoteResponse};
use openraft::storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft::testing::log_id;
use std::sync::Arc;
use tokio::sync::watch;

const CANDIDATE: &str = r#"{"leader_id":{"term":2,"node_id":7},"committed":false}"#;
const LEADER: &str = r#"{"leader_id":{"term":2,"node_id":7},"committed":true}"#;
const MEMBERSHIP: &str = concat!(
    r#"{"configs":[[7]],"nodes":{"7":{"name":"n1","peer":"127.0.0.1:7371","resp":"127.0.0.1:6371","#,
    r#""resp_cluster":"","http":"127.0.0.1:8371","epoch":1,"life":{"number":0,"after":0},"protocol":6,"#,
    r#""founding_version":6}}}"#,
);
const PROPOSAL_ID: &str = r#"{"store":7,"boot":17222425090765889032,"number":16}"#;

fn id(index: u64) -> String {
    format!(r#"{{"leader_id":{{"term":2,"node_id":7}},"index":{index}}}"#)
}

/// Returns an entry of each kind, at the indexes 32 to 34.
fn entries() -> [String; 3] {
    let change = r#"{"SetNamespace":{"id":15,"changes":[{"HistoryBytesMax":31457280}]}}"#;
    [
        format!(r#"{{"log_id":{},"payload":"Blank"}}"#, id(32)),
        format!(r#"{{"log_id":{},"payload":{{"Membership":{MEMBERSHIP}}}}}"#, id(33)),
        format!(
            r#"{{"log_id":{},"payload":{{"Normal":{{"id":{PROPOSAL_ID},"changes":[{change}]}}}}}}"#,
            id(34)
        ),
    ]
}

fn snapshot_header() -> String {
    let first_id = r#"{"leader_id":{"term":0,"node_id":0},"index":0}"#;
    let membership = format!(r#"{{"log_id":{first_id},"membership":{MEMBERSHIP}}}"#);
    format!(r#"{{"last_log_id":{},"last_membership":{membership},"snapshot_id":"2-31"}}"#, id(31))
}

fn with_length(header: &str, rest: &[u8]) -> Vec<u8> {
    [&u32::try_from(header.len()).unwrap().to_le_bytes()[..], header.as_bytes(), rest].concat()
}

fn text(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}

fn assert_encodes_as(message: &impl serde::Serialize, json: &str) {
    assert_eq!(str::from_utf8(&encode(message).unwrap()).unwrap(), format!("J{json}"));
}

fn decoded<T: serde::de::DeserializeOwned>(json: &str) -> T {
    decode(format!("J{json}").as_bytes()).unwrap()
}

#[test]
fn a_request_for_a_vote_and_its_reply() {
    let request = VoteRequest::<Types>::new(Vote::new(2, 7), Some(log_id::<Types>(2, 7, 31)));
    let call = format!(r#"{{"Vote":{{"vote":{CANDIDATE},"last_log_id":{}}}}}"#, id(31));
    assert_encodes_as(&Call::Vote(Candidacy::new(&request)), &call);
    let Call::Vote(candidacy) = decoded(&call) else { panic!("another call") };
    assert_eq!(candidacy.into_request(), request);

    let response = VoteResponse::<Types>::new(Vote::new(2, 7), None, true);
    let reply = format!(r#"{{"vote":{CANDIDATE},"vote_granted":true,"last_log_id":null}}"#);
    assert_encodes_as(&response, &reply);
    assert_eq!(decoded::<VoteResponse<Types>>(&reply), response);
}

#[test]
fn a_request_to_append_entries() {
    let prev = id(31);
    let entries = entries().join(",");
    let committed =
        format!(r#""leader_commit":{prev},"prev_committed":{{"log_id":{prev},"proposal":{PROPOSAL_ID}}}"#);
    let call =
        format!(r#"{{"Append":{{"vote":{LEADER},"prev_log_id":{prev},"entries":[{entries}],{committed}}}}}"#);
    assert_encodes_as(&decode_call(format!("J{call}").as_bytes()).unwrap(), &call);
}

#[test]
fn the_replies_to_a_request_to_append_entries() {
    let prev = log_id::<Types>(2, 7, 31);
    let last = log_id::<Types>(2, 7, 34);
    let replies = [
        (r#""Success""#.to_owned(), Ok(Some(last))),
        (r#""Conflict""#.to_owned(), Err(AppendError::Conflict { log_id: prev, hint: None })),
        (format!(r#"{{"HigherVote":{LEADER}}}"#), Err(AppendError::HigherVote(Vote::new_committed(2, 7)))),
    ];
    for (reply, result) in replies {
        assert_encodes_as(&AppendReply::new(&result), &reply);
        assert_eq!(decoded::<AppendReply>(&reply).into_result(Some(prev), Some(last)), Some(result));
    }
    assert_eq!(AppendReply::Conflict.into_result(None, Some(last)), None);
}

#[test]
fn a_snapshot_chunk_and_its_reply() {
    let meta = snapshot_header();
    let head =
        format!(r#"{{"Snapshot":{{"vote":{LEADER},"meta":{meta},"offset":0,"data":[],"done":true}}}}"#);
    let call = [b"S", &with_length(&head, b"state")[..]].concat();
    let Call::Snapshot(chunk) = decode_call(&call).unwrap() else { panic!("another call") };

    let snapshot = crate::raft::Snapshot { meta: chunk.meta.into_meta(), snapshot: chunk.data };
    let sent = chunks(chunk.vote, snapshot).next().unwrap();
    assert_eq!(text(&encode_call(&mut Call::Snapshot(sent)).unwrap()), text(&call));

    let reply = format!(r#"{{"vote":{LEADER}}}"#);
    assert_encodes_as(&SnapshotReply { vote: Vote::new_committed(2, 7) }, &reply);
    assert_eq!(decoded::<SnapshotReply>(&reply).vote, Vote::new_committed(2, 7));
}

fn new_tree() -> (Store, Arc<LogTree>) {
    let (store, _) = store_on(&SimFs::new(1), TreeSettings::newest_only());
    let log_tree = Arc::new(LogTree::open(&store).unwrap());
    (store, log_tree)
}

fn open(log_tree: &Arc<LogTree>) -> (LogStore, StateMachine) {
    let machine = StateMachine::open(log_tree.clone(), watch::Sender::new(Arc::default())).unwrap();
    (LogStore::open(log_tree.clone(), machine.snapshots()).unwrap(), machine)
}

#[tokio::test]
async fn stored_values_are_read_and_written_as_release_0_5_0_does() {
    let state = serde_json::to_vec(&crate::change::State::default()).unwrap();
    let mut values = vec![
        (VOTE.to_vec(), LEADER.as_bytes().to_vec()),
        (COMMITTED.to_vec(), id(33).into_bytes()),
        (PURGED.to_vec(), id(31).into_bytes()),
        (SNAPSHOT.to_vec(), with_length(&snapshot_header(), &state)),
    ];
    values.extend((32..).zip(entries()).map(|(index, entry)| (log_key(index), entry.into_bytes())));

    let (_old_store, old_tree) = new_tree();
    let mut batch = Batch::new();
    for (key, value) in &values {
        old_tree.put(&mut batch, key, value);
    }
    old_tree.write_synced(&batch).await.unwrap();
    let (mut old_log, mut old_machine) = open(&old_tree);

    // Everything that was read is written to another store, through the methods that openraft calls.
    let (_new_store, new_tree) = new_tree();
    let (mut log, mut machine) = open(&new_tree);
    let snapshot = old_machine.get_current_snapshot().await.unwrap().unwrap();
    machine.install_snapshot(&snapshot.meta, snapshot.snapshot).await.unwrap();
    log.purge(old_log.get_log_state().await.unwrap().last_purged_log_id.unwrap()).await.unwrap();
    log.blocking_append(old_log.entries()).await.unwrap();
    log.save_vote(&old_log.read_vote().await.unwrap().unwrap()).await.unwrap();
    log.save_committed(old_log.read_committed().await.unwrap()).await.unwrap();

    for (key, value) in &values {
        assert_eq!(text(&new_tree.get(key).unwrap().unwrap()), text(value), "{}", text(key));
    }
}
