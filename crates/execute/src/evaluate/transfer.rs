//! The transaction that implements `MOVE` and `COPY … DB`. It reads and writes in one evaluation, so it cannot lose a
//! race with other writers:
//!
//! ```text
//! ECHO description · EXISTS target · DUMP source · PEXPIRETIME source · RESTORE target 0 "" ABSTTL [REPLACE] · DEL source or ECHO
//! ```
//!
//! `RESTORE` gets the time and the payload from the preceding replies. The reply to `EXISTS` then becomes `OK`.

use crate::base::request::{Request, TransactionMode};
use bytes::Bytes;
use kvorum_model::Reply;

const EXISTS_AT: usize = 1;
const DUMP_AT: usize = 2;
const RESTORE_AT: usize = 4;

/// How a command of a transaction is executed.
pub(super) enum Execution {
    AsSent,
    /// With these words instead of its own.
    With(Vec<Bytes>),
    Skipped,
}

/// Returns how the next command of any transaction is executed, after those that have given `replies`. Only the
/// transaction for `MOVE` and `COPY … DB` deviates: its `RESTORE` gets the payload and the expiry time from those
/// replies, and the rest is skipped after an error, without a source, or if the target must not be replaced. Its commands
/// are `ECHO`, `EXISTS` of the target, `DUMP` and `PEXPIRETIME` of the source, `RESTORE`, and `DEL` or `ECHO`.
pub(super) fn next_execution(
    mode: TransactionMode,
    requests: &[Request<'_>],
    replies: &mut [Reply],
) -> Execution {
    if mode != TransactionMode::Transfer || replies.len() < DUMP_AT {
        return Execution::AsSent;
    }
    let Some(restore) = requests.get(RESTORE_AT) else { return Execution::AsSent };

    // The last command runs only if `RESTORE` has run, which is marked below by replacing the reply to `EXISTS` with `OK`.
    if replies.len() > RESTORE_AT {
        return if replies[EXISTS_AT] == Reply::Ok { Execution::AsSent } else { Execution::Skipped };
    }

    // The events of these reads are not those of the client's command.
    for reply in replies.iter_mut() {
        reply.take_messages(&mut Vec::new());
    }
    if replies.iter().any(Reply::is_error) {
        return Execution::Skipped;
    }

    // The sixth word of `RESTORE` is `REPLACE`.
    let replaces = restore.args.len() > 5;
    if replies[EXISTS_AT] != Reply::Integer(0) && !replaces {
        return Execution::Skipped;
    }
    if replies.len() < RESTORE_AT {
        return Execution::AsSent;
    }

    // The payload must not be stored with the replies.
    let payload = std::mem::replace(&mut replies[DUMP_AT], Reply::Nil);
    let (Reply::Bulk(payload), Some(Reply::Integer(expires_at))) = (payload, replies.last()) else {
        return Execution::Skipped;
    };

    let mut words: Vec<Bytes> =
        restore.args.words().iter().map(|word| Bytes::copy_from_slice(word)).collect();
    // These are the expiry time, where 0 means none, and the payload.
    words.splice(2..4, [expires_at.max(&0).to_string().into(), payload]);
    replies[EXISTS_AT] = Reply::Ok;
    Execution::With(words)
}
