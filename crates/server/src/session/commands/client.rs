//! `CLIENT …`.

use crate::clients::Client;
use crate::clients::blocked::Unblock;
use crate::session::Session;
use bytes::Bytes;
use kvorum_model::{Args, CLAIM_PREFIX, ErrorReply, Reply, parse_i64};
use kvorum_node::OWN_KEYS;

/// Longest name of a connection in bytes.
const NAME_BYTES_MAX: usize = 1024;

/// The maximum length of an idempotency key in bytes. It is limited because a shard stores each key for a
/// while, to recognize retries.
pub(crate) const REQUEST_ID_BYTES_MAX: usize = 128;

/// Longest trace id in bytes.
const TRACE_ID_BYTES_MAX: usize = 128;

/// Precedes a client's idempotency key that would otherwise be taken for one of the server's own.
const ESCAPE_PREFIX: &[u8] = b"\0client\0";

/// Returns the form in which a client's idempotency key is stored, or `None` if its length is invalid. The server
/// recognizes its own keys by their prefixes, and keeps them for a shorter time.
pub(crate) fn request_id(id: &[u8]) -> Option<Bytes> {
    if !(1..=REQUEST_ID_BYTES_MAX).contains(&id.len()) {
        return None;
    }

    let is_reserved = [OWN_KEYS, CLAIM_PREFIX, ESCAPE_PREFIX].iter().any(|prefix| id.starts_with(prefix));
    Some(if is_reserved { [ESCAPE_PREFIX, id].concat().into() } else { Bytes::copy_from_slice(id) })
}

/// Refuses names that would break the format of `CLIENT LIST`.
pub(crate) fn check_name(name: &[u8]) -> Result<(), ErrorReply> {
    if name.len() > NAME_BYTES_MAX {
        return Err(ErrorReply::new(format!("ERR Client names are limited to {NAME_BYTES_MAX} bytes.")));
    }
    if name.iter().any(|byte| !(b'!'..=b'~').contains(byte)) {
        return Err(ErrorReply::new(
            "ERR Client names cannot contain spaces, newlines or special characters.",
        ));
    }
    Ok(())
}

impl Session {
    pub(crate) fn client_name(&self) -> Reply {
        let name = self.client.facts.lock().name.clone();
        if name.is_empty() { Reply::Nil } else { Reply::Bulk(name) }
    }

    pub(crate) fn set_client_name(&mut self, name: &[u8]) -> Result<Reply, ErrorReply> {
        check_name(name)?;
        self.client.facts.lock().name = Bytes::copy_from_slice(name);
        Ok(Reply::Ok)
    }

    /// Executes `CLIENT SETINFO LIB-NAME | LIB-VER text`, which stores the name or the version of the client's library
    /// for `CLIENT LIST`.
    pub(crate) fn set_client_info(&mut self, args: Args<'_>) -> Result<Reply, ErrorReply> {
        let attribute = args.at(2);
        let text = args.at(3);
        let is_name = attribute.eq_ignore_ascii_case(b"lib-name");
        if !is_name && !attribute.eq_ignore_ascii_case(b"lib-ver") {
            let shown = String::from_utf8_lossy(attribute.get(..64).unwrap_or(attribute)).into_owned();
            return Err(ErrorReply::new(format!("ERR Unrecognized option '{shown}'")));
        }

        let attribute = if is_name { "lib-name" } else { "lib-ver" };
        if text.len() > NAME_BYTES_MAX || check_name(text).is_err() {
            return Err(ErrorReply::new(format!(
                "ERR {attribute} cannot contain spaces, newlines or special characters."
            )));
        }

        let text = Bytes::copy_from_slice(text);
        let mut facts = self.client.facts.lock();
        if is_name {
            facts.library = text;
        } else {
            facts.library_version = text;
        }
        Ok(Reply::Ok)
    }

    /// Executes `CLIENT REQUESTID id`, which sets the idempotency key of the connection's next write.
    pub(crate) fn name_request(&mut self, id: &[u8]) -> Result<Reply, ErrorReply> {
        let Some(id) = request_id(id) else {
            return Err(ErrorReply::new(format!(
                "ERR a request id must be 1 to {REQUEST_ID_BYTES_MAX} bytes long"
            )));
        };

        self.node.request_id = Some(id);
        Ok(Reply::Ok)
    }

