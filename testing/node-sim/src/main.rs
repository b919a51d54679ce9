//! The command line of the simulation of whole nodes. `scripts/simulate` builds and runs it.
#![forbid(unsafe_code)]

#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod command_line;

#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn main() -> std::process::ExitCode {
    command_line::main()
}

#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
fn main() -> Result<(), &'static str> {
    Err("the simulation needs Linux with the GNU C library")
}
