//! A progress bar for long jobs, shown only on a terminal.

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use kvorum_node::backup::Progress;

/// A progress bar on standard error.
pub(crate) struct ProgressMeter(ProgressBar);

impl ProgressMeter {
    /// Creates a bar, which is drawn at the first update.
    pub(crate) fn new(what: &'static str) -> ProgressMeter {
        // Draws on a terminal only; hidden otherwise.
        let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
        let template = "{prefix} [{wide_bar}] {bytes}/{total_bytes} {bytes_per_sec} eta {eta}";
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style.progress_chars("=> "));
        }
        ProgressMeter(bar.with_prefix(what))
    }

    /// Updates the bar.
    pub(crate) fn show(&self, done: Progress) {
        self.show_bytes(done.bytes, done.of_bytes);
    }

    /// Updates the bar to `bytes` out of `of_bytes`.
    pub(crate) fn show_bytes(&self, bytes: u64, of_bytes: u64) {
        self.0.set_length(of_bytes);
        self.0.set_position(bytes);
    }

    /// Removes the progress bar from the terminal, so that the caller can print the result.
    pub(crate) fn end(&self) {
        self.0.finish_and_clear();
    }
}