    /// Executes `CLIENT TRACE id`, which sets the trace id that the slow log records with the connection's
    /// commands.
    pub(crate) fn name_trace(&mut self, id: &[u8]) -> Result<Reply, ErrorReply> {
        if id.len() > TRACE_ID_BYTES_MAX {
            return Err(ErrorReply::new(format!(
                "ERR a trace id can have at most {TRACE_ID_BYTES_MAX} bytes"
            )));
        }
        self.client.facts.lock().trace = Bytes::copy_from_slice(id);
        Ok(Reply::Ok)
    }

    /// Executes `CLIENT UNBLOCK id [TIMEOUT | ERROR]`, which ends another client's blocking command as if it had timed
    /// out, or with an error. Replies 1 if that client was blocked, and otherwise 0.
    pub(crate) fn unblock_client(&self, args: Args<'_>) -> Result<Reply, ErrorReply> {
        let how = match args.from(3) {
            [] => Unblock::Timeout,
            [how] if how.eq_ignore_ascii_case(b"TIMEOUT") => Unblock::Timeout,
            [how] if how.eq_ignore_ascii_case(b"ERROR") => Unblock::Error,
            [_] => {
                return Err(ErrorReply::new("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"));
            }
            _ => return Err(ErrorReply::syntax()),
        };

        let id = parse_i64(args.at(2)).ok_or_else(ErrorReply::not_an_integer)?;
        let client = u64::try_from(id).ok().and_then(|id| self.shared.clients.find(id));
        let is_unblocked = client.is_some_and(|client| client.blocked.unblock(how));
        Ok(Reply::Integer(is_unblocked.into()))
    }

    pub(crate) fn client_info(&self) -> Reply {
        let namespaces = self.shared.node.namespaces().list();
        Reply::Verbatim(self.client.line(crate::base::time::now(), &namespaces) + "\n")
    }

    /// `CLIENT LIST [TYPE type] [ID id …]`.
    pub(crate) fn client_list(&self, args: Args<'_>) -> Result<Reply, ErrorReply> {
        let is_chosen: Box<dyn Fn(&Client) -> bool> = match args.from(2) {
            [] => Box::new(|_| true),
            [option, kind] if option.eq_ignore_ascii_case(b"TYPE") => {
                let is = |name: &[u8]| kind.eq_ignore_ascii_case(name);
                let is_known =
                    [&b"normal"[..], b"master", b"slave", b"replica", b"pubsub"].into_iter().any(is);
                if !is_known {
                    let shown = String::from_utf8_lossy(kind.get(..64).unwrap_or(kind)).into_owned();
                    return Err(ErrorReply::new(format!("ERR Unknown client type '{shown}'")));
                }

                // The types of replication are accepted, but match no client.
                let wants_normal = is(b"normal");
                let wants_subscribers = is(b"pubsub");
                Box::new(move |client| if client.is_subscriber() { wants_subscribers } else { wants_normal })
            }
            [option, ids @ ..] if option.eq_ignore_ascii_case(b"ID") && !ids.is_empty() => {
                let parse =
                    |id: &&[u8]| parse_i64(id).and_then(|id| u64::try_from(id).ok()).filter(|id| *id > 0);
                let ids: Option<Vec<u64>> = ids.iter().map(parse).collect();
                let ids = ids.ok_or_else(|| ErrorReply::new("ERR Invalid client ID"))?;
                Box::new(move |client| ids.contains(&client.id))
            }
            _ => return Err(ErrorReply::syntax()),
        };

        let now = crate::base::time::now();
        let namespaces = self.shared.node.namespaces().list();
        let clients = self.shared.clients.with_requests();
        let chosen = clients.iter().filter(|client| is_chosen(client));
        let lines = chosen.map(|client| client.line(now, &namespaces) + "\n");
        Ok(Reply::Verbatim(lines.collect()))
    }
}
