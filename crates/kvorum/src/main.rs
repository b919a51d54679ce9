//! The `kvorum` program: settings, subcommands, the startup message, and signal handling.

mod address;
mod allocator;
mod ask;
mod backup;
mod bench;
mod certificates;
mod check;
mod cli;
mod cluster;
mod diagnose;
mod help;
mod locate;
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
mod ready;
mod redis_files;
mod redis_server;
mod reload;
mod rewrite;
mod serve;
mod settings;
mod slow_disk;
mod start_lines;
mod status;
mod stop_request;
mod transfer;
mod unverified;
mod verify;

use crate::output::tell;
use signal_hook::consts::SIGPIPE;
use std::io::Write as _;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// Runs the subcommand. Those that talk to a running node load their settings through `locate`, which resolves `--server`
/// to the address of the protocol that they use.
fn main() -> ExitCode {
    let command = cli::parse();
    exit_on_closed_pipe(&command);

    let outcome = match command {
        cli::Command::Serve(sources) => {
            load(&sources).and_then(|settings| serve::serve(&settings, sources, None))
        }
        cli::Command::RedisServer { arguments, is_valkey } => serve_as_redis(&arguments, is_valkey),
        cli::Command::Print(text) => {
            tell!("{text}\n");
            Ok(())
        }
        cli::Command::Backup { sources, matches } => {
            locate::over_http(&sources).and_then(|settings| backup::backup(&settings, &matches))
        }
        cli::Command::Restore { sources, matches } => {
            locate::over_resp(&sources).and_then(|settings| backup::restore(&settings, &matches))
        }
        cli::Command::Check { sources, dir, at_ms, saving } => {
            load(&sources).and_then(|settings| check::check(&settings, &dir, at_ms, saving.as_ref()))
        }
        cli::Command::Bench { sources, matches } => locate::over_either(&sources)
            .and_then(|settings| bench::bench(&bench::Options::of(&matches, &settings)?)),
        cli::Command::Namespace { sources, action } => {
            locate::over_http(&sources).and_then(|settings| namespaces::namespace(&settings, &action))
        }
        cli::Command::ClusterStatus { sources, shards } => {
            locate::over_http(&sources).and_then(|settings| status::status(&settings, shards))
        }
        cli::Command::Node { sources, command } => {
            locate::over_http(&sources).and_then(|settings| nodes::run_node_command(&settings, &command))
        }
        cli::Command::Maintenance { sources, command } => {
            locate::over_http(&sources).and_then(|settings| command.run(&settings))
        }
        cli::Command::Ready { sources, wait } => ready::ready(&sources, wait),
        cli::Command::ClusterVerify(sources) => {
            locate::over_http(&sources).and_then(|settings| verify::verify(&settings))
        }
        cli::Command::Diagnose { sources, file } => {
            locate::over_http(&sources).and_then(|settings| diagnose::diagnose(&settings, &file))
        }
        cli::Command::Playground { nodes } => playground::playground(nodes),
        cli::Command::Prompt { sources, matches } => match prompt::Options::load(&matches, &sources) {
            Ok(options) => return prompt::run(options),
            Err(problem) => Err(problem),
        },
        cli::Command::Transfer { sources, name, matches } => {
            match locate::over_resp(&sources).and_then(|settings| transfer::run(&name, &matches, &settings)) {
                Ok(status) => return status,
                Err(problem) => Err(problem),
            }
        }
        cli::Command::Completions(shell) => manual::completions(shell, cli::program()),
        cli::Command::Manual(dir) => manual::pages(cli::program(), &dir),
        cli::Command::PrintConfig(sources) => load(&sources).map(|settings| tell!("{}", settings.print())),
    };
    finish(outcome)
}

/// Makes `SIGPIPE` end the program, except for servers and transfers, which must outlive a closed pipe or socket.
fn exit_on_closed_pipe(command: &cli::Command) {
    if !matches!(
        command,
        cli::Command::Serve(_)
            | cli::Command::RedisServer { .. }
            | cli::Command::Playground { .. }
            | cli::Command::Transfer { .. }
    ) {
        // Let `kvorum … | head -1` exit quietly. Registering cannot fail, because `SIGPIPE` can be caught.
        let _ = signal_hook::flag::register_conditional_default(SIGPIPE, Arc::new(AtomicBool::new(true)));
    }
}

fn serve_as_redis(arguments: &[String], is_valkey: bool) -> Result<(), String> {
    let (mut redis, sources) = redis_server::RedisServer::prepare(arguments, is_valkey)?;
    serve::serve(&load(&sources)?, sources, Some(&mut redis))
}

/// Flushes the log and returns the exit status. An error goes to the log if that is JSON or a file, and to standard error
/// unless the log is JSON.
fn finish(outcome: Result<(), String>) -> ExitCode {
    if let Err(problem) = &outcome
        && (log::format() == Some(log::Format::Json) || log::has_file())
    {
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
