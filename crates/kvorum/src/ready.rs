//! `kvorum ready`: the readiness probe, for scripts and for containers that have no HTTP client.

use crate::ask::{HttpRequest, NodeClient, retry_for};
use crate::output::print_line;
use crate::settings::Settings;
use clap::{Arg, value_parser};
use std::time::Duration;

/// Returns the definition of the subcommand.
pub(crate) fn command() -> clap::Command {
    let wait = Arg::new("wait").long("wait").value_name("SECONDS").value_parser(value_parser!(u32));
    clap::Command::new("ready")
        .about("Check that a node serves reads and writes; exits with 1 if not")
        .after_help("The check sends no credentials and does not verify the certificate of the node.")
        .arg(wait.help("Wait up to this long until the node is ready"))
}

/// Fails unless the node is ready within `wait`.
pub(crate) fn ready(settings: &Settings, wait: Duration) -> Result<(), String> {
    let node = NodeClient::for_probes(settings)?;
    retry_for(wait, || node.ask("/readyz", &HttpRequest::Get).map(drop))?;
    print_line!("{} is ready", node.address);
    Ok(())
}
