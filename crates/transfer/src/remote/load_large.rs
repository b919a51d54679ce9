//! Builds a large collection under a temporary key, and publishes it atomically.

use super::client::Client;
use super::connection::Connection;
use crate::data::batch::Batch;
use crate::data::rebuild::rebuild;
use crate::data::record::Record;
use crate::error::{Error, Result};
use crate::reply::Reply;
use kvorum_model::{TAG_LIST, slot};
use xxhash_rust::xxh3::xxh3_64;

/// Returns a key in the slot of `key`, so that `RENAME` copies nothing. The name is the same in every run, so a
/// resumed run replaces what an interrupted one has left.
pub(crate) fn temporary_key(program: &str, key: &[u8]) -> String {
    let wanted = slot(key);
    let tag = (0..u32::MAX)
        .find(|tag| slot(tag.to_string().as_bytes()) == wanted)
        .expect("every slot has a number");
    format!("kvorum-{program}:{{{tag}}}:{:016x}", xxh3_64(key))
}

pub(super) fn load_large(client: &mut Client, record: &Record) -> Result<()> {
    let temporary = temporary_key("import", &record.key);
    let result = client.retry(&record.namespace, |connection| {
        build(connection, temporary.as_bytes(), record)?;
        publish(connection, temporary.as_bytes(), record)
    });
    if matches!(result, Err(Error::Refused(_))) {
        client.call(&record.namespace, &[b"DEL", temporary.as_bytes()])?;
    }
    result
}

/// Writes the value to the temporary key. Appending cannot be repeated, so this starts with an empty key.
pub(crate) fn build(connection: &mut Connection, temporary: &[u8], record: &Record) -> Result<()> {
    rebuild(temporary, &record.value, &mut |batch| connection.pipeline(batch).map(drop))
}

/// Appends the commands that replace a key with the temporary one, for use in a transaction.
pub(crate) fn push_rename(batch: &mut Batch, temporary: &[u8], record: &Record) {
    batch.push(&[b"RENAME", temporary, &record.key]);
    if let Some(at) = record.expires_at {
        batch.push(&[b"PEXPIREAT", &record.key, at.to_string().as_bytes()]);
    }
}

/// Returns whether `RENAME` has failed because all fields of the temporary hash have expired.
pub(crate) fn have_all_fields_expired(error: &[u8], record: &Record) -> bool {
    error == b"ERR no such key" && record.value.earliest_field_expiry().is_some()
}

fn publish(connection: &mut Connection, temporary: &[u8], record: &Record) -> Result<()> {
    let Record { key, value, .. } = record;
    let disturbed = || Err(Error::Transient("a temporary key was changed by another connection".to_owned()));
    connection.call(&[b"WATCH", temporary])?;
    // A write of an earlier attempt, whose outcome was unknown, may have arrived late.
    if value.tag == TAG_LIST && connection.call(&[b"LLEN", temporary])?.number() != Some(value.count()) {
        return disturbed();
    }
    let mut batch = Batch::of(&[b"MULTI"]);
    push_rename(&mut batch, temporary, record);
    batch.push(&[b"EXEC"]);
    match connection.pipeline(&batch)?.last().map_or(&Reply::Nil, |replies| replies.at(0)) {
        Reply::Nil => disturbed(),
        Reply::Error(text) if have_all_fields_expired(text, record) => {
            connection.call(&[b"DEL", key]).map(drop)
        }
        Reply::Error(text) => Err(Error::of_reply(text)),
        _ => Ok(()),
    }
}
