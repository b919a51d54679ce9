//! The encoding of errors between nodes and in records.
//!
//! ```text
//! error   := length (4) · typed | untyped
//! typed   := 0xff · origin (1) · outcome (1) · cause (1) · text
//! untyped := text · newlines: 1 limit exceeded, 2 disk or namespace full, 3 read failed, 4 not writable
//! ```
//!
//! No text contains a newline or the byte 0xff.

use super::bytes::{DecodeError, Reader, Result, put_count};
use bytes::{BufMut, BytesMut};
use kvorum_model::{Cause, Code, ErrorReply, Origin, Outcome};

/// The form in which errors are written. Both are always read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorFormat {
    /// The form before cluster version 6.
    Untyped,
    Typed,
}

const TYPED: u8 = 0xff;

/// The maximum size of an encoded error without its text.
pub(super) const OVERHEAD_BYTES: u64 = 8;

// The position in each list is the stored number.
const ORIGINS: [Origin; 4] = [Origin::Command, Origin::Script, Origin::Store, Origin::Routing];
const OUTCOMES: [Outcome; 3] = [Outcome::NotExecuted, Outcome::Unknown, Outcome::Executed];
const CAUSES: [Cause; 12] = [
    Cause::Coded,
    Cause::TooLarge,
    Cause::DiskFull,
    Cause::Storage,
    Cause::NotWritable,
    Cause::NamespaceFull,
    Cause::Role,
    Cause::Unsupported,
    Cause::ScriptAborted,
    Cause::ScriptKilled,
    Cause::ReusedId,
    Cause::Arity,
];

/// Appends an error with its length. The typed format has a header with its origin, outcome and cause. The untyped one,
/// which nodes before cluster version 6 need, expresses the cause by the number of newlines after the text.
pub fn put(error: &ErrorReply, format: ErrorFormat, to: &mut BytesMut) {
    let text = error.text().as_bytes();
    match format {
        ErrorFormat::Typed => {
            let origin = number_in(&ORIGINS, &error.origin());
            let outcome = number_in(&OUTCOMES, &error.outcome());
            let cause = number_in(&CAUSES, &error.cause());
            let header = [TYPED, origin, outcome, cause];

            put_count(header.len() + text.len(), to);
            to.put_slice(&header);
            to.put_slice(text);
        }
        ErrorFormat::Untyped => {
            let newlines = newlines_for(error.cause());

            put_count(text.len() + newlines, to);
            to.put_slice(text);
            to.put_bytes(b'\n', newlines);
        }
    }
}

fn number_in<T: PartialEq>(all: &[T], value: &T) -> u8 {
    all.iter().position(|listed| listed == value).expect("every variant has a number") as u8
}

/// Returns the number of trailing newlines that stand for `cause` in the untyped format. A new cause also needs its place
/// at the end of [`CAUSES`].
fn newlines_for(cause: Cause) -> usize {
    match cause {
        Cause::TooLarge => 1,
        Cause::DiskFull | Cause::NamespaceFull => 2,
        Cause::Storage => 3,
        Cause::NotWritable | Cause::Role => 4,
        Cause::Coded
        | Cause::Unsupported
        | Cause::ScriptAborted
        | Cause::ScriptKilled
        | Cause::ReusedId
        | Cause::Arity => 0,
    }
}

/// Decodes the error with which a node has refused a whole request.
pub(super) fn get_refusal(from: &mut Reader) -> Result<ErrorReply> {
    match &from.bytes()?[..] {
        [TYPED, rest @ ..] => decode_typed(rest),
        bytes => decode_untyped(bytes),
    }
}

/// Decodes an error in the reply to a command, which a script may have chosen.
pub(super) fn get_reply(from: &mut Reader) -> Result<ErrorReply> {
    match &from.bytes()?[..] {
        [TYPED, rest @ ..] => decode_typed(rest),
        bytes => decode_untyped(bytes).map(infer_origin),
    }
}

fn decode_typed(bytes: &[u8]) -> Result<ErrorReply> {
    let [origin, outcome, cause, text @ ..] = bytes else { return Err(DecodeError("the type of an error")) };
    let origin = ORIGINS.get(usize::from(*origin)).ok_or(DecodeError("the origin of an error"))?;
    let outcome = OUTCOMES.get(usize::from(*outcome)).ok_or(DecodeError("the outcome of an error"))?;
    let cause = CAUSES.get(usize::from(*cause)).ok_or(DecodeError("the cause of an error"))?;

    let error = ErrorReply::new(decode_text(text)?.to_owned());
    Ok(error.because_of(*cause).with_origin(*origin).with_outcome(*outcome))
}

