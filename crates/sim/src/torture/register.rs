//! Register clients, which share a few keys and whose history must be linearizable.

use super::resp::{Client, Reply, RequestOutcome};
use super::state::Torture;
use super::time::Pause;
use crate::dice::Dice;
use crate::history::{ClientRequest, ClientResult, NO_VERSION, Operation};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The average number of operations on a key before a new key replaces it. This keeps the linearizability
/// search small.
const OPERATIONS_PER_KEY: u64 = 250;
/// The pause between two operations of one client.
const BETWEEN: Duration = Duration::from_millis(2);
/// The pause after a failed operation.
const AFTER_FAILURE: Duration = Duration::from_millis(30);

fn name(torture: &Torture, key: u32) -> String {
    format!("{}:register:{key}", torture.settings.run)
}

pub(super) fn run(torture: &Torture, number: usize, mut dice: Dice) {
    let mut client = torture.client(number);
    let mut seen = BTreeMap::new();
    let mut history = Vec::new();
    let mut pause = BETWEEN;
    while torture.stop.pause(pause) == Pause::GoOn {
        let begun = torture.begun.fetch_add(1, Relaxed);
        let window = begun / (OPERATIONS_PER_KEY * torture.settings.keys);
        let key = (window * torture.settings.keys + dice.range(0, torture.settings.keys)) as u32;
        seen.retain(|old, _| *old >= key.saturating_sub(torture.settings.keys as u32));
        let asked = if dice.chance(0.5) {
            ClientRequest::Read
        } else {
            let expected = if dice.chance(0.3) { seen.get(&key).copied() } else { None };
            ClientRequest::Write { value: Some(torture.value.fetch_add(1, Relaxed)), expected }
        };
        pause = match operation(torture, &mut client, number, key, asked) {
            Some(operation) => {
                if let ClientResult::Saw { version, .. }
                | ClientResult::Done { version }
                | ClientResult::Conflict { version } = operation.told
                {
                    seen.insert(key, version);
                }
                let is_known = operation.told != ClientResult::Unknown;
                history.push(operation);
                if is_known { BETWEEN } else { AFTER_FAILURE }
            }
            None => AFTER_FAILURE,
        };
    }
    torture.with_tally(|tally| tally.history.append(&mut history));
}

/// Performs one operation. Returns `None` if it definitely did not take effect.
fn operation(
    torture: &Torture,
    client: &mut Client,
    number: usize,
    key: u32,
    asked: ClientRequest,
) -> Option<Operation> {
    let name = name(torture, key);
    let call = torture.watch.now();
    let fate = match asked {
        ClientRequest::Read => client.call(&[b"GETV", name.as_bytes()]),
        ClientRequest::Write { value, expected } => {
            let value = value.unwrap_or_default().to_string();
            let version = expected.unwrap_or(NO_VERSION).to_string();
            let words: [&[u8]; 5] =
                [b"SETV", name.as_bytes(), value.as_bytes(), b"IFVERSION", version.as_bytes()];
            client.call(if expected.is_some() { &words } else { &words[..3] })
        }
    };
    let end = torture.watch.now();
    torture.count(&fate);
    let told = match fate {
        RequestOutcome::Answered(reply) => told(asked, &reply)?,
        RequestOutcome::Refused(_) => return None,
        RequestOutcome::Unknown(_) => ClientResult::Unknown,
    };
    Some(Operation { client: number as u32, key, call, end, asked, told })
}

/// Interprets a reply. Returns `None` for an unexpected reply; the next read then reveals the state of the
/// key.
fn told(asked: ClientRequest, reply: &Reply) -> Option<ClientResult> {
    match (asked, reply) {
        (ClientRequest::Read, Reply::Array(parts)) => {
            let (value, version) = (parts.first()?, parts.get(1)?.number()?);
            let value = if *value == Reply::Nil { None } else { Some(value.number()?) };
            Some(ClientResult::Saw { value, version })
        }
        (ClientRequest::Write { .. }, Reply::Error(text)) => {
            Some(ClientResult::Conflict { version: text.split_whitespace().nth(1)?.parse().ok()? })
        }
        (ClientRequest::Write { .. }, reply) => Some(ClientResult::Done { version: reply.number()? }),
        _ => None,
    }
}

/// Reads every key of the history once through every node; the reads are part of the history.
pub(super) fn read_all(torture: &Torture, deadline: u64) -> Result<(), String> {
    let keys: std::collections::BTreeSet<u32> =
        torture.with_tally(|tally| tally.history.iter().map(|operation| operation.key).collect());
    let mut last = Vec::new();
    for number in 0..torture.settings.nodes.len() {
        let mut client = torture.client(number);
        for key in &keys {
            last.push(loop {
                let read = operation(torture, &mut client, usize::MAX, *key, ClientRequest::Read);
                if let Some(read) = read.filter(|read| read.told != ClientResult::Unknown) {
                    break read;
                }
                if torture.watch.now() > deadline {
                    return Err(format!("the cluster does not answer GETV {}", name(torture, *key)));
                }
                super::time::Stop::default().pause(AFTER_FAILURE);
            });
        }
    }
    torture.with_tally(|tally| tally.history.append(&mut last));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_parsed_into_value_and_version() {
        let bulk = |text: &str| Reply::Bulk(text.as_bytes().to_vec());
        let write = ClientRequest::Write { value: Some(7), expected: None };
        let read = |value| Reply::Array(vec![value, bulk("12"), bulk("stable")]);
        assert_eq!(
            told(ClientRequest::Read, &read(bulk("7"))),
            Some(ClientResult::Saw { value: Some(7), version: 12 })
        );
        assert_eq!(
            told(ClientRequest::Read, &read(Reply::Nil)),
            Some(ClientResult::Saw { value: None, version: 12 })
        );
        assert_eq!(told(write, &bulk("13")), Some(ClientResult::Done { version: 13 }));
        assert_eq!(
            told(write, &Reply::Error("CONFLICT 14".into())),
            Some(ClientResult::Conflict { version: 14 })
        );
        assert_eq!(told(ClientRequest::Read, &bulk("x")), None);
    }
}
