//! The encoding of errors between nodes and in records.
//!
//! ```text
//! error   := length (4) · typed | untyped
//! typed   := 0xff · origin (1) · outcome (1) · cause (1) · text
//! untyped := text · newlines: 1 limit exceeded, 2 disk or namespace full, 3 read failed, 4 not writable
//! ```
//!
//! No text contains a newline or the byte 0xff. Untyped errors are only read: records from before cluster version 6
//! contain them.

use super::bytes::{DecodeError, Reader, Result, put_count};
use bytes::{BufMut, BytesMut};
use kvorum_model::{Cause, Code, ErrorReply, Origin, Outcome};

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

/// Appends an error with its length, origin, outcome and cause.
pub(super) fn put(error: &ErrorReply, to: &mut BytesMut) {
    let origin = number_in(&ORIGINS, &error.origin());
    let outcome = number_in(&OUTCOMES, &error.outcome());
    let cause = number_in(&CAUSES, &error.cause());
    let header = [TYPED, origin, outcome, cause];

    let text = error.text().as_bytes();
    put_count(header.len() + text.len(), to);
    to.put_slice(&header);
    to.put_slice(text);
}

/// Panics for a new variant that has not been added to the end of its list.
fn number_in<T: PartialEq>(all: &[T], value: &T) -> u8 {
    all.iter().position(|listed| listed == value).expect("every variant has a number") as u8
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
    use crate::base::codec::put_bytes;
    use bytes::Bytes;
    use kvorum_catalog::Error;

    fn encode(error: &ErrorReply) -> Bytes {
        let mut body = BytesMut::new();
        put(error, &mut body);
        body.freeze()
    }

    fn check_decoding(body: Bytes, expected: &ErrorReply) {
        let decoded = get_reply(&mut Reader::new(body)).unwrap();
        assert_eq!(format!("{decoded:?}"), format!("{expected:?}"));
    }

    #[test]
    fn a_typed_error_keeps_all_its_fields() {
        for cause in CAUSES {
            for origin in ORIGINS {
                for outcome in OUTCOMES {
                    let error = ErrorReply::new("BUSY now")
                        .because_of(cause)
                        .with_origin(origin)
                        .with_outcome(outcome);
                    check_decoding(encode(&error), &error);
                }
            }
        }
    }

    /// Regression test: HTTP reported another node's full disk as a client error, because only the `ERR` text
    /// was transmitted.
    #[test]
    fn the_type_of_an_untyped_error_is_restored() {
        let cases: [(ErrorReply, &str); _] = [
            (Error::DiskFull("the disk is full".into()).into(), "\n\n"),
            (Error::NamespaceFull("the namespace is full".into()).into(), "\n\n"),
            (Error::TooLarge("too long".into()).into(), "\n"),
            (Error::Storage("a bad block".into()).into(), "\n\n\n"),
            (Error::Invalid("two\nlines\n".into()).into(), ""),
            (Error::Busy { retry_after: std::time::Duration::ZERO }.into(), "\n\n\n\n"),
            (Error::TryAgain("it was replaced: nothing was executed".into()).into(), ""),
            (ErrorReply::new("READONLY standby").because_of(Cause::Role), "\n\n\n\n"),
            (ErrorReply::reused_id(), ""),
            (ErrorReply::of_script("BUSY seat is held".to_owned()), ""),
        ];

        for (error, newlines) in cases {
            let mut body = BytesMut::new();
            put_bytes([error.text(), newlines].concat().as_bytes(), &mut body);
            check_decoding(body.freeze(), &error);
        }
    }

    #[test]
    fn the_encodings_are_stable() {
        let full = Error::NamespaceFull("x".into()).into();
        assert_eq!(encode(&full), b"\x09\0\0\0\xff\x02\x00\x05OOM x"[..]);
        check_decoding(Bytes::from_static(b"\x07\0\0\0OOM x\n\n"), &full);
    }
}
