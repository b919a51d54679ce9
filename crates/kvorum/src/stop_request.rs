//! `kvorum cluster request-stop`: obtains the permission to stop a node, which only one node has at a time.

use crate::ask::{HttpRequest, NodeClient, part, retry_for};
use crate::output::print_line;
use crate::settings::Settings;
use clap::{Arg, ArgAction, ArgMatches, value_parser};
use std::cell::Cell;
use std::time::{Duration, Instant};

/// A terminating node that has not responded for this long serves no client, so its stop need not wait.
const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(20);

pub(crate) struct StopRequest {
    name: Option<String>,
    wait: Duration,
    is_terminating: bool,
    cancels: bool,
}

impl StopRequest {
    pub(crate) fn command() -> clap::Command {
        let switch = |name: &'static str| Arg::new(name).long(name).action(ArgAction::SetTrue);
        let wait = Arg::new("wait").long("wait").value_name("SECONDS").value_parser(value_parser!(u32));
        clap::Command::new("request-stop")
            .about("Obtain the permission to stop a node, which only one node has at a time; exits with 1 if it is refused")
            .arg(Arg::new("node").value_name("NAME").help("Name of the node [default: the setting `name`]"))
            .arg(wait.help("Wait up to this long for the permission"))
            .arg(switch("terminating").help(
                "For the hook of a supervisor that is going to stop this very node in any case: also succeed if all other nodes are being stopped, or if the node does not respond",
            ))
            .arg(switch("cancel").conflicts_with_all(["wait", "terminating"]).help("Give the permission back"))
            .args_override_self(true)
    }

    pub(crate) fn of(matches: &ArgMatches) -> StopRequest {
        StopRequest {
            name: matches.get_one("node").cloned(),
            wait: Duration::from_secs(matches.get_one::<u32>("wait").copied().unwrap_or(0).into()),
            is_terminating: matches.get_flag("terminating"),
            cancels: matches.get_flag("cancel"),
        }
    }

    /// Requests the permission to stop a node, retrying for up to `wait`, or gives it back. With `--terminating`, it also
    /// succeeds once the node has not responded for a while.
    #[expect(clippy::disallowed_methods, reason = "a subcommand can only poll another process")]
    pub(crate) fn run(&self, node: &NodeClient<'_>, settings: &Settings) -> Result<(), String> {
        let name = self.name.as_ref().or(settings.name.as_ref()).ok_or("pass the name of a node")?;
        let path = format!("/v1/cluster/nodes/{}/stop-permit", part(name));
        if self.cancels {
            node.json(&path, &HttpRequest::Delete)?;
            print_line!("{name} has no permission to stop");
            return Ok(());
        }

        let path = format!("{path}?terminating={}", self.is_terminating);
        let probe = NodeClient::for_probes(settings)?;
        let responded_at = Cell::new(Instant::now());
        let terms = retry_for(self.wait, || {
            let refusal = match node.json(&path, &HttpRequest::Post) {
                Ok(permission) => return Ok(terms_of(&permission)),
                Err(refusal) => refusal,
            };

            // Without `--terminating` the time is always reset, so that a refusal never turns into a permission.
            if !self.is_terminating || !probe.is_unresponsive() {
                responded_at.set(Instant::now());
            }
            if responded_at.get().elapsed() < UNRESPONSIVE_AFTER {
                return Err(refusal);
            }
            Ok(format!("now, because it does not respond: {refusal}"))
        })?;

        print_line!("{name} may stop {terms}");
        Ok(())
    }
}

fn terms_of(permission: &serde_json::Value) -> String {
    match permission["lease_seconds"].as_u64() {
        Some(seconds) => format!("within {seconds} s"),
        None => format!("now: {}", permission["note"].as_str().unwrap_or_default().escape_debug()),
    }
}
