//! Number formatting, parsing and conversion that match C and Redis.

use std::fmt::Write as _;

/// The number of significant digits with which Lua formats numbers.
pub(crate) const LUA_DIGITS: usize = 14;

/// Formats a number like C's `%.{digits}g`: with `digits` significant digits and no trailing zeros, and in scientific
/// notation if the exponent is below -4 or at least `digits`.
pub(crate) fn general(number: f64, digits: usize) -> String {
    if let Some(text) = non_finite_text(number) {
        return text.to_owned();
    }

    let digits = digits.max(1);
    // The notation depends on the exponent after rounding, so format the number in scientific notation first.
    let scientific = format!("{number:.*e}", digits - 1);
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or_default();
    let precision = i32::try_from(digits).unwrap_or(i32::MAX);

    if exponent < -4 || exponent >= precision {
        let mut text = without_trailing_zeros(mantissa).to_owned();
        let sign = if exponent < 0 { '-' } else { '+' };
        let _ = write!(text, "e{sign}{:02}", exponent.abs());
        return text;
    }

    let decimals = usize::try_from(precision - 1 - exponent).unwrap_or_default();
    without_trailing_zeros(&format!("{number:.decimals$}")).to_owned()
}

/// Returns C's text for NaN and the infinities.
fn non_finite_text(number: f64) -> Option<&'static str> {
    match number {
        _ if number.is_nan() => Some(if number.is_sign_negative() { "-nan" } else { "nan" }),
        f64::INFINITY => Some("inf"),
        f64::NEG_INFINITY => Some("-inf"),
        _ => None,
    }
}

fn without_trailing_zeros(text: &str) -> &str {
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
}

/// Formats a number as Redis 7.2 does for command arguments: the shortest text that round-trips, with no
/// exponent for integers.
pub(crate) fn shortest(number: f64) -> String {
    if let Some(text) = non_finite_text(number) {
        return text.to_owned();
    }

    /// Half of the range of `i64`. Beyond it, Redis formats integers like other floating-point numbers.
    const WHOLE_MAX: f64 = 4_611_686_018_427_387_904.0;
    if number.fract() == 0.0 && number.abs() <= WHOLE_MAX {
        return (number as i64).to_string();
    }

    let mut text = String::with_capacity(32);
    match number.abs() {
        ..1e-7 => _ = write!(text, "{number:e}"),
        ..1e21 => _ = write!(text, "{number}"),
        _ => text = format!("{number:e}").replace('e', "e+"),
    }
    text
}

/// Casts a double to `i64` as C does on common processors: values that do not fit become `i64::MIN`.
pub(crate) fn to_integer(number: f64) -> i64 {
    const BEYOND: f64 = 9_223_372_036_854_775_808.0;
    if number.is_nan() || !(-BEYOND..BEYOND).contains(&number) {
        return i64::MIN;
    }
    number as i64
}

/// Casts a double to `u64` as C does on common processors.
pub(crate) fn to_unsigned(number: f64) -> u64 {
    const HALF: f64 = 9_223_372_036_854_775_808.0;
    if number >= HALF {
        to_integer(number - HALF).cast_unsigned() ^ (1 << 63)
    } else {
        to_integer(number).cast_unsigned()
    }
}

/// Parses the number at the start of `text` like C's `strtod`. Returns the number and its length, or `None`
/// if there is none.
pub(crate) fn leading(text: &[u8]) -> Option<(f64, usize)> {
    let (is_negative, sign_length) = match text.first()? {
        b'-' => (true, 1),
        b'+' => (false, 1),
        _ => (false, 0),
    };

    let rest = text.get(sign_length..)?;
    let (magnitude, length) = magnitude(rest)?;
    Some((if is_negative { -magnitude } else { magnitude }, sign_length + length))
}

/// Parses the unsigned number at the start of `text` like C's `strtod`: an infinity, NaN, or a hexadecimal or decimal
/// number. Returns the number and its length in bytes.
fn magnitude(text: &[u8]) -> Option<(f64, usize)> {
    let starts = |word: &[u8]| text.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word));
    for (word, number) in [("infinity", f64::INFINITY), ("inf", f64::INFINITY), ("nan", f64::NAN)] {
        if starts(word.as_bytes()) {
            return Some((number, word.len()));
        }
    }

    if starts(b"0x")
        && let Some((number, length)) = hexadecimal(text.get(2..)?)
    {
        return Some((number, length + 2));
    }

    let digits = |from: usize| {
        text.get(from..).unwrap_or_default().iter().take_while(|byte| byte.is_ascii_digit()).count()
    };
    let whole = digits(0);
    let mut end = whole;
    if text.get(end) == Some(&b'.') {
        let decimals = digits(end + 1);
        if whole + decimals > 0 {
            end += 1 + decimals;
        }
    }
    if end == 0 {
        return None;
    }

    if matches!(text.get(end), Some(b'e' | b'E')) {
        let sign = usize::from(matches!(text.get(end + 1), Some(b'+' | b'-')));
        let exponent = digits(end + 1 + sign);
        if exponent > 0 {
            end += 1 + sign + exponent;
        }
    }

    let number = std::str::from_utf8(text.get(..end)?).ok()?.parse().ok()?;
    Some((number, end))
}

