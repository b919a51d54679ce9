//! The steps that `XREAD` and `XREADGROUP` take before they block.

use super::pipeline::Pipeline;
use super::wire::ClientSocket;
use bytes::Bytes;
use kvorum_model::{Args, BlockingCall, Code, ErrorReply, Reply, lookup};
use kvorum_node::Request;
use std::io;
use std::time::Duration;

/// The id of the only entry in a reply to `XREVRANGE`.
fn id_of(reply: &Reply) -> Option<&Bytes> {
    let Reply::Array(entries) = reply else { return None };
    let Some(Reply::Array(entry)) = entries.first() else { return None };
    match entry.first() {
        Some(Reply::Bulk(id)) => Some(id),
        _ => None,
    }
}

impl Pipeline {
    /// Returns the arguments of a command with each `$` replaced by the id of the stream's last entry. The
    /// command is executed several times and must not miss entries added in between. The inner `Err` is the
    /// error reply for the client.
    pub(super) async fn resolve_last_ids(
        &mut self,
        request: Request<'_>,
        call: &BlockingCall<'_>,
        wire: &mut ClientSocket,
    ) -> io::Result<Result<Vec<Bytes>, Reply>> {
        let mut words: Vec<Bytes> =
            request.args.words().iter().map(|word| Bytes::copy_from_slice(word)).collect();

        for (word_index, key) in call.last_ids() {
            let newest: [&[u8]; 6] = [b"XREVRANGE", key, b"+", b"-", b"COUNT", b"1"];
            let Some(spec) = lookup(b"XREVRANGE") else { continue };
            let attempt = self.run_one(Request { spec, args: Args::new(&newest), ..request }, wire).await?;
            if attempt.reply.is_error() {
                return Ok(Err(attempt.reply));
            }

            // An empty or missing stream gets the lowest id, so that its first entry counts as new.
            if let Some(word) = words.get_mut(word_index) {
                *word = id_of(&attempt.reply).cloned().unwrap_or_else(|| Bytes::from_static(b"0-0"));
            }
        }
        Ok(Ok(words))
    }

    /// Returns the time until the first of these keys expires, which is zero if one is already gone. Returns `None` if
    /// none of them has a time to live.
    pub(super) async fn first_expiry(
        &mut self,
        request: Request<'_>,
        keys: &[&[u8]],
        wire: &mut ClientSocket,
    ) -> io::Result<Option<Duration>> {
        let Some(spec) = lookup(b"PTTL") else { return Ok(None) };
        let mut earliest = None;

        for key in keys {
            let words: [&[u8]; 2] = [b"PTTL", key];
            let mut reply =
                self.run_one(Request { spec, args: Args::new(&words), ..request }, wire).await?.reply;
            // Discard the `keymiss` event of this internal read.
            reply.take_messages(&mut Vec::new());

            // `PTTL` returns -2 for a missing key, and -1 for one that does not expire. The extra millisecond makes
            // sure that the key has expired by then.
            let left = match reply {
                Reply::Integer(-2) => Duration::ZERO,
                Reply::Integer(ms @ 0..) => Duration::from_millis(ms.unsigned_abs() + 1),
                _ => continue,
            };
            earliest = Some(left.min(earliest.unwrap_or(left)));
        }
        Ok(earliest)
    }

    /// Records that the consumer of an `XREADGROUP` is reading its streams, because blocking by itself leaves
    /// no trace. It does so with an `XCLAIM` that claims nothing, and does nothing for other blocking commands. Returns
    /// an error reply if a stream or its group is missing, or a key has another type.
    pub(super) async fn note_consumer(
        &mut self,
        request: Request<'_>,
        call: &BlockingCall<'_>,
        wire: &mut ClientSocket,
    ) -> io::Result<Option<Reply>> {
        for key in call.keys {
            let Some((words, spec)) = call.mark_seen_command(key).zip(lookup(b"XCLAIM")) else { continue };
            let request = Request { spec, args: Args::new(&words), ..request };
            let attempt = self.run_one(request, wire).await?;
            // This adds no reply, but makes the output wait for the commit of the `XCLAIM`.
            self.append(&[], attempt.commit);

            match attempt.reply.error() {
                Some(error) if error.code() == Code::NoGroup => {
                    let text = format!("{} in XREADGROUP with GROUP option", error.text());
                    return Ok(Some(Reply::Error(ErrorReply::new(text))));
                }
                Some(error) if error.code() == Code::WrongType => return Ok(Some(attempt.reply)),
                _ => {}
            }
        }
        Ok(None)
    }
}
