//! Shows the progress of a transfer on standard error: as a status line on a terminal, otherwise every 10 s.
#![expect(clippy::disallowed_methods, reason = "the clock is used only to show rates")]

use crate::output::print_line;
use indicatif::{HumanBytes, HumanCount, HumanDuration, ProgressBar};
use kvorum_transfer::{Observer, Progress};
use std::io::{IsTerminal as _, Write as _, stderr, stdin};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

struct Phase {
    first: Progress,
    began: Instant,
    shown: Instant,
}

pub(crate) struct Console {
    line: ProgressBar,
    every: Duration,
    phase: Mutex<Option<Phase>>,
    accepts_guesses: bool,
}

impl Console {
    pub(crate) fn new(accepts_guesses: bool) -> Console {
        let line = ProgressBar::new_spinner();
        let every = if line.is_hidden() { Duration::from_secs(10) } else { Duration::from_millis(200) };
        Console { line, every, phase: Mutex::default(), accepts_guesses }
    }

    /// Writes a line to standard output without mixing it with the status line.
    pub(crate) fn print(&self, text: &str) {
        self.line.suspend(|| print_line!("{text}"));
    }
}

impl Observer for Console {
    fn note(&self, text: &str) {
        self.line.set_message("");
        // The transfer continues even if its messages cannot be written.
        let _ = self.line.suspend(|| writeln!(stderr(), "{text}"));
    }

    /// Shows the size, rate and remaining time of the current phase, at most once in each interval. The rate is measured
    /// from the phase's first report.
    fn progress(&self, progress: Progress) {
        let mut phase = self.phase.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        // A new phase begins a new measurement.
        phase.take_if(|phase| phase.first.phase != progress.phase);
        let phase = phase.get_or_insert(Phase { first: progress, began: now, shown: now });

        if now - phase.shown < self.every {
            return;
        }
        phase.shown = now;

        let records = progress.records.saturating_sub(phase.first.records);
        let rate = (records as f64 / (now - phase.began).as_secs_f64()).ceil() as u64;

        let mut text = format!("{}: {}", progress.phase, HumanBytes(progress.bytes));
        if progress.records > 0 {
            text += &format!(", {} records, {} a second", HumanCount(progress.records), HumanCount(rate));
        }
        if let Some(seconds) =
            progress.total.and_then(|total| total.checked_sub(progress.records)?.checked_div(rate))
        {
            text += &format!(", {} left", HumanDuration(Duration::from_secs(seconds)));
        }

        // The status line is hidden if standard error is not a terminal.
        if self.line.is_hidden() { self.note(&text) } else { self.line.set_message(text) }
    }

    /// Asks the user whether to import a table with the guessed header and separator. Without asking, it accepts if
    /// `--yes` was given, and otherwise refuses if there is no terminal.
    fn confirm(&self) -> bool {
        if self.accepts_guesses || !stdin().is_terminal() || !stderr().is_terminal() {
            return self.accepts_guesses;
        }

        let mut answer = String::new();
        let asked = self.line.suspend(|| {
            write!(stderr(), "Import the table like this? [y/N] ")
                .and_then(|()| stdin().read_line(&mut answer))
        });
        asked.is_ok() && matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes")
    }
}
