//! Ledger clients, which write each key once. Every acknowledged write must be present at the end.

use super::resp::{Reply, RequestOutcome};
use super::state::Torture;
use super::time::Pause;
use std::time::Duration;

const BETWEEN: Duration = Duration::from_millis(4);
const AFTER_FAILURE: Duration = Duration::from_millis(30);

pub(super) fn run(torture: &Torture, number: usize) {
    let mut client = torture.client(number);
    let mut written = Vec::new();
    let mut pause = BETWEEN;
    for entry in 0_u64.. {
        if torture.stop.pause(pause) == Pause::Over {
            break;
        }
        let key = format!("{}:ledger:{number}:{entry}", torture.settings.run);
        let fate = client.call(&[b"SET", key.as_bytes(), entry.to_string().as_bytes()]);
        torture.count(&fate);
        pause = AFTER_FAILURE;
        if let RequestOutcome::Answered(Reply::Simple(_)) = fate {
            written.push((key, entry));
            pause = BETWEEN;
        }
    }
    torture.with_tally(|tally| tally.ledger.append(&mut written));
}

/// Returns the acknowledged keys that are missing or have a different value.
pub(super) fn missing(torture: &Torture, deadline: u64) -> Result<Vec<String>, String> {
    let ledger = torture.with_tally(|tally| std::mem::take(&mut tally.ledger));
    let mut missing = Vec::new();
    let mut client = torture.client(0);
    for (key, entry) in &ledger {
        loop {
            match client.call(&[b"GET", key.as_bytes()]) {
                RequestOutcome::Answered(reply) => {
                    if reply.number() != Some(*entry) {
                        missing.push(format!("{key}: {reply:?} instead of {entry}"));
                    }
                    break;
                }
                fate if torture.watch.now() > deadline => {
                    return Err(format!("the cluster does not answer GET {key}: {fate:?}"));
                }
                _ => {
                    super::time::Stop::default().pause(AFTER_FAILURE);
                }
            }
        }
    }
    torture.with_tally(|tally| tally.ledger = ledger);
    Ok(missing)
}
