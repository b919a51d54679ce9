//! Parsing and formatting of floating-point numbers, compatible with Redis.
//!
//! - [`number`] parses a score or another double, and [`double_text`] formats one for a reply.
//!   [`score_bytes`] and [`score`] encode and decode the scores of packed sorted sets.
//! - [`LongDouble`](crate::long_double::LongDouble) is used by `HINCRBYFLOAT` and similar commands.

use crate::error::ErrorReply;

/// The textual form of a number, before it is rounded to a floating-point type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NumberText<'t> {
    /// `inf` or `infinity`.
    Infinite,
    /// The digits before and after the point, multiplied by 10 to the power of `exponent`, or by 2 to that
    /// power if the digits are hexadecimal.
    Digits { is_hex: bool, whole: &'t [u8], fraction: &'t [u8], exponent: i64 },
}

impl NumberText<'_> {
    /// Parses `text` into whether it is negative and its magnitude. Accepts what C's `strtod` accepts, except
    /// `nan`, which no command allows.
    pub(crate) fn read(text: &[u8]) -> Option<(bool, NumberText<'_>)> {
        let (is_negative, text) = match text {
            [b'-', rest @ ..] => (true, rest),
            [b'+', rest @ ..] => (false, rest),
            rest => (false, rest),
        };
        if text.eq_ignore_ascii_case(b"inf") || text.eq_ignore_ascii_case(b"infinity") {
            return Some((is_negative, NumberText::Infinite));
        }

        let (is_hex, text) = match text {
            [b'0', b'x' | b'X', rest @ ..] => (true, rest),
            rest => (false, rest),
        };
        let digits = |text: &[u8]| {
            let is_digit = |byte: &&u8| if is_hex { byte.is_ascii_hexdigit() } else { byte.is_ascii_digit() };
            text.iter().take_while(is_digit).count()
        };

        let (whole, rest) = text.split_at_checked(digits(text))?;
        let (fraction, rest) = match rest {
            [b'.', rest @ ..] => rest.split_at_checked(digits(rest))?,
            rest => (&[][..], rest),
        };
        if whole.is_empty() && fraction.is_empty() {
            return None;
        }

        let exponent = match rest {
            [] => 0,
            [b'e' | b'E', rest @ ..] if !is_hex => power(rest)?,
            [b'p' | b'P', rest @ ..] if is_hex => power(rest)?,
            _ => return None,
        };
        Some((is_negative, NumberText::Digits { is_hex, whole, fraction, exponent }))
    }

    /// Whether all digits are 0. Any other number that rounds to 0 is out of range.
    fn is_zero(&self) -> bool {
        match self {
            NumberText::Infinite => false,
            NumberText::Digits { whole, fraction, .. } => {
                whole.iter().chain(*fraction).all(|digit| *digit == b'0')
            }
        }
    }
}

/// The bound to which exponents are clamped. Larger ones are out of range for any digits.
const POWER_MAX: i64 = 1 << 40;

/// Parses the exponent of a number: an optional sign and decimal digits. Its magnitude is clamped to `POWER_MAX`.
fn power(text: &[u8]) -> Option<i64> {
    let (is_negative, digits) = match text {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] => (false, rest),
        rest => (false, rest),
    };
    if digits.is_empty() {
        return None;
    }

    let size = digits.iter().try_fold(0i64, |sum, byte| {
        byte.is_ascii_digit().then(|| (sum * 10 + i64::from(byte - b'0')).min(POWER_MAX))
    })?;
    Some(if is_negative { -size } else { size })
}

/// Converts hexadecimal digits to an integer and the power of 2 to multiply it by. The flag is set if
/// non-zero trailing digits were dropped.
pub(crate) fn hex(whole: &[u8], fraction: &[u8], exponent: i64) -> (u128, i64, bool) {
    let mut value = 0u128;
    let mut power = exponent;
    let mut has_more = false;
    for (index, byte) in whole.iter().chain(fraction).enumerate() {
        let digit = char::from(*byte).to_digit(16).unwrap_or(0);
        // Take digits as long as four more bits fit. Later ones only affect the exponent and the flag.
        if value >> 124 == 0 {
            value = value << 4 | u128::from(digit);
            power -= if index < whole.len() { 0 } else { 4 };
        } else {
            has_more |= digit != 0;
            power += if index < whole.len() { 4 } else { 0 };
        }
    }
    (value, power, has_more)
}