/// Decodes an error in the format before cluster version 6, in which the number of trailing newlines gives the cause.
fn decode_untyped(bytes: &[u8]) -> Result<ErrorReply> {
    let text = decode_text(bytes)?.trim_end_matches('\n');
    let error = ErrorReply::new(text.to_owned());

    let cause = match (bytes.len() - text.len(), error.code()) {
        (1, _) => Cause::TooLarge,
        (2, Code::Oom) => Cause::NamespaceFull,
        (2, _) => Cause::DiskFull,
        (3, _) => Cause::Storage,
        (4, Code::ReadOnly) => Cause::Role,
        (4, _) => Cause::NotWritable,
        _ if error == ErrorReply::reused_id() => Cause::ReusedId,
        _ => Cause::Coded,
    };
    Ok(error.because_of(cause))
}

fn decode_text(bytes: &[u8]) -> Result<&str> {
    str::from_utf8(bytes).map_err(|_| DecodeError("an error in UTF-8"))
}

/// Corrects the origin of an error that was decoded from the untyped format, which does not record one. Its code alone
/// may make it count as a temporary error of routing, but a script can return such a code too. It is therefore
/// attributed to a script, unless it has a wording that leaders use.
fn infer_origin(error: ErrorReply) -> ErrorReply {
    const PREFIXES: [&str; 4] = [
        "UNKNOWN the command was executed, ",
        "UNKNOWN the outcome of ",
        "LOADING namespace ",
        "TRYAGAIN another node has advanced the standby",
    ];
    let text = error.text();
    let is_from_leader =
        text.ends_with(": nothing was executed") || PREFIXES.iter().any(|prefix| text.starts_with(prefix));

    if error.origin() == Origin::Routing && !is_from_leader {
        ErrorReply::of_script(text.to_owned())
    } else {
        error
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_catalog::Error;

    fn encode(error: &ErrorReply, format: ErrorFormat) -> bytes::Bytes {
        let mut body = BytesMut::new();
        put(error, format, &mut body);
        body.freeze()
    }

    fn check_round_trip(error: &ErrorReply, format: ErrorFormat) {
        let decoded = get_reply(&mut Reader::new(encode(error, format))).unwrap();
        assert_eq!(format!("{decoded:?}"), format!("{error:?}"));
    }

    #[test]
    fn a_typed_error_keeps_all_its_fields() {
        for cause in CAUSES {
            for origin in ORIGINS {
                for outcome in OUTCOMES {
                    let error = ErrorReply::new("BUSY now").because_of(cause);
                    check_round_trip(&error.with_origin(origin).with_outcome(outcome), ErrorFormat::Typed);
                }
            }
        }
    }

    /// Regression test: HTTP reported another node's full disk as a client error, because only the `ERR` text
    /// was transmitted.
    #[test]
    fn the_type_of_an_untyped_error_is_restored() {
        for error in [
            Error::DiskFull("the disk is full".into()).into(),
            Error::NamespaceFull("the namespace is full".into()).into(),
            Error::TooLarge("too long".into()).into(),
            Error::Storage("a bad block".into()).into(),
            Error::Invalid("two\nlines\n".into()).into(),
            Error::Busy { retry_after: std::time::Duration::ZERO }.into(),
            Error::TryAgain("it was replaced: nothing was executed".into()).into(),
            ErrorReply::new("READONLY standby").because_of(Cause::Role),
            ErrorReply::reused_id(),
            ErrorReply::of_script("BUSY seat is held".to_owned()),
        ] {
            check_round_trip(&error, ErrorFormat::Untyped);
        }
    }

    #[test]
    fn the_encodings_are_stable() {
        let full = Error::NamespaceFull("x".into()).into();
        assert_eq!(encode(&full, ErrorFormat::Untyped), b"\x07\0\0\0OOM x\n\n"[..]);
        assert_eq!(encode(&full, ErrorFormat::Typed), b"\x09\0\0\0\xff\x02\x00\x05OOM x"[..]);
    }
}
