//! `bit`: operations on 32-bit integers.

use crate::library::Library;
use crate::raise::Arguments;
use kvorum_model::Invariant;
use mlua::LuaString;

/// 2⁵² + 2⁵¹. Adding this constant to an integer-valued double moves the integer's lowest 32 bits to the
/// lowest bits of the double's representation.
const SHIFT: f64 = 6_755_399_441_055_744.0;

/// Rounds an argument to an integer and returns its lowest 32 bits.
fn bits(arguments: &Arguments<'_>, place: usize) -> mlua::Result<u32> {
    Ok((arguments.number(place)? + SHIFT).to_bits() as u32)
}

/// An operation on two numbers.
type Join = fn(u32, u32) -> u32;

const JOINS: [(&str, Join); 3] = [("band", |a, b| a & b), ("bor", |a, b| a | b), ("bxor", |a, b| a ^ b)];

const SHIFTS: [(&str, Join); 5] = [
    ("lshift", |bits, by| bits << by),
    ("rshift", |bits, by| bits >> by),
    ("arshift", |bits, by| (bits.cast_signed() >> by).cast_unsigned()),
    ("rol", u32::rotate_left),
    ("ror", u32::rotate_right),
];

/// Adds the functions of Lua's `bit` library, which work on signed 32-bit integers.
pub(crate) fn open(library: &Library<'_>) -> mlua::Result<()> {
    library.function("tobit", |arguments, _| Ok(bits(arguments, 1)?.cast_signed()))?;
    library.function("bnot", |arguments, _| Ok((!bits(arguments, 1)?).cast_signed()))?;
    library.function("bswap", |arguments, _| Ok(bits(arguments, 1)?.swap_bytes().cast_signed()))?;

    // `band`, `bor` and `bxor` combine any number of arguments.
    for (name, join) in JOINS {
        library.function(name, move |arguments, _| {
            let first = bits(arguments, 1)?;
            let combine = |all, place| -> mlua::Result<u32> { Ok(join(all, bits(arguments, place)?)) };
            (2..=arguments.len()).try_fold(first, combine).map(u32::cast_signed)
        })?;
    }

    // Shifts and rotations use only the lowest five bits of their count.
    for (name, shift) in SHIFTS {
        library.function(name, move |arguments, _| {
            Ok(shift(bits(arguments, 1)?, bits(arguments, 2)? & 31).cast_signed())
        })?;
    }

    library.function("tohex", hexadecimal)
}

/// Implements `bit.tohex(number, digits)`: returns the lowest `digits` hexadecimal digits, at most and by default 8. A
/// negative count selects upper case.
fn hexadecimal(arguments: &Arguments<'_>, _: &std::rc::Rc<crate::meter::Meter>) -> mlua::Result<LuaString> {
    let number = bits(arguments, 1)?;
    let digits = if arguments.len() < 2 { 8 } else { bits(arguments, 2)?.cast_signed() };
    let text = if digits < 0 { format!("{number:08X}") } else { format!("{number:08x}") };
    let count = usize::try_from(digits.unsigned_abs()).unwrap_or(8).min(8);
    arguments.lua.create_string(text.get(8 - count..).expect_or_default())
}
