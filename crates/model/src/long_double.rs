//! Extended-precision arithmetic for `INCRBYFLOAT` and `HINCRBYFLOAT`. Like Redis, it uses a 64-bit mantissa,
//! as C's `long double` has on x86, so that sums of short decimal numbers give the expected result.

use crate::float::{NumberText, hex};

/// Longest text that is read as a number, in bytes.
const TEXT_BYTES_MAX: usize = 5 * 1024 - 1;

/// The binary exponent of the smallest non-zero number.
const EXPONENT_MIN: i32 = -16_445;
/// The largest binary exponent for a 64-bit mantissa.
const EXPONENT_MAX: i32 = 16_320;

/// The decimal exponents that a number can have, with a margin. Numbers outside are rejected without
/// conversion.
const DECIMAL_EXPONENTS: std::ops::RangeInclusive<i64> = -4_970..=4_940;

/// The number of decimal places in formatted output.
const DECIMALS: usize = 17;
const DECIMAL_SCALE: u128 = 10u128.pow(17);

/// A 64-bit mantissa times a power of 2, or infinity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LongDouble {
    /// Infinity, also the result of an overflow.
    Infinite { is_negative: bool },
    /// `mantissa` × 2^`exponent`. The highest bit of the mantissa is set, unless the exponent is the smallest one.
    Finite { is_negative: bool, mantissa: u64, exponent: i32 },
}

impl LongDouble {
    /// Positive zero.
    pub(crate) const ZERO: LongDouble =
        LongDouble::Finite { is_negative: false, mantissa: 0, exponent: EXPONENT_MIN };

    /// Parses `text` to the nearest representable number. Returns `None` if it is not a number or is out of
    /// range.
    pub(crate) fn parse(text: &[u8]) -> Option<LongDouble> {
        if text.len() > TEXT_BYTES_MAX {
            return None;
        }

        let (is_negative, spelled) = NumberText::read(text)?;
        let NumberText::Digits { is_hex, whole, fraction, exponent } = spelled else {
            return Some(LongDouble::Infinite { is_negative });
        };
        if whole.iter().chain(fraction).all(|digit| *digit == b'0') {
            return Some(LongDouble::ZERO);
        }

        let (value, power, has_more) =
            if is_hex { hex(whole, fraction, exponent) } else { decimal(whole, fraction, exponent)? };
        let power = i32::try_from(power.clamp(-100_000, 100_000)).ok()?;
        // The digits are finite and not all zeros, so infinity means overflow, and 0 underflow.
        match rounded(is_negative, value, power, has_more) {
            LongDouble::Infinite { .. } | LongDouble::Finite { mantissa: 0, .. } => None,
            number => Some(number),
        }
    }

    /// Whether the number is finite.
    pub(crate) fn is_finite(self) -> bool {
        matches!(self, LongDouble::Finite { .. })
    }

    /// Returns the sum, rounded to 64 bits. If an operand is infinite, that operand is returned.
    pub(crate) fn plus(self, other: LongDouble) -> LongDouble {
        let (
            LongDouble::Finite { exponent: own_exponent, mantissa: own_mantissa, .. },
            LongDouble::Finite { exponent: other_exponent, mantissa: other_mantissa, .. },
        ) = (self, other)
        else {
            return if self.is_finite() { other } else { self };
        };

        let (large, small) = if (own_exponent, own_mantissa) >= (other_exponent, other_mantissa) {
            (self, other)
        } else {
            (other, self)
        };
        let (is_negative, large_mantissa, large_exponent) = large.parts();
        let (is_small_negative, small_mantissa, small_exponent) = small.parts();

        // The top two bits stay free for the carry, and the low 62 bits determine the rounding.
        const SPARE_BITS: i32 = 62;
        let high = u128::from(large_mantissa) << SPARE_BITS;
        let wide = u128::from(small_mantissa) << SPARE_BITS;
        let gap = (large_exponent - small_exponent).unsigned_abs();
        let low = wide.checked_shr(gap).unwrap_or(0);
        // Whether aligning the smaller number has dropped any bits. A subtraction then borrows 1, so that the exact
        // result is always slightly greater than `sum`.
        let has_more = low.checked_shl(gap).unwrap_or(0) != wide;

        let sum =
            if is_negative == is_small_negative { high + low } else { high - low - u128::from(has_more) };
        rounded(is_negative, sum, large_exponent - SPARE_BITS, has_more)
    }

    fn parts(self) -> (bool, u64, i32) {
        match self {
            LongDouble::Finite { is_negative, mantissa, exponent } => (is_negative, mantissa, exponent),
            LongDouble::Infinite { is_negative } => (is_negative, 0, 0),
        }
    }

