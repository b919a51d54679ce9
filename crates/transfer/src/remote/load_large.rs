//! Builds a large collection under a temporary key, and publishes it atomically.

use super::client::Client;
use super::connection::{Connection, Endpoint};
use super::own_keys::temporary_key;
use crate::data::batch::Batch;
use crate::data::rebuild::rebuild;
use crate::data::record::Record;
use crate::error::{Error, Result};
use crate::reply::Reply;
use kvorum_model::ValueType;

/// A temporary key expires this many seconds after its last piece, in case the process is killed.
const LIFETIME_SECONDS: &[u8] = b"600";

pub(super) fn load_large(client: &mut Client, record: &Record) -> Result<()> {
    let temporary = temporary_key("import", &record.key);
    let result = client.retry(&record.namespace, |connection| {
        build(connection, temporary.as_bytes(), record)?;
        publish(connection, temporary.as_bytes(), record)
    });
    result.inspect_err(|_| discard(&client.endpoint, &record.namespace, &temporary))
}

/// Tries once to delete a key after a failure. If the server is unavailable, the key expires instead.
pub(crate) fn discard(endpoint: &Endpoint, namespace: &str, key: &str) {
    let _ = Connection::open(endpoint).and_then(|mut connection| {
        connection.select(namespace)?;
        connection.call(&[b"DEL", key.as_bytes()])
    });
}

fn disturbed() -> Error {
    Error::Transient("a temporary key was changed by another connection".to_owned())
}

/// Writes the value to the temporary key, a piece at a time. Appending cannot be repeated, so this starts with an empty
/// key. Each piece renews the key's time to live, which removes it if the process is killed. Fails with a transient
/// error if the key disappears between two pieces.
pub(crate) fn build(connection: &mut Connection, temporary: &[u8], record: &Record) -> Result<()> {
    let renewal = [b"EXPIRE", temporary, LIFETIME_SECONDS];
    let mut exists = false;
    rebuild(temporary, &record.value, &mut |piece| {
        // `EXPIRE` returns 1 if the key exists, so the first and last replies show that before and after the
        // piece.
        let mut batch = Batch::of(&renewal);
        batch.append(piece);
        batch.push(&renewal);
        let replies = connection.pipeline(&batch)?;

        let [existed, exists_now] =
            [replies.first(), replies.last()].map(|reply| reply == Some(&Reply::Integer(1)));
        // If the key has expired or was evicted, the piece has begun a collection without the earlier ones.
        let should_exist = std::mem::replace(&mut exists, exists_now);
        if should_exist && !existed { Err(disturbed()) } else { Ok(()) }
    })
}

/// Appends the commands that replace a key with the temporary one, for use in a transaction.
pub(crate) fn push_rename(batch: &mut Batch, temporary: &[u8], record: &Record) {
    batch.push(&[b"PERSIST", temporary]);
    batch.push(&[b"RENAME", temporary, &record.key]);
    if let Some(at) = record.expires_at {
        batch.push(&[b"PEXPIREAT", &record.key, at.to_string().as_bytes()]);
    }
}

/// Returns whether `RENAME` has failed because all fields of the temporary hash have expired.
pub(crate) fn have_all_fields_expired(error: &[u8], record: &Record) -> bool {
    error == b"ERR no such key" && record.value.earliest_field_expiry().is_some()
}

/// Atomically replaces the record's key with the collection that was built under `temporary`, or deletes the key if all
/// its fields have expired. Fails with a transient error if another connection has changed the temporary key.
fn publish(connection: &mut Connection, temporary: &[u8], record: &Record) -> Result<()> {
    let Record { key, value, .. } = record;
    connection.call(&[b"WATCH", temporary])?;
    // A write of an earlier attempt, whose outcome was unknown, may have arrived late. That would add elements to a list.
    if value.value_type == ValueType::List
        && connection.call(&[b"LLEN", temporary])?.number() != Some(value.count())
    {
        return Err(disturbed());
    }

    let mut batch = Batch::of(&[b"MULTI"]);
    push_rename(&mut batch, temporary, record);
    batch.push(&[b"EXEC"]);

    // The second reply within that of `EXEC` belongs to `RENAME`. It is nil if `WATCH` has aborted.
    match connection.pipeline(&batch)?.last().map_or(&Reply::Nil, |replies| replies.at(1)) {
        Reply::Nil => Err(disturbed()),
        Reply::Error(text) if have_all_fields_expired(text, record) => {
            connection.call(&[b"DEL", key]).map(drop)
        }
        Reply::Error(text) => Err(Error::of_reply(text)),
        _ => Ok(()),
    }
}
