//! The times and cursors on the command lines of `kvorum rewind` and `kvorum export`.
#![expect(clippy::disallowed_methods, reason = "a time of day refers to the user's present date")]

use jiff::Timestamp;
use jiff::tz::TimeZone;
use kvorum_node::{local_zone, parse_time_in};
use kvorum_transfer::When;
use std::time::SystemTime;

/// Parses an argument. Local times are converted here, and the server checks all other forms.
pub(super) fn parse_when(text: &str) -> Result<When, String> {
    let now = Timestamp::try_from(SystemTime::now()).map_err(|error| error.to_string())?;
    parse(text, now, local_zone)
}

/// Formats Unix milliseconds in a form that [`parse_when`] reads.
pub(super) fn time_text(time_ms: u64) -> String {
    let time = i64::try_from(time_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    let zone = local_zone().unwrap_or(TimeZone::UTC);
    time.map_or_else(
        || time_ms.to_string(),
        |time| format!("{:.3}", time.display_with_offset(zone.to_offset(time))),
    )
}

/// Classifies an argument as `now`, a cursor (which starts with a letter) or a time. Unix milliseconds and durations such
/// as `-10m` are left to the server; other times are converted to Unix milliseconds, in `zone` if they are local.
fn parse(text: &str, now: Timestamp, zone: impl Fn() -> Result<TimeZone, String>) -> Result<When, String> {
    let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if text.eq_ignore_ascii_case("now") {
        return Ok(When::Now);
    } else if text.starts_with(|first: char| first.is_ascii_alphabetic()) {
        return Ok(When::Cursor(text.to_owned()));
    } else if is_number || text.strip_prefix('-').is_some_and(|rest| rest.starts_with(char::is_numeric)) {
        return Ok(When::Time(text.to_owned()));
    }

    let time_ms = parse_time_in(text, now.as_millisecond().cast_unsigned(), zone)?;
    if time_ms == 0 {
        return Err("the time is before 1970".to_owned());
    }
    Ok(When::Time(time_ms.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Result<When, String> {
        let zone = || Ok(TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap());
        parse(text, "2026-12-25T23:30:00Z".parse().unwrap(), zone)
    }

    #[test]
    fn local_times_use_the_date_and_offset_of_the_zone() {
        for (text, utc) in [
            ("00:10", "2026-12-25T23:10:00Z"),
            ("14:00:05.25", "2026-12-26T13:00:05.250Z"),
            ("2026-07-01 14:00", "2026-07-01T12:00:00Z"),
            ("2026-12-01T14:00:30", "2026-12-01T13:00:30Z"),
            ("2026-10-25T02:30:00+02:00", "2026-10-25T00:30:00Z"),
        ] {
            let time_ms = utc.parse::<Timestamp>().unwrap().as_millisecond();
            assert_eq!(parsed(text), Ok(When::Time(time_ms.to_string())), "{text}");
        }
    }

    #[test]
    fn the_forms_of_the_server_are_passed_on() {
        assert_eq!(parsed("-10m"), Ok(When::Time("-10m".to_owned())));
        assert_eq!(parsed("1798293600123"), Ok(When::Time("1798293600123".to_owned())));
        assert_eq!(parsed("cAZt_-8x"), Ok(When::Cursor("cAZt_-8x".to_owned())));
        assert_eq!(parsed("NOW"), Ok(When::Now));
    }

    #[test]
    fn unclear_times_are_refused() {
        let changed_clocks = ["2026-10-25 02:30", "2026-03-29 02:30"];
        let malformed = [
            "",
            "10m",
            "25:00",
            "14:00+02:00",
            "2026-12-26",
            "26.12.2026 14:00",
            "1969-01-01 00:00",
            "--yes",
        ];
        for text in changed_clocks.into_iter().chain(malformed) {
            assert!(parsed(text).is_err(), "{text}");
        }
    }
}
