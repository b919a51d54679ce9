//! Tests of the corrections that the build applies to Lua. Those that the sandbox would hide use a plain state.

use crate::host::Bench;
use mlua::Lua;

/// Regression: similar strings had the same hash, so reading a list of jobs took quadratic time.
#[test]
fn every_byte_of_a_string_affects_its_hash() {
    // If all keys collide, their order depends only on the order of insertion, and not on their content.
    let ignored_positions = "
        local function order(position, first_byte)
            local keys, values = {}, {}
            for i = 1, 32 do
                keys[('x'):rep(position - 1) .. string.char(first_byte + i) .. ('x'):rep(297 - position)] = i
            end
            for _, i in pairs(keys) do values[#values + 1] = i end
            return table.concat(values, ' ')
        end

        local ignored = 0
        for position = 1, 297 do
            local first = order(position, 0)
            if first == order(position, 77) and first == order(position, 150) then ignored = ignored + 1 end
        end
        return ignored";

    assert_eq!(Bench::new_run(ignored_positions), "0");
}

#[test]
fn long_keys_have_the_same_order_as_in_redis() {
    let order = "
        local keys, values = {}, {}
        for i = 1, 9 do keys['job ' .. i .. ('x'):rep(292)] = i end
        for _, i in pairs(keys) do values[#values + 1] = i end
        return table.concat(values)";

    assert_eq!(Bench::new_run(order), "\"657931824\"");
}

#[test]
fn the_name_of_a_chunk_survives_a_collection_in_its_reader() {
    // The parser copies the name up to the zero byte, between the first two calls of the reader.
    let growth = r"
        local name, sizes = ('n'):rep(100 * 1024) .. '\0', {}
        load(function()
            for _ = 1, 20 do collectgarbage() end
            sizes[#sizes + 1] = collectgarbage('count')
        end, name)
        return sizes[2] - sizes[1]";

    let growth_kib: f64 = Lua::new().load(growth).eval().unwrap();
    assert!(growth_kib > 90.0, "the name was freed: memory grew by {growth_kib} KiB");
}

#[test]
fn the_delimiter_of_a_long_string_is_limited() {
    let text = format!("return [{}[", "=".repeat(1 << 24));
    let error = Lua::new().load(text).exec().unwrap_err();

    assert!(error.to_string().contains("long string delimiter too long"), "{error}");
    assert_eq!(Bench::new_run("return [==[a]=]b]==]"), "\"a]=]b\"");
}

#[test]
fn the_optimiser_keeps_the_overflow_check_of_unpack() {
    for range in ["0, 2147483647", "-2147483648, 2147483647"] {
        let error = Lua::new().load(format!("unpack({{}}, {range})")).exec().unwrap_err();
        assert!(error.to_string().contains("too many results to unpack"), "{error}");
    }
}