    /// Formats the number in decimal, with at most 17 decimal places and no trailing zeros.
    pub(crate) fn text(self) -> String {
        let (is_negative, mantissa, exponent) = self.parts();
        if !self.is_finite() {
            return if is_negative { "-inf" } else { "inf" }.to_owned();
        }

        let text = if exponent >= 0 {
            let mut whole = BigInteger::new(mantissa);
            whole.shift_left(exponent.unsigned_abs());
            whole.text()
        } else {
            // Scale the number by 10^17 and round it to an integer, whose last 17 digits are then the decimals.
            let wide = u128::from(mantissa) * DECIMAL_SCALE;
            let scaled = round_off(wide, exponent.unsigned_abs(), false);
            let text =
                format!("{}.{:0width$}", scaled / DECIMAL_SCALE, scaled % DECIMAL_SCALE, width = DECIMALS);
            text.trim_end_matches('0').trim_end_matches('.').to_owned()
        };
        if is_negative && text != "0" { format!("-{text}") } else { text }
    }
}

/// Shifts `value` right by `bits`, rounding to nearest with ties to even. `has_more` is the sticky bit: the
/// exact value is slightly greater than `value`.
fn round_off(value: u128, bits: u32, has_more: bool) -> u128 {
    if bits == 0 {
        return value;
    }

    let retained = value.checked_shr(bits).unwrap_or(0);
    let Some(half) = 1u128.checked_shl(bits - 1) else { return 0 };
    let rest = value - retained.checked_shl(bits).unwrap_or(0);
    let is_up = rest > half || rest == half && (has_more || retained & 1 == 1);
    retained + u128::from(is_up)
}

/// Returns `value` × 2^`exponent`, rounded to a mantissa of 64 bits, or infinity if that is too large. `has_more` says
/// that the exact value is slightly greater than `value`.
fn rounded(is_negative: bool, value: u128, exponent: i32, has_more: bool) -> LongDouble {
    let excess_bits = (u128::BITS - value.leading_zeros()).saturating_sub(u64::BITS);
    // Drop more bits if the exponent would otherwise stay below the smallest one.
    let too_small = u32::try_from(EXPONENT_MIN.saturating_sub(exponent)).unwrap_or(0);
    let dropped = excess_bits.max(too_small);
    let mut retained = round_off(value, dropped, has_more);
    let mut exponent = exponent.saturating_add_unsigned(dropped);
    // Rounding up may carry into a 65th bit.
    if retained >> u64::BITS != 0 {
        retained >>= 1;
        exponent += 1;
    }

    let Ok(mantissa) = u64::try_from(retained) else { return LongDouble::Infinite { is_negative } };
    if mantissa == 0 {
        return LongDouble::ZERO;
    }

    // Shift the highest set bit to the top, as far as the smallest exponent allows.
    let room = u32::try_from(exponent.saturating_sub(EXPONENT_MIN)).unwrap_or(0);
    let shift = mantissa.leading_zeros().min(room);
    let mantissa = mantissa << shift;
    let exponent = exponent.saturating_sub_unsigned(shift);
    if exponent > EXPONENT_MAX {
        return LongDouble::Infinite { is_negative };
    }
    LongDouble::Finite { is_negative, mantissa, exponent }
}

/// Converts decimal digits to an integer and the power of 2 to multiply it by, accurate to far more than 64
/// bits. The flag is set if the exact value is slightly greater. Returns `None` if the number is far out of
/// range.
fn decimal(whole: &[u8], fraction: &[u8], exponent: i64) -> Option<(u128, i64, bool)> {
    let digits: Vec<u8> = whole.iter().chain(fraction).copied().skip_while(|digit| *digit == b'0').collect();
    let mut power = exponent.checked_sub(i64::try_from(fraction.len()).ok()?)?;
    if !DECIMAL_EXPONENTS.contains(&power.checked_add(i64::try_from(digits.len()).ok()?)?) {
        return None;
    }

    // Work in steps of nine digits, because 10^9 is the largest power of ten in a `u32`.
    let mut value = BigInteger::new(0);
    for chunk in digits.chunks(NINE_DIGITS) {
        let number = chunk.iter().fold(0, |sum, digit| sum * 10 + u32::from(digit - b'0'));
        value.multiply_add(10u32.pow(u32::try_from(chunk.len()).ok()?), number);
    }
    while power > 0 {
        let step = power.min(9);
        value.multiply_add(10u32.pow(u32::try_from(step).ok()?), 0);
        power -= step;
    }

    // Dividing by 10^n removes fewer than 10n/3 + 1 bits. Shift left first, so that the quotient keeps more
    // than 64 bits.
    let needed = power.unsigned_abs() * 10 / 3 + 100;
    let bits = if power < 0 { u32::try_from(needed).ok()?.saturating_sub(value.bits()) } else { 0 };
    value.shift_left(bits);
    let mut has_more = false;
    while power < 0 {
        let step = (-power).min(9);
        has_more |= value.divide(10u32.pow(u32::try_from(step).ok()?)) != 0;
        power += step;
    }

    let (top, dropped_bits, has_dropped_ones) = value.top();
    Some((top, i64::from(dropped_bits) - i64::from(bits), has_more || has_dropped_ones))
}

const NINE_DIGITS: usize = 9;

/// An arbitrary-precision unsigned integer: 32-bit limbs, least significant first. The most significant limb
/// is never 0.
struct BigInteger(Vec<u32>);

impl BigInteger {
    fn new(number: u64) -> BigInteger {
        let mut new = BigInteger(vec![(number & u64::from(u32::MAX)) as u32, (number >> 32) as u32]);
        new.trim();
        new
    }

