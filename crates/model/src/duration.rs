//! The text form of durations in commands, settings and flags.

const UNITS_MS: [(&str, u64); 7] = [
    ("ms", 1),
    ("s", 1_000),
    ("sec", 1_000),
    ("m", 60_000),
    ("min", 60_000),
    ("h", 3_600_000),
    ("d", 86_400_000),
];

/// Parses a duration such as `90s`, `1.5h` or `1h30m` into milliseconds, rounded up. A unit is required, except for 0.
pub fn duration_ms(text: &str) -> Option<u64> {
    let is_numeric = |letter: char| letter.is_ascii_digit() || letter == '.';
    let mut rest = text.trim();
    let mut total = 0_u64;
    if rest == "0" {
        return Some(0);
    }

    // Each iteration consumes one number and its unit.
    loop {
        let (number, after) = rest.split_at(rest.find(|letter| !is_numeric(letter))?);
        let (unit, after) = after.split_at(after.find(is_numeric).unwrap_or(after.len()));
        // Elsewhere, this often means months.
        if unit.trim() == "M" {
            return None;
        }
        let (_, unit_ms) = UNITS_MS.into_iter().find(|(name, _)| unit.trim().eq_ignore_ascii_case(name))?;

        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        // Read the digits without the point, and divide afterwards, so that no floating-point error arises.
        let scaled = format!("{whole}{fraction}").parse::<u128>().ok()?.checked_mul(unit_ms.into())?;
        let divisor = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
        let part_ms = scaled.div_ceil(divisor);

        rest = after;
        total = total.checked_add(part_ms.try_into().ok()?)?;
        if rest.is_empty() {
            return Some(total);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::duration_ms;

    #[test]
    fn a_duration_may_have_fractions_and_several_units() {
        for text in ["90m", "1h30m", "1.5H", "1h 29min 60s", "5400000ms"] {
            assert_eq!(duration_ms(text), Some(5_400_000), "{text}");
        }
        for text in ["", "5", "h", "1h30", "-1h", "1.2.3s", "1w", "1M", "999999999999999d"] {
            assert_eq!(duration_ms(text), None, "{text}");
        }
    }
}
