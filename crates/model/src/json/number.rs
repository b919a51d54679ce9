//! The numbers of a document, and their arithmetic.

use crate::error::ErrorReply;
use half::{bf16, f16};
use std::cmp::Ordering;

/// A number. As in Redis, `1` and `1.0` keep their different texts.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Number {
    Integer(i64),
    /// An integer above `i64::MAX`. It keeps its digits, but is a float in calculations.
    Large(u64),
    /// A finite number with a fraction or an exponent.
    Float(f64),
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Arithmetic {
    Add,
    Multiply,
    Power,
}

/// The formats that the option `FPHA` of `JSON.SET` names.
#[derive(Debug, Clone, Copy)]
pub(crate) enum FloatFormat {
    Brain16,
    Half,
    Single,
    Double,
}

impl From<u64> for Number {
    fn from(number: u64) -> Number {
        i64::try_from(number).map_or(Number::Large(number), Number::Integer)
    }
}

impl Number {
    pub(crate) fn to_float(self) -> f64 {
        match self {
            Number::Integer(number) => number as f64,
            Number::Large(number) => number as f64,
            Number::Float(number) => number,
        }
    }

    /// Compares the values of two numbers.
    pub(crate) fn compare(self, other: Number) -> Ordering {
        match (self, other) {
            (Number::Integer(one), Number::Integer(other)) => one.cmp(&other),
            (Number::Large(one), Number::Large(other)) => one.cmp(&other),
            _ => self.to_float().partial_cmp(&other.to_float()).unwrap_or(Ordering::Equal),
        }
    }
}

impl Arithmetic {
    /// Returns an integer if both operands are integers, and otherwise a float.
    pub(crate) fn apply(self, number: Number, operand: Number) -> Result<Number, ErrorReply> {
        if let (Number::Integer(number), Number::Integer(operand)) = (number, operand) {
            let result = match self {
                Arithmetic::Add => number.checked_add(operand),
                Arithmetic::Multiply => number.checked_mul(operand),
                Arithmetic::Power => u32::try_from(operand).ok().and_then(|power| number.checked_pow(power)),
            };
            return result.map(Number::Integer).ok_or_else(|| ErrorReply::new("ERR numeric overflow"));
        }

        let result = match self {
            Arithmetic::Add => number.to_float() + operand.to_float(),
            Arithmetic::Multiply => number.to_float() * operand.to_float(),
            Arithmetic::Power => number.to_float().powf(operand.to_float()),
        };
        if !result.is_finite() {
            return Err(ErrorReply::new("ERR result is not a number"));
        }
        Ok(Number::Float(result))
    }
}

impl FloatFormat {
    pub(crate) fn from_name(name: &[u8]) -> Option<FloatFormat> {
        match &name.to_ascii_uppercase()[..] {
            b"BF16" => Some(FloatFormat::Brain16),
            b"FP16" => Some(FloatFormat::Half),
            b"FP32" => Some(FloatFormat::Single),
            b"FP64" => Some(FloatFormat::Double),
            _ => None,
        }
    }

    /// Returns the nearest number that the format can represent.
    pub(super) fn round(self, number: Number) -> Result<Number, ErrorReply> {
        let exact = number.to_float();
        let rounded = match self {
            FloatFormat::Brain16 => bf16::from_f64(exact).to_f64(),
            FloatFormat::Half => f16::from_f64(exact).to_f64(),
            FloatFormat::Single => f64::from(exact as f32),
            FloatFormat::Double => exact,
        };
        if !rounded.is_finite() {
            return Err(ErrorReply::new(format!("ERR value out of range for the FPHA type: {exact:?}")));
        }
        Ok(Number::Float(rounded))
    }
}
