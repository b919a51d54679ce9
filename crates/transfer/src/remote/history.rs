//! Finds the namespaces that have history, and resolves times and cursors in them.

use super::client::Client;
use crate::clock;
use crate::error::{Context as _, Result, fail, printable};
use crate::moment::{Moment, When, cursor_of};
use crate::reply::Reply;
use std::time::Duration;

/// The `history` setting of a namespace.
#[derive(Clone)]
pub(crate) struct HistorySetting {
    pub(crate) namespace: String,
    /// The setting as the server shows it, such as `24h`.
    pub(crate) text: String,
    pub(crate) duration_ms: u64,
}

/// Returns the settings of the namespaces that have history.
pub(crate) fn history_settings(client: &mut Client) -> Result<Vec<HistorySetting>> {
    let setting = |row: &Reply| {
        let text = row.field("history").text();
        let duration_ms = kvorum_model::duration_ms(&text).filter(|duration_ms| *duration_ms > 0)?;
        Some(HistorySetting { namespace: printable(row.field("name").bytes()), text, duration_ms })
    };
    Ok(client.ask(&[b"NAMESPACE", b"LIST"])?.items().iter().filter_map(setting).collect())
}

/// Resolves `when` to a cursor and a time in the history of one namespace. `client` must read the present.
pub(crate) fn resolve(client: &mut Client, namespace: &str, when: &When) -> Result<Moment> {
    let words: &[&[u8]] = match when {
        When::Time(time) => &[b"ASOF", time.as_bytes()],
        When::Cursor(cursor) => &[b"ASOF", b"CURSOR", cursor.as_bytes()],
        When::Now => {
            // `CHANGES $` returns the cursor at the end of the change feed.
            let cursor = cursor_of(client.call(namespace, &[b"CHANGES", b"$"])?.at(0))?;
            return resolve(client, namespace, &When::Cursor(cursor));
        }
    };

    // Move the connection to that moment, ask for it with a bare `ASOF`, and return to the present. An error drops the
    // connection, so it never remains in the past.
    client.retry(namespace, |connection| {
        connection.call(words)?;
        let moment = Moment::of_reply(&connection.call(&[b"ASOF"])?)?;
        connection.call(&[b"ASOF", b"NOW"]).map(|_| moment)
    })
}

/// Resolves `when` in each namespace. Several namespaces get the same time, even if `when` is relative.
pub(crate) fn resolve_all(client: &mut Client, namespaces: &[String], when: &When) -> Result<Vec<Moment>> {
    let mut when = match when {
        When::Cursor(_) if namespaces.len() > 1 => {
            fail!("a cursor belongs to one namespace: name that namespace, or give a time")
        }
        When::Now if namespaces.len() > 1 => When::Time(finished_millisecond(client)?.to_string()),
        other => other.clone(),
    };

    let mut moments = Vec::new();
    for namespace in namespaces {
        let moment = resolve(client, namespace, &when).context(format_args!(
            "cannot read the history of namespace {}",
            printable(namespace.as_bytes())
        ))?;
        // The other namespaces get the absolute time that this one has resolved.
        when = When::Time(moment.time_ms.to_string());
        moments.push(moment);
    }
    Ok(moments)
}

/// Returns the server's time once it has passed, so that it separates earlier writes from later ones.
fn finished_millisecond(client: &mut Client) -> Result<u64> {
    let time_ms = client.time_ms()?;
    while client.time_ms()? == time_ms {
        clock::pause(Duration::from_millis(1));
    }
    Ok(time_ms)
}
