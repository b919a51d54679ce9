//! A deterministic `math.random`, seeded for each call. It uses the same generator as Redis does on every
//! platform.

use crate::library::Library;
use crate::meter::Meter;
use crate::raise::{Arguments, error_at};
use std::rc::Rc;

const MULTIPLIER: u64 = 0x5_DEEC_E66D;
const INCREMENT: u64 = 0xB;
const STATE_MASK: u64 = (1 << 48) - 1;
/// The low 16 bits of the state after `math.randomseed`.
const SEEDED_LOW: u64 = 0x330E;

/// Advances the `lrand48` generator, and scales its 31-bit output to a number between 0 and 1.
fn next(meter: &Meter) -> f64 {
    let state = meter.random.get().wrapping_mul(MULTIPLIER).wrapping_add(INCREMENT) & STATE_MASK;
    meter.random.set(state);
    let drawn = u32::try_from(state >> 17).unwrap_or_default();
    f64::from(drawn % i32::MAX.cast_unsigned()) / f64::from(i32::MAX)
}

/// Reads an integer argument, truncated as by a C cast from `long` to `int`.
fn int(arguments: &Arguments<'_>, place: usize) -> mlua::Result<i32> {
    Ok(arguments.integer(place)? as i32)
}

pub(crate) fn open(library: &Library<'_>) -> mlua::Result<()> {
    library.function("random", draw)?;
    library.function("randomseed", |arguments, meter| {
        let seed = u64::from(int(arguments, 1)?.cast_unsigned());
        meter.random.set(seed << 16 | SEEDED_LOW);
        Ok(())
    })
}

/// Implements `math.random`. Without arguments it returns a fraction below 1, with `m` an integer from 1 to `m`, and with
/// `m, n` one from `m` to `n`.
fn draw(arguments: &Arguments<'_>, meter: &Rc<Meter>) -> mlua::Result<f64> {
    let drawn = next(meter);
    let (high_argument, low, high) = match arguments.len() {
        0 => return Ok(drawn),
        1 => (1, 1, int(arguments, 1)?),
        2 => (2, int(arguments, 1)?, int(arguments, 2)?),
        _ => return Err(error_at(arguments.lua, "wrong number of arguments")),
    };
    if low > high {
        return Err(arguments.bad(high_argument, "interval is empty"));
    }
    let width = f64::from(high.wrapping_sub(low).wrapping_add(1));
    Ok((drawn * width).floor() + f64::from(low))
}
