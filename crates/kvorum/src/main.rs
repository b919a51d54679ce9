//! The `kvorum` program: settings, subcommands, start lines, signals.

mod address;
mod allocator;
mod ask;
mod backup;
mod bench;
mod certificates;
mod check;
mod cli;
mod cluster;
mod log;
mod maintenance;
mod manual;
mod meter;
mod namespaces;
mod nodes;
mod notify;
mod open_files;
mod output;
mod playground;
mod probe;
mod prompt;
mod reach;
mod reload;
mod rewrite;
mod serve;
mod settings;
mod start_lines;
mod status;
mod verify;

use crate::output::tell;
use signal_hook::consts::SIGPIPE;
use std::io::Write as _;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

fn main() -> ExitCode {
    allocator::return_at_once();
    let command = cli::parse();
    if !matches!(command, cli::Command::Serve(_) | cli::Command::Playground { .. }) {
        // Let `kvorum … | head -1` exit quietly. Registering cannot fail, because `SIGPIPE` can be caught.
        let _ = signal_hook::flag::register_conditional_default(SIGPIPE, Arc::new(AtomicBool::new(true)));
    }
    let outcome = match command {
        cli::Command::Serve(sources) => load(&sources).and_then(|settings| serve::serve(&settings, sources)),
        cli::Command::Backup { sources, target, partial } => {
            load(&sources).and_then(|settings| backup::backup(&settings, &target, partial))
        }
        cli::Command::Restore { sources, source } => {
            load(&sources).and_then(|settings| backup::restore(&settings, &source))
        }
        cli::Command::Check { sources, dir, saving } => {
            load(&sources).and_then(|settings| check::check(&settings, &dir, saving.as_ref()))
        }
        cli::Command::Bench { sources, matches } => {
            load(&sources).and_then(|settings| bench::bench(&bench::Options::of(&matches, &settings)?))
        }
        cli::Command::Namespace { sources, action } => {
            load(&sources).and_then(|settings| namespaces::namespace(&settings, &action))
        }
        cli::Command::ClusterStatus { sources, shards } => {
            load(&sources).and_then(|settings| status::status(&settings, shards))
        }
        cli::Command::OnNode { sources, command } => {
            load(&sources).and_then(|settings| nodes::on_node(&settings, &command))
        }
        cli::Command::Maintenance { sources, command } => {
            load(&sources).and_then(|settings| command.run(&settings))
        }
        cli::Command::ClusterVerify(sources) => load(&sources).and_then(|settings| verify::verify(&settings)),
        cli::Command::Playground { nodes } => playground::playground(nodes),
        cli::Command::Prompt { sources, matches } => match load(&sources) {
            Ok(settings) => {
                return prompt::run(prompt::Options::of(&matches, &settings.resp, settings.requirepass));
            }
            Err(problem) => Err(problem),
        },
        cli::Command::Completions(shell) => manual::completions(shell, cli::program()),
        cli::Command::Manual(dir) => manual::pages(cli::program(), &dir),
        cli::Command::PrintConfig(sources) => load(&sources).map(|settings| tell!("{}", settings.print())),
    };
    if let (Err(problem), Some(log::Format::Json)) = (&outcome, log::format()) {
        log::tell(tracing::Level::ERROR, "failed", problem.clone());
    }
    log::flush();
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(problem) => {
            if log::format() != Some(log::Format::Json) {
                // Standard error may be a full disk, or closed.
                let _ = writeln!(std::io::stderr(), "kvorum: {problem}");
            }
            ExitCode::FAILURE
        }
    }
}

fn load(sources: &settings::Sources) -> Result<settings::Settings, String> {
    settings::Settings::load(sources).map_err(|error| error.to_string())
}
