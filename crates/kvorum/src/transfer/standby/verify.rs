//! `kvorum standby verify`.

use super::link::{Link, field};
use crate::output::print_line;
use kvorum_transfer::call_once;
use kvorum_transfer::reply::Reply;
use std::error::Error;

/// The number of differing keys that are named.
const LISTED_MAX: u64 = 100;

/// Compares a standby with its source, and returns the number of keys that differ. A namespace without history gets one
/// for the time of the comparison.
pub(super) fn run(link: Link<'_>) -> Result<u64, Box<dyn Error>> {
    let first = link.call("VERIFY", []);
    let lacks_history = first.as_ref().is_err_and(|error| error.contains("has no history"));
    let namespace = match link.namespace {
        Some(namespace) if lacks_history => namespace,
        _ => return compare(link, &first?),
    };

    // The standby of a single namespace usually has no history, and needs one to read its past.
    let set_history =
        |value| call_once(link.node, namespace, &["NAMESPACE", "SET", namespace, "history", value]);
    set_history("1d")?;
    let status = link.call("VERIFY", []).map_err(Into::into).and_then(|first| compare(link, &first));

    // Turning the history off is refused if the standby was promoted in the meantime, because it then needs one.
    if let Err(error) = set_history("0") {
        print_line!("namespace {namespace} keeps a history: {error}");
    }
    status
}

fn cursors(reply: &Reply) -> impl Iterator<Item = String> {
    reply.field("cursors").items().iter().rev().map(|cursor| cursor.text())
}

/// Works through the cursors in `first`, the reply to `STANDBY VERIFY`, and those that each step returns. Prints the
/// first keys that differ, and returns the number of all. Fails if the link reports an error.
fn compare(link: Link<'_>, first: &Reply) -> Result<u64, Box<dyn Error>> {
    let mut pending: Vec<String> = cursors(first).collect();
    let mut keys = 0;
    let mut differences = 0;
    let mut last_difference = None;

    while let Some(cursor) = pending.pop() {
        let reply = link.call("VERIFY", [cursor.as_str()])?;
        pending.extend(cursors(&reply));
        if let Reply::Integer(count) = reply.field("keys") {
            keys += count;
        }

        let namespace = field(&reply, "namespace").unwrap_or_default();
        if matches!(reply.field("dropped"), Reply::Integer(1)) {
            print_line!("namespace {namespace} was not compared, because the source has dropped it");
        }
        for key in reply.field("different").items() {
            let line = format!("namespace {namespace}: {:?} differs", key.text());
            // A large collection is compared in several parts, but must count only once.
            if last_difference.as_ref() == Some(&line) {
                continue;
            }
            differences += 1;
            if differences <= LISTED_MAX {
                print_line!("{line}");
            }
            last_difference = Some(line);
        }
    }

    let time = field(first, "time").unwrap_or_default();
    print_line!("compared {keys} keys as of {time}: {differences} differ");
    match field(&link.status()?, "error") {
        Some(error) => Err(format!("the standby does not follow its source: {error}").into()),
        None => Ok(differences),
    }
}
