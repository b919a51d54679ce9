//! `kvorum ready`: the readiness probe, for scripts and for containers that have no HTTP client.

use crate::ask::{HttpRequest, NodeClient, SHORT_RESPONSE_TIMEOUT, retry_for};
use crate::locate;
use crate::output::print_line;
use crate::settings::{Settings, Sources};
use clap::{Arg, value_parser};
use std::time::Duration;

/// Returns the definition of the subcommand.
pub(crate) fn command() -> clap::Command {
    let wait = Arg::new("wait").long("wait").value_name("SECONDS").value_parser(value_parser!(u32));
    clap::Command::new("ready")
        .about("Check that a node serves reads and writes; exits with 1 if not")
        .after_help(
            "The check needs no password. With --http, it does not verify the certificate of the node.",
        )
        .arg(wait.help("Wait up to this long until the node is ready"))
}

/// Fails unless the node is ready within `wait`.
pub(crate) fn ready(sources: &Sources, wait: Duration) -> Result<(), String> {
    let settings = locate::over_resp(sources)?;
    let address = if settings.server.is_some() {
        retry_for(wait, || ask_server(sources, &settings))?
    } else {
        let node = NodeClient::for_probes(&settings)?;
        retry_for(wait, || ask_over_http(&node))?
    };

    print_line!("{address} is ready");
    Ok(())
}

/// Asks the node that `--server` names. HTTP comes first, because it tells why a node is not ready, and because older
/// releases lack `READY`. Returns the address of the node if it is ready.
fn ask_server(sources: &Sources, settings: &Settings) -> Result<String, String> {
    let why_not_http = match locate::over_http_within(sources, SHORT_RESPONSE_TIMEOUT) {
        Ok(settings) => return ask_over_http(&NodeClient::for_probes(&settings)?),
        Err(why) => why,
    };

    let node = crate::transfer::endpoint(settings)?;
    match kvorum_transfer::is_ready(&node, SHORT_RESPONSE_TIMEOUT) {
        Ok(true) => Ok(node.address),
        Ok(false) => Err(format!("{} is not ready", node.address)),
        Err(error @ kvorum_transfer::Error::Transient(_)) => Err(error.to_string()),
        // The node may be too old for `READY`, in which case only HTTP could have worked.
        Err(_) => Err(why_not_http),
    }
}

fn ask_over_http(node: &NodeClient<'_>) -> Result<String, String> {
    node.ask("/readyz", &HttpRequest::Get)?;
    Ok(node.address.to_owned())
}
