//! Tells a new node without a password whether its cluster has one that is not stored yet.
//!
//! That is the case for a moment after a cluster is founded, and until a node with `requirepass` has been upgraded from
//! release 0.5.0. The query and its answer have the form that this release uses.

use crate::shared::Shared;
use serde_json::{Value, json};

const QUESTION: &[u8] = br#"{"ask":"credentials"}"#;

/// What the other nodes say about `requirepass`.
pub(super) enum Passwords {
    None,
    /// The node with this name has one.
    At(String),
    /// No node has answered.
    Unknown,
}

/// Answers the query of another node.
pub(crate) fn answer(shared: &Shared) -> Value {
    json!({ "record": { "password": shared.settings().requirepass.is_some().then_some(true) } })
}

/// Asks the other nodes whether they have `requirepass`.
pub(super) async fn ask(shared: &Shared) -> Passwords {
    let responses = Box::pin(shared.node.ask_servers(QUESTION)).await;
    let mut passwords = if responses.is_empty() { Passwords::None } else { Passwords::Unknown };

    for response in responses {
        let answer = response.answer.ok().and_then(|bytes| serde_json::from_slice::<Value>(&bytes).ok());
        let Some(password) = answer.as_ref().and_then(|answer| answer.pointer("/record/password")) else {
            continue;
        };
        if !password.is_null() {
            return Passwords::At(response.node);
        }
        passwords = Passwords::None;
    }
    passwords
}