    fn trim(&mut self) {
        while self.0.last() == Some(&0) {
            self.0.pop();
        }
    }

    fn bits(&self) -> u32 {
        let spare = self.0.last().map_or(0, |place| place.leading_zeros());
        u32::try_from(self.0.len()).unwrap_or(u32::MAX).saturating_mul(u32::BITS) - spare
    }

    /// Replaces this integer with `self * factor + number`.
    fn multiply_add(&mut self, factor: u32, number: u32) {
        let mut carry = u64::from(number);
        for place in &mut self.0 {
            let product = u64::from(*place) * u64::from(factor) + carry;
            *place = (product & u64::from(u32::MAX)) as u32;
            carry = product >> u32::BITS;
        }
        if carry != 0 {
            self.0.push(carry as u32);
        }
    }

    /// Divides by `divisor` in place and returns the remainder.
    fn divide(&mut self, divisor: u32) -> u32 {
        let divisor = u64::from(divisor);
        let mut rest = 0u64;
        for place in self.0.iter_mut().rev() {
            let all = rest << u32::BITS | u64::from(*place);
            *place = (all / divisor) as u32;
            rest = all % divisor;
        }
        self.trim();
        rest as u32
    }

    fn shift_left(&mut self, bits: u32) {
        self.multiply_add(1 << (bits % u32::BITS), 0);
        let places = (bits / u32::BITS) as usize;
        self.0.splice(0..0, std::iter::repeat_n(0, places));
        self.trim();
    }

    /// Returns the four most significant limbs, the number of bits below them, and whether any of those bits
    /// is set.
    fn top(&self) -> (u128, u32, bool) {
        let below = self.0.len().saturating_sub(4);
        let (low, high) = self.0.split_at(below);
        let top = high.iter().rev().fold(0u128, |sum, place| sum << u32::BITS | u128::from(*place));
        (top, u32::try_from(below).unwrap_or(0) * u32::BITS, low.iter().any(|place| *place != 0))
    }

    /// Formats the integer in decimal. Repeated division yields groups of nine digits, the least significant first.
    fn text(mut self) -> String {
        let mut parts = Vec::new();
        while !self.0.is_empty() {
            parts.push(self.divide(10u32.pow(9)));
        }

        let mut text = parts.pop().unwrap_or(0).to_string();
        for part in parts.iter().rev() {
            text.push_str(&format!("{part:09}"));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn sum(left: &str, right: &str) -> String {
        let read = |text: &str| LongDouble::parse(text.as_bytes()).unwrap();
        read(left).plus(read(right)).text()
    }

    #[test]
    fn sums_are_those_of_an_x86_processor() {
        for (left, right, text) in [
            ("0.1", "0.2", "0.3"),
            ("0.3", "-0.3", "0"),
            ("3000", "0.1", "3000.10000000000000009"),
            ("25", "0.5", "25.5"),
            ("0x10", "0x1.8p1", "19"),
            ("9223372036854775807", "1", "9223372036854775808"),
            ("9223372036854775807.5", "0", "9223372036854775807.5"),
            ("9223372036854775807.5", "0.1234567890123456789", "9223372036854775807.5"),
            ("0", "-1e-18", "0"),
            ("-1e-17", "0", "-0.00000000000000001"),
            ("1e4932", "-1e4932", "0"),
            ("1e-4940", "1", "1"),
            ("-1.5", "0", "-1.5"),
        ] {
            assert_eq!(sum(left, right), text, "{left} + {right}");
        }
        assert!(sum("1e400", "0").starts_with("100000000000000000002818806839475865"));
        assert!(sum("1e4932", "25").starts_with("1000000000000000000006018949387963891323837774"));
        let most = LongDouble::parse(b"1.18e4932").unwrap();
        assert!(!most.plus(most).is_finite());
    }

    #[test]
    fn out_of_range_numbers_are_rejected() {
        for text in
            ["1e5000", "1e4933", "1e-5000", "1e-4960", "1e99999999999999999999", "nan", "", "x", "0x1p99999"]
        {
            assert_eq!(LongDouble::parse(text.as_bytes()), None, "{text}");
        }
        assert_eq!(LongDouble::parse(&[b'1'; 5_120]), None);
        assert_eq!(LongDouble::parse(b"-inf"), Some(LongDouble::Infinite { is_negative: true }));
        assert_eq!(LongDouble::parse(b"-0e99999"), Some(LongDouble::ZERO));
    }

    proptest! {
        #[test]
        fn sums_of_whole_numbers_are_exact(left in -(1i64 << 62)..(1i64 << 62), right in -(1i64 << 62)..(1i64 << 62)) {
            prop_assert_eq!(sum(&left.to_string(), &right.to_string()), (left + right).to_string());
        }

        #[test]
        fn decimals_round_trip(whole in -999_999i64..999_999, cents in 0..100u32) {
            let text = format!("{whole}.{cents:02}");
            let short = text.trim_end_matches('0').trim_end_matches('.');
            prop_assert_eq!(sum(&text, "0").parse::<f64>().unwrap(), short.parse::<f64>().unwrap());
        }
    }
}
