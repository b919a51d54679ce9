//! The text forms of times.

use jiff::Timestamp;
use jiff::civil::{DateTime, Time};
use jiff::tz::TimeZone;
use kvorum_model::duration_ms;

const TIME_FORMATS: [&str; 2] = ["%H:%M", "%H:%M:%S%.f"];
const DATE_FORMATS: [&str; 2] = ["%Y-%m-%d ", "%Y-%m-%dT"];

/// Parses a time into Unix milliseconds: one in RFC 3339, a local time with or without a date, Unix milliseconds, or a
/// duration before `now_ms` such as `-1h30m`.
pub fn parse_time(text: &str, now_ms: u64) -> Result<u64, String> {
    parse_time_in(text, now_ms, local_zone)
}

/// Like [`parse_time`], with the zone of local times. It accepts a duration before `now_ms` such as `-1h30m`, Unix
/// milliseconds, a time in RFC 3339 or a local time, and returns Unix milliseconds. A time before 1970 becomes 0.
pub fn parse_time_in(
    text: &str,
    now_ms: u64,
    zone: impl Fn() -> Result<TimeZone, String>,
) -> Result<u64, String> {
    let ago = text.strip_prefix('-').and_then(duration_ms).map(|ago_ms| now_ms.saturating_sub(ago_ms));
    // `+5` would parse as a number, but is not taken for Unix milliseconds.
    if let Some(time_ms) = ago.or_else(|| text.parse().ok().filter(|_| !text.starts_with('+'))) {
        return Ok(time_ms);
    }

    let now = Timestamp::from_millisecond(now_ms.cast_signed()).map_err(|error| error.to_string())?;
    let time = text.parse().or_else(|_| local_time(text, now, &zone()?))?;
    Ok(u64::try_from(time.as_millisecond()).unwrap_or(0))
}

/// Returns the time zone of this machine, or that of the variable `TZ`.
pub fn local_zone() -> Result<TimeZone, String> {
    match TimeZone::try_system() {
        Err(error) if std::env::var_os("TZ").is_some() => {
            Err(format!("TZ names no known time zone: {error}"))
        }
        // A machine without a configured zone, such as a container, uses UTC.
        zone => Ok(zone.unwrap_or(TimeZone::UTC)),
    }
}

/// Parses a local time in `zone`, with or without a date; without one it is on the day of `now`. Fails if a change of the
/// clocks makes it ambiguous.
fn local_time(text: &str, now: Timestamp, zone: &TimeZone) -> Result<Timestamp, String> {
    let today = zone.to_datetime(now).date();
    let in_format = |format: &str| {
        let dated =
            DATE_FORMATS.iter().find_map(|date| DateTime::strptime(format!("{date}{format}"), text).ok());
        dated.or_else(|| Some(today.to_datetime(Time::strptime(format, text).ok()?)))
    };

    let local = TIME_FORMATS
        .into_iter()
        .find_map(in_format)
        .ok_or("expected a time such as 14:00, '2026-12-26 14:00', 2026-12-26T14:00:00Z or -1h30m")?;
    zone.to_ambiguous_timestamp(local).unambiguous().map_err(|_| {
        format!(
            "the clocks were changed, so {local} occurred twice or never: add an offset, as in {local}+01:00"
        )
    })
}

/// Formats Unix milliseconds in RFC 3339.
pub fn time_text(time_ms: u64) -> String {
    let time = i64::try_from(time_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    time.map_or_else(|| time_ms.to_string(), |time| format!("{time:.3}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_of_time_is_parsed() {
        let now_ms = 1_798_293_600_000;
        let parse = |text: &str| parse_time_in(text, now_ms, || Ok(TimeZone::UTC)).ok();
        assert_eq!(
            [parse("12:30"), parse("2026-12-26 12:30"), parse("-1h30m")],
            [Some(now_ms - 5_400_000); 3]
        );
        assert_eq!(time_text(now_ms + 5), "2026-12-26T14:00:00.005Z");
        assert_eq!(parse("2026-12-26T14:00:00Z"), Some(now_ms));
        assert_eq!(parse("2026-12-26T15:00:00.2509+01:00"), Some(now_ms + 250));
        assert_eq!(parse("1798293600123"), Some(now_ms + 123));
        assert_eq!(parse("-10m"), Some(now_ms - 600_000));
        assert_eq!(parse("-99999d"), Some(0));
        for bad in ["", "-", "-10", "10m", "+5", "25:00", "2026-12-26", "99999999999999999999"] {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }
}
