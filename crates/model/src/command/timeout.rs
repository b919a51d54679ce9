//! The timeout argument of blocking commands, which is their first or last argument.

use crate::error::ErrorReply;
use crate::float::parse_rounded;
use crate::spec::argument::{Argument, ArgumentKind};
use std::time::Duration;

/// The timeout in seconds, which is the last argument of most blocking commands.
pub(super) const TIMEOUT: Argument = Argument::new("timeout", ArgumentKind::Double);

/// The note on how blocking commands differ from Redis.
pub(super) const ORDER: &str =
    "Only clients of the same node are served in arrival order; see [Blocking commands](#blocking-commands).";

/// Parses a timeout in seconds. Returns `None` for 0, which means no limit.
pub(super) fn timeout(word: &[u8]) -> Result<Option<Duration>, ErrorReply> {
    let seconds =
        parse_rounded(word).ok_or_else(|| ErrorReply::new("ERR timeout is not a float or out of range"))?;
    if seconds < 0.0 {
        return Err(ErrorReply::new("ERR timeout is negative"));
    }

    // Redis counts milliseconds in 64 bits.
    if seconds * 1000.0 >= i64::MAX as f64 {
        return Err(ErrorReply::new("ERR timeout is out of range"));
    }

    // Round up as Redis does, so that a short timeout does not become infinite.
    Ok((seconds > 0.0).then(|| Duration::from_millis((seconds * 1000.0).ceil() as u64)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_those_of_redis() {
        let ms = |word: &str| timeout(word.as_bytes()).map(|time| time.map(|time| time.as_millis()));
        assert_eq!(
            [ms("0"), ms("-0"), ms("0.0001"), ms(".5"), ms("0x1")].map(Result::unwrap),
            [None, None, Some(1), Some(500), Some(1000)]
        );
        let error = |word: &str| ms(word).unwrap_err().text().to_owned();
        for word in ["", "x", "nan", "1 "] {
            assert_eq!(error(word), "ERR timeout is not a float or out of range", "{word}");
        }
        assert_eq!([error("-1"), error("-inf")], ["ERR timeout is negative"; 2]);
        assert_eq!([error("inf"), error("1e17"), error("1e400")], ["ERR timeout is out of range"; 3]);
    }
}
