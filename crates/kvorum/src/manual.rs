//! `kvorum completions` and `kvorum man`: shell completions and manual pages, generated from the definition
//! of the command line.

use crate::output::tell;
use clap_complete::Shell;
use std::path::Path;

/// Prints the completion script for a shell.
pub(crate) fn completions(shell: Shell, mut program: clap::Command) -> Result<(), String> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut program, "kvorum", &mut script);
    tell!("{}", String::from_utf8_lossy(&script));
    Ok(())
}

/// Writes the manual pages into a directory: one for the program and one for each subcommand.
pub(crate) fn pages(program: clap::Command, dir: &Path) -> Result<(), String> {
    let written = std::fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(program, dir));
    written.map_err(|error| format!("cannot write the manual to {}: {error}", dir.display()))
}