/// Parses a double as Redis parses scores: decimal, hexadecimal or infinite; `None` for anything
/// else, or out of range.
pub(crate) fn parse(text: &[u8]) -> Option<f64> {
    // Most scores are counts or timestamps. The conversion rounds to the nearest number, as parsing does.
    if let Some(integer) = crate::number::parse_i64(text) {
        return Some(integer as f64);
    }

    let (number, spelled) = nearest(text)?;
    // Digits are out of range if they were rounded to infinity, or to 0 although they are not all zeros.
    let fits = match spelled {
        NumberText::Infinite => true,
        NumberText::Digits { .. } => number.is_finite() && (number != 0.0 || spelled.is_zero()),
    };
    fits.then_some(number)
}

/// Like [`parse`], but numbers out of range become infinite or 0, as in Redis' range limits.
pub(crate) fn parse_rounded(text: &[u8]) -> Option<f64> {
    nearest(text).map(|(number, _)| number)
}

/// Parses a decimal, hexadecimal or infinite number, and returns the nearest double with the parsed text. Numbers out
/// of range become infinite or 0.
fn nearest(text: &[u8]) -> Option<(f64, NumberText<'_>)> {
    let (is_negative, spelled) = NumberText::read(text)?;
    let size = match spelled {
        NumberText::Infinite => f64::INFINITY,
        NumberText::Digits { is_hex: false, .. } => {
            std::str::from_utf8(text).ok()?.parse::<f64>().ok()?.abs()
        }
        NumberText::Digits { whole, fraction, exponent, .. } => {
            let (value, power, has_more) = hex(whole, fraction, exponent);
            let power = i32::try_from(power.clamp(-4_000, 4_000)).ok()?;
            // Setting the lowest bit for dropped digits keeps the conversion from rounding as if they were zeros.
            // Scale in two steps, because for the smallest numbers the whole power of 2 would underflow.
            (value | u128::from(has_more)) as f64 * 2f64.powi(power / 2) * 2f64.powi(power - power / 2)
        }
    };
    Some((if is_negative { -size } else { size }, spelled))
}

/// Like [`parse`], with the error for the client.
pub(crate) fn number(text: &[u8]) -> Result<f64, ErrorReply> {
    parse(text).ok_or_else(not_a_float)
}

/// A floating point number was expected.
pub(crate) fn not_a_float() -> ErrorReply {
    ErrorReply::new("ERR value is not a valid float")
}

/// Formats a [`Reply::Double`](crate::Reply::Double) as Redis does: a whole number up to 2⁶² exactly, and any
/// other as the shortest text that parses to the same double.
pub fn double_text(number: f64) -> String {
    if number.is_nan() {
        return "nan".to_owned();
    }
    if number.is_infinite() {
        return if number > 0.0 { "inf" } else { "-inf" }.to_owned();
    }

    const WHOLE_MAX: f64 = (i64::MAX / 2) as f64;
    if number.abs() <= WHOLE_MAX && number.fract() == 0.0 {
        // Zero is formatted as a double, because an integer would lose the sign of -0.
        return if number == 0.0 { number.to_string() } else { (number as i64).to_string() };
    }

    // Scientific notation: one digit, a point, the remaining digits, and the decimal exponent.
    let shortest = format!("{:e}", number.abs());
    let (digits, power) = shortest.split_once('e').unwrap_or((&shortest, "0"));
    let power: i32 = power.parse().unwrap_or(0);
    let digits = digits.replace('.', "");

    let decimals = i32::try_from(digits.len()).unwrap_or(0) - 1 - power;
    // As in Redis, an exponent is used only for many trailing zeros, or for many decimals of a number that is far from
    // 1.
    let is_plain = if decimals <= 0 {
        power.unsigned_abs() as usize <= digits.len() + 6
    } else {
        decimals < 7 || power.unsigned_abs() < 4
    };
    if is_plain {
        return format!("{number}");
    }

    let sign = if number < 0.0 { "-" } else { "" };
    let (first, others) = digits.split_at(1);
    let point = if others.is_empty() { "" } else { "." };
    format!("{sign}{first}{point}{others}e{power:+}")
}

