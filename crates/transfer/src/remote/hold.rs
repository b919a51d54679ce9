//! Holds expiry in the target's namespaces while the history of a source is replayed.

use super::client::Client;
use super::connection::{Connection, refusable};
use super::own_keys::PROBE_PREFIX;
use crate::clock;
use crate::data::batch::Batch;
use crate::error::{Context as _, Error, Result, fail};
use crate::report::Observer;
use std::time::Duration;

/// The number of keys that test whether the leaders of a namespace have received the setting.
const PROBES: u64 = 128;

/// Fails unless a namespace is empty. Commands give the source's results only if they find the source's data.
pub(crate) fn require_empty(client: &mut Client, namespace: &str) -> Result<()> {
    let is_empty = client.is_empty(namespace).map_err(|error| {
        // `SELECT` fails with this text for a database number that the server does not have.
        if !error.to_string().contains("out of range") {
            return error;
        }
        Error::Failed(format!(
            "the target has no namespace {namespace}: raise its setting `databases`, or use --from and --into"
        ))
    })?;
    if !is_empty {
        fail!("namespace {namespace} at {} must be empty, but contains keys", client.endpoint.address);
    }
    Ok(())
}

/// Stops keys from expiring in a namespace and other clients from writing to it, and checks with probe keys that this
/// has taken effect. Returns a time that has passed, but at which no key expires until [`release`].
pub(crate) fn hold(client: &mut Client, namespace: &str, observer: &dyn Observer) -> Result<u64> {
    // Before cluster version 7 is finalized, the server can only hold expiry.
    let is_exclusive = client.retry(namespace, Connection::become_import_source)?
        && refusable(client.ask(&[b"NAMESPACE", b"SET", namespace.as_bytes(), b"expiry", b"import"]))?
            .is_ok();
    if !is_exclusive {
        set_expiry(client, namespace, "held")?;
        observer.note(&format!(
            "warning: other clients can write to namespace {namespace}, and would lose those writes: to prevent that, finalize \
             the upgrade of the target, and allow this user CLIENT IMPORT-SOURCE"
        ));
    }

    let floor = client.time_ms()? + 1;
    while client.time_ms()? <= floor {
        clock::pause(Duration::from_millis(1));
    }

    // There are many probes so that they reach different shards, whose leaders each have to receive the setting.
    let mut probes = Batch::default();
    let time = floor.to_string();
    for key in (0..PROBES).map(|index| format!("{PROBE_PREFIX}{index}")) {
        probes.push(&[b"SET", key.as_bytes(), b"", b"PXAT", time.as_bytes()]);
        probes.push(&[b"DEL", key.as_bytes()]);
    }

    // Each `DEL` returns 1 only if its key has outlived its expiry time.
    client.retry(namespace, |connection| {
        match connection.pipeline(&probes)?.iter().filter_map(|reply| reply.number()).sum() {
            PROBES => Ok(floor),
            _ => Err(Error::Transient(format!("keys still expire in namespace {namespace}"))),
        }
    })
}

pub(crate) fn release(client: &mut Client, namespace: &str) -> Result<()> {
    set_expiry(client, namespace, "active")
}

fn set_expiry(client: &mut Client, namespace: &str, value: &str) -> Result<()> {
    let reply = client.ask(&[b"NAMESPACE", b"SET", namespace.as_bytes(), b"expiry", value.as_bytes()]);
    reply.map(drop).context(format_args!("cannot set expiry={value} in namespace {namespace}"))
}
