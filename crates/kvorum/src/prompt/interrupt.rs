//! Ctrl-C during a command of an interactive session, which returns to the prompt.

use signal_hook::consts::SIGINT;
use signal_hook::flag;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

/// Whether Ctrl-C has been pressed. Unset while the signal has its default effect.
static PRESSED: OnceLock<Arc<AtomicBool>> = OnceLock::new();

/// Catches the next Ctrl-C. A second one before the next call ends the program.
pub(super) fn catch_next() {
    let pressed = PRESSED.get_or_init(|| {
        let pressed = Arc::default();
        // Registering cannot fail, because `SIGINT` can be caught.
        let _ = flag::register_conditional_default(SIGINT, Arc::clone(&pressed));
        let _ = flag::register(SIGINT, Arc::clone(&pressed));
        pressed
    });
    pressed.store(false, Relaxed);
}

/// Returns whether Ctrl-C is caught instead of ending the program.
pub(super) fn is_caught() -> bool {
    PRESSED.get().is_some()
}

/// Returns whether Ctrl-C has been pressed since [`catch_next`].
pub(super) fn is_pending() -> bool {
    PRESSED.get().is_some_and(|pressed| pressed.load(Relaxed))
}