/// Parses the digits after `0x`, with an optional fraction and binary exponent such as `p-3`. Returns the number and its
/// length in bytes, or `None` if there are no digits.
fn hexadecimal(text: &[u8]) -> Option<(f64, usize)> {
    let mut number = 0.0;
    // The power of two by which `number` is multiplied. Each digit of the fraction lowers it by four.
    let mut scale = 0;
    let mut at = 0;
    let mut has_digits = false;
    let mut is_in_fraction = false;
    while let Some(byte) = text.get(at) {
        if let Some(digit) = char::from(*byte).to_digit(16) {
            number = number * 16.0 + f64::from(digit);
            if is_in_fraction {
                scale -= 4;
            }
            has_digits = true;
        } else if *byte == b'.' && !is_in_fraction {
            is_in_fraction = true;
        } else {
            break;
        }
        at += 1;
    }

    if !has_digits {
        return None;
    }

    if matches!(text.get(at), Some(b'p' | b'P')) {
        let sign = usize::from(matches!(text.get(at + 1), Some(b'+' | b'-')));
        let digits: Vec<u8> =
            text.get(at + 1 + sign..)?.iter().copied().take_while(u8::is_ascii_digit).collect();
        if !digits.is_empty() {
            // The exponent is capped, so that adding it cannot overflow.
            let exponent: i32 = String::from_utf8(digits.clone()).ok()?.parse().unwrap_or(i32::MAX / 2);
            let exponent = exponent.min(i32::MAX / 2);
            scale += if text.get(at + 1) == Some(&b'-') { -exponent } else { exponent };
            at += 1 + sign + digits.len();
        }
    }

    // The power can be infinite, and zero times infinity is NaN.
    let scaled = if number == 0.0 { 0.0 } else { number * f64::from(scale).exp2() };
    Some((scaled, at))
}

#[cfg(test)]
mod tests {
    use super::{general, leading, shortest, to_integer, to_unsigned};

    #[test]
    fn numbers_are_formatted_as_in_c() {
        for (number, text) in [
            (0.0, "0"),
            (-0.0, "-0"),
            (1.0, "1"),
            (0.1, "0.1"),
            (100_000_000_000_000.0, "1e+14"),
            (99_999_999_999_999.0, "99999999999999"),
            (0.000_1, "0.0001"),
            (0.000_01, "1e-05"),
            (1.0 / 3.0, "0.33333333333333"),
            (1e300, "1e+300"),
            (f64::NEG_INFINITY, "-inf"),
        ] {
            assert_eq!(general(number, 14), text);
        }
        assert_eq!(general(0.1, 17), "0.10000000000000001");
    }

    #[test]
    fn command_arguments_use_the_shortest_number_format() {
        for (number, text) in
            [(1e15, "1000000000000000"), (0.1, "0.1"), (-2.5, "-2.5"), (1e100, "1e+100"), (1e-10, "1e-10")]
        {
            assert_eq!(shortest(number), text);
        }

        assert_eq!(shortest(1e-7), "0.0000001");
        assert_eq!(shortest(-9.9e-8), "-9.9e-8");
        assert_eq!(shortest(9.9e20), "990000000000000000000");
        assert_eq!(shortest(-1e21), "-1e+21");
    }

    #[test]
    fn numbers_are_parsed_as_in_c() {
        for (text, number, length) in [
            ("12ab", 12.0, 2),
            ("-1.5e3,", -1500.0, 6),
            ("1e", 1.0, 1),
            (".5", 0.5, 2),
            ("0x1F.8p1", 63.0, 8),
            ("-inf]", f64::NEG_INFINITY, 4),
            ("0x", 0.0, 1),
            ("0x0p2000", 0.0, 8),
        ] {
            assert_eq!(leading(text.as_bytes()), Some((number, length)), "{text}");
        }
        assert_eq!(leading(b"-"), None);
        assert_eq!(leading(b"."), None);
        assert_eq!(to_integer(1e300), i64::MIN);
        assert_eq!(to_integer(-3.9), -3);
        assert_eq!(
            [to_unsigned(-1.0), to_unsigned(2f64.powi(63)), to_unsigned(1e100)],
            [u64::MAX, 1 << 63, 0]
        );
    }
}
