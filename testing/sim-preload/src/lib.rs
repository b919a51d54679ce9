//! Makes a process deterministic, by replacing functions of the C library. `kvorum-sim-machines` preloads it.
//!
//! The threads of the process are real, but only one of them runs at a time. When it has to wait, the seed decides
//! which runs next. When all of them wait, the last one reports to the world and receives the next turn.
//!
//! | module | role |
//! | --- | --- |
//! | `kernel` | the simulated state, in safe code that never blocks |
//! | `switch` | passes control between the real threads |
//! | `calls` | the system calls that may block or let another thread run |
//! | `exports` | the functions of the C library, which convert their arguments |
//!
//! Files are real. Only their syncs are simulated, and their changes are reported so that they can be undone.
// `cargo test --lib` builds a test program despite `test = false`, and that must keep the real C library.
#![cfg(all(target_os = "linux", target_env = "gnu", not(test)))]

mod calls;
mod exports;
mod kernel;
mod switch;
