//! Probe clients, which measure how long writes are unavailable.

use super::resp::RequestOutcome;
use super::state::{Gap, Torture};
use super::time::Pause;
use std::time::Duration;

const BETWEEN: Duration = Duration::from_millis(20);

/// The shortest gap between writes that is reported.
const GAP_MICROS_MIN: u64 = 300_000;

pub(super) fn run(torture: &Torture, number: usize) {
    let mut client = torture.client(number);
    let key = format!("{}:probe:{number}", torture.settings.run);
    let mut last = None;
    let mut gaps = Vec::new();
    for entry in 0_u64.. {
        if torture.stop.pause(BETWEEN) == Pause::Over {
            break;
        }
        let fate = client.call(&[b"SET", key.as_bytes(), entry.to_string().as_bytes()]);
        torture.count(&fate);
        if let RequestOutcome::Answered(_) = fate {
            let now = torture.watch.now();
            // Ignore the time before the first successful write, because the cluster may still be starting.
            if let Some(before) = last.replace(now).filter(|before| now - before >= GAP_MICROS_MIN) {
                gaps.push(Gap { probe: number, from: before, micros: now - before });
            }
        }
    }
    // Also count a gap that has not ended when the run stops.
    let now = torture.watch.now();
    let from = last.unwrap_or(0);
    if now - from >= GAP_MICROS_MIN {
        gaps.push(Gap { probe: number, from, micros: now - from });
    }
    torture.with_tally(|tally| tally.gaps.append(&mut gaps));
}
