//! A torture test for a running cluster: clients access real nodes while another program kills, stops and
//! isolates them.
//!
//! Three kinds of clients run concurrently. **Registers** share a few keys, which they read, write and write
//! conditionally; their history must be linearizable. **Ledgers** write each key once; every acknowledged
//! write must be present at the end. **Probes** each write one key repeatedly; the longest time between two
//! acknowledged writes measures how long writes were unavailable.

mod ledger;
mod probe;
mod register;
mod report;
mod resp;
mod state;
mod time;

pub use report::Report;
pub use state::Settings;

use crate::dice::Dice;
use crate::linear;
use state::Torture;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use time::Stop;

/// Runs the clients against the nodes, waits until the nodes respond again, and checks the results.
///
/// # Errors
/// Returns a description of the failed request if the cluster does not respond within [`Settings::settle`].
pub fn run(settings: Settings) -> Result<Report, String> {
    let torture = Torture {
        watch: time::Stopwatch::start(),
        stop: Stop::default(),
        value: AtomicU64::new(1),
        begun: AtomicU64::new(0),
        tally: Mutex::default(),
        settings,
    };
    let mut dice = Dice::new(torture.settings.seed);
    let [registers, ledgers, probes] = torture.settings.clients;
    std::thread::scope(|scope| {
        let torture = &torture;
        for number in 0..registers {
            let dice = dice.fork();
            scope.spawn(move || register::run(torture, number, dice));
        }
        for number in 0..ledgers {
            scope.spawn(move || ledger::run(torture, number));
        }
        for number in 0..probes {
            scope.spawn(move || probe::run(torture, number));
        }
        torture.stop.after(torture.settings.time);
    });
    let deadline = torture.watch.now() + torture.settings.settle.as_micros() as u64;
    register::read_all(&torture, deadline)?;
    let lost = ledger::missing(&torture, deadline)?;
    let tally = torture.tally.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner);
    let verdict = linear::check(&tally.history);
    Ok(Report::new(torture.watch.begun_unix_ms(), tally, verdict, lost))
}
