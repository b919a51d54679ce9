//! The text forms of times.

use jiff::Timestamp;
use kvorum_catalog::settings::duration_ms;

/// Parses a time in RFC 3339, in Unix milliseconds, or as a duration before `now_ms` such as `-10m`. Returns it in
/// Unix milliseconds.
pub fn parse_time(text: &[u8], now_ms: u64) -> Option<u64> {
    let text = std::str::from_utf8(text).ok()?;
    if let Some(ago) = text.strip_prefix('-') {
        return duration_ms(ago).map(|ago_ms| now_ms.saturating_sub(ago_ms));
    }
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        return text.parse().ok();
    }
    text.parse::<Timestamp>().ok().map(|time| u64::try_from(time.as_millisecond()).unwrap_or(0))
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
        let parse = |text: &str| parse_time(text.as_bytes(), now_ms);
        assert_eq!(time_text(now_ms + 5), "2026-12-26T14:00:00.005Z");
        assert_eq!(parse("2026-12-26T14:00:00Z"), Some(now_ms));
        assert_eq!(parse("2026-12-26T15:00:00.2509+01:00"), Some(now_ms + 250));
        assert_eq!(parse("1798293600123"), Some(now_ms + 123));
        assert_eq!(parse("-10m"), Some(now_ms - 600_000));
        assert_eq!(parse("-99999d"), Some(0));
        for bad in ["", "-", "-10", "10m", "+5", "14:00", "2026-12-26T14:00:00", "99999999999999999999"] {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }
}