/// A double with up to 17 decimals and without an exponent: the format of
/// [`Reply::Decimal`](crate::Reply::Decimal). Trailing zeros are left out, and a number that rounds to 0 has no sign.
pub fn decimal_text(number: f64) -> String {
    if !number.is_finite() {
        return double_text(number);
    }

    let text = format!("{number:.17}");
    let text = text.trim_end_matches('0').trim_end_matches('.');
    if text == "-0" { "0".to_owned() } else { text.to_owned() }
}

/// Encodes a score for a packed sorted set, which is stored as a single value. The encoding is the score's
/// bits in big-endian order.
pub(crate) fn score_bytes(score: f64) -> [u8; 8] {
    score.to_bits().to_be_bytes()
}

/// Decodes a score of a packed sorted set, which is stored as a single value. Returns 0 if the element is not
/// 8 bytes long.
#[inline]
pub(crate) fn score(element: &[u8]) -> f64 {
    element.try_into().map_or(0.0, |bytes| f64::from_bits(u64::from_be_bytes(bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn doubles_are_read_as_strtod_reads_them() {
        for (text, number) in [
            ("0", 0.0),
            ("+1", 1.0),
            (".5", 0.5),
            ("5.", 5.0),
            ("-1e3", -1000.0),
            ("1E-2", 0.01),
            ("0x10", 16.0),
            ("0x1.8p1", 3.0),
            ("-0X.8P-1", -0.25),
            ("Inf", f64::INFINITY),
            ("-infinity", f64::NEG_INFINITY),
            ("0e99999999999999999999", 0.0),
            ("4e-320", 4e-320),
            ("0x1p-1074", 5e-324),
        ] {
            assert_eq!(parse(text.as_bytes()), Some(number), "{text}");
        }
        for text in [
            "",
            " 1",
            "1 ",
            ".",
            "e1",
            "1e",
            "1e+",
            "0x",
            "0xg",
            "0x1e+1",
            "nan",
            "1e400",
            "-1e400",
            "1e-400",
            "0x1p9999",
            "0x1p-9999",
            "1_0",
            "--1",
            "infinit",
            "1.5.5",
        ] {
            assert_eq!(parse(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn doubles_are_written_as_redis_writes_them() {
        for (number, text) in [
            (0.0, "0"),
            (-0.0, "-0"),
            (3.0, "3"),
            (-1.5, "-1.5"),
            (0.1, "0.1"),
            (1e17, "100000000000000000"),
            (1e18, "1000000000000000000"),
            (346_028_771_779_807_212_i64 as f64, "346028771779807232"),
            (1e19, "1e+19"),
            (1.5e-5, "0.000015"),
            (3.3e-7, "3.3e-7"),
            (1e-6, "0.000001"),
            (1e-7, "1e-7"),
            (0.000123456789, "1.23456789e-4"),
            (0.0000123456789, "1.23456789e-5"),
            (1.7976931348623157e308, "1.7976931348623157e+308"),
            (-2.5e-100, "-2.5e-100"),
            (f64::INFINITY, "inf"),
            (f64::NEG_INFINITY, "-inf"),
        ] {
            assert_eq!(double_text(number), text);
        }
    }

    #[test]
    fn decimals_have_seventeen_places_at_most() {
        for (number, text) in [
            (13.361389338970184, "13.36138933897018433"),
            (-122.5, "-122.5"),
            (100.0, "100"),
            (-1e-30, "0"),
            (1e20, "100000000000000000000"),
            (f64::INFINITY, "inf"),
        ] {
            assert_eq!(decimal_text(number), text);
        }
    }

    #[test]
    fn ends_of_ranges_may_be_out_of_range() {
        assert_eq!(parse_rounded(b"1e400"), Some(f64::INFINITY));
        assert_eq!(parse_rounded(b"-0x1p9999"), Some(f64::NEG_INFINITY));
        assert_eq!(parse_rounded(b"1e-400"), Some(0.0));
        assert_eq!(parse_rounded(b"nan"), None);
    }

    proptest! {
        #[test]
        fn every_double_is_read_back(number: f64) {
            prop_assume!(!number.is_nan());
            prop_assert_eq!(parse(double_text(number).as_bytes()), Some(number));
        }
    }
}
