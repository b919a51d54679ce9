//! Lets a build with debug assertions talk to the simulation of whole nodes (`docs/internals/simulation.md`).
//!
//! The program looks up a path that exists on no real system, and the simulation answers. Other builds contain
//! nothing of this.

use std::sync::LazyLock;

/// Marks a step of an operation, or a rare branch, as `"operation/step"`. The simulation can end the process at
/// this point, and reports the points that no seed has reached.
#[macro_export]
macro_rules! reach {
    ($name:literal) => {
        if cfg!(debug_assertions) {
            // The simulation finds all points by searching the program for these strings.
            $crate::simulation::look_up(concat!("/proc/simulation/reached/", $name, ";"));
        }
    };
}

/// Returns whether the simulation has switched on a bug, in order to show that it finds it.
#[macro_export]
macro_rules! has_test_mutation {
    ($name:literal) => {
        cfg!(debug_assertions)
            && $crate::simulation::look_up(concat!("/proc/simulation/mutations/", $name, ";"))
    };
}

/// Returns whether the simulation wants an assertion to fail here, in order to check what that stops.
#[macro_export]
macro_rules! should_panic {
    ($name:literal) => {
        cfg!(debug_assertions) && $crate::simulation::look_up(concat!("/proc/simulation/panics/", $name))
    };
}

/// Returns whether the process is being simulated and `path` exists.
pub fn look_up(path: &str) -> bool {
    static IS_SIMULATED: LazyLock<bool> = LazyLock::new(|| std::fs::metadata("/proc/simulation").is_ok());
    *IS_SIMULATED && std::fs::metadata(path).is_ok()
}
