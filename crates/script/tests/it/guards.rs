//! Tests of the sandbox's guards against the hazards of Lua 5.1. Each test would crash or hang without its
//! guard.

use crate::host::{Bench, show};
use kvorum_model::{Args, CommandSpec, ErrorReply, Reply};
use kvorum_script::{Call, Ended, Host, Limits, Script};

/// Runs a script and returns its outcome, after checking that the next script still works.
#[track_caller]
fn outcome(bench: &mut Bench, text: &str) -> Result<Reply, Ended> {
    let outcome = bench.try_run(text, &[], &[]);
    let instructions_max = std::mem::replace(&mut bench.instructions_max, 1_000_000);
    let checks_max = bench.store.checks_max.take();
    let next = "local t = {} for i = 1, 100 do t[i] = i end return {#t, ('x'):rep(3)}";
    assert_eq!(bench.show(next), "[100, \"xxx\"]", "after {text}");
    bench.instructions_max = instructions_max;
    bench.store.checks_max = checks_max;
    outcome
}

#[track_caller]
fn fails_with(text: &str, part: &str) {
    let mut bench = Bench::new();
    let reply = outcome(&mut bench, text);
    let shown = reply.as_ref().map(show);
    assert!(
        shown.as_ref().is_ok_and(|shown| shown.starts_with('-') && shown.contains(part)),
        "{text}: {shown:?}"
    );
}

#[track_caller]
fn is_over_budget(text: &str) {
    let mut bench = Bench::new();
    bench.instructions_max = 2_000_000;
    assert_eq!(outcome(&mut bench, text), Err(Ended::OverBudget), "{text}");
}

/// Regression: each call counted as one instruction, so such a loop ran for a minute between two checks of its limits.
#[test]
fn the_work_of_library_functions_counts() {
    let data = "local t, s = {}, ('x'):rep(1e5) for i = 1, 1000 do t[i] = i end";
    for work in ["table.sort(t)", "table.concat(t)", "table.maxn(t)", "redis.sha1hex(s)", "local u = s .. i"]
    {
        is_over_budget(&format!("{data} for i = 1, 3000 do {work} end"));
    }
}

/// Regression: Lua shifted up to two billion absent elements in one call, beyond any time limit.
#[test]
fn absent_elements_are_not_shifted() {
    // The length of this table is 2^26.
    let keys: Vec<_> = (0..=26).map(|power| format!("[{}] = 1", 1 << power)).collect();
    let sparse = format!("{{{}}}", keys.join(", "));
    for call in ["insert({}, -6e7, 1)", &format!("insert({sparse}, 1, 1)"), &format!("remove({sparse}, 1)")] {
        fails_with(&format!("table.{call}"), "position out of bounds");
    }

    let dense = "local t = {} for i = 1, 65536 do t[i] = i end table.insert(t, -3, 0) table.remove(t, -6e7) \
                 return {table.remove(t, 2), #t}";
    assert_eq!(Bench::new().show(dense), "[1, 65536]");
}

#[test]
fn huge_ranges_are_not_unpacked() {
    for range in [
        "-2147483648, 2147483647",
        "1, 1e9",
        "0, 2147483647",
        "-1e300, 1e300",
        "0/0, 5",
        "1, 0/0",
        "-2147483648, -2147483640",
        "2147483640, 2147483647",
    ] {
        fails_with(&format!("return unpack({{}}, {range})"), "too many results to unpack");
    }
    assert_eq!(Bench::new().show("return {select('#', unpack({}, 1, 7000))}"), "[7000]");
}

#[test]
fn binary_chunks_are_refused() {
    let mut bench = Bench::new();
    let refused = "return {type(loadstring('\\27Lua')), type((load(coroutine.wrap(function() coroutine.yield('\\27LuaQ') end))))}";
    assert_eq!(bench.show(refused), "[\"nil\", \"nil\"]");
    assert!(bench.show("\x1bLuaQ").starts_with("-ERR Error compiling script (new function): "));
    assert_eq!(bench.show("return type(string.dump)"), "\"nil\"");
}

/// Regression: a set or a back-reference counted as one step, however long it was.
#[test]
fn long_sets_and_back_references_count_their_bytes() {
    let data = "local text, set = ('a'):rep(20000), '[' .. ('b'):rep(20000) .. 'a]'";
    for pattern in
        ["'^' .. set .. '*'", "'^' .. set .. '-$'", "set .. 'x'", "'%f' .. set .. 'x'", "'^(a*)%1x'"]
    {
        is_over_budget(&format!("{data} return string.find(text, {pattern})"));
    }
}

/// Regression: a plain search paid for the bytes that it had scanned only if it found nothing.
#[test]
fn a_successful_plain_search_counts_its_bytes() {
    is_over_budget("local text = ('a'):rep(1e5) .. 'b' for i = 1, 3000 do text:find('b', 1, true) end");
}

#[test]
fn patterns_count_their_steps() {
    for text in [
        "return string.find(string.rep('a', 3000), '.-.-.-.-b')",
        "return string.match(string.rep('a', 3000), '.*.*.*.*b')",
        "return string.gsub(string.rep('a', 3000), '.-.-.-.-b', '')",
        "for _ in string.gmatch(string.rep('a', 3000), '.-.-.-.-b') do end",
        "return string.find(string.rep('(', 3000), string.rep('%b()', 1) .. '.-.-.-x')",
    ] {
        is_over_budget(text);
    }
    let nested = "return string.find(string.rep('a', 100000), string.rep('a?', 100000))";
    fails_with(nested, "pattern too complex");
}

#[test]
fn endless_loops_exhaust_the_budget_even_inside_pcall() {
    for text in [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "while true do xpcall(function() while true do end end, function() while true do end end) end",
        "while true do xpcall(function() error('x') end, function() while true do end end) end",
        "while true do coroutine.resume(coroutine.create(function() while true do end end)) end",
        "while true do pcall(coroutine.wrap(function() while true do end end)) end",
        "while true do pcall(string.gsub, 'x', 'x', function() while true do end end) end",
        "while true do pcall(load, function() while true do end end) end",
        "while true do pcall(table.sort, {3, 2, 1}, function() while true do end end) end",
        "local t = setmetatable({}, {__index = function() while true do end end}) while true do pcall(function() return t.x end) end",
        "while true do pcall(string.rep, '', 2^31) end",
        "while true do collectgarbage() end",
        "while true do local count = #{unpack({}, 1, 7990)} end",
        "while true do pcall(redis.call, 'get', 'x') end",
        "local t = {} for i = 1, 1000 do t[i] = i end while true do cjson.encode(t) end",
        "local t = {} for i = 1, 1000 do t[i] = i end while true do cmsgpack.pack(t) end",
    ] {
        is_over_budget(text);
    }
}

#[test]
fn an_interruption_ends_the_script_with_the_error_of_the_host() {
    for text in ["while true do end", "while true do pcall(function() while true do end end) end"] {
        let mut bench = Bench::new();
        bench.store.checks_max = Some(5);
        let error = ErrorReply::new("ERR Error running script: time is up");
        assert_eq!(outcome(&mut bench, text), Err(Ended::Interrupted(error)));
    }
}

#[test]
fn a_cache_miss_ends_the_script_at_once() {
    let mut bench = Bench::new();
    bench.store.reads_before_miss = Some(2);
    let text = "for i = 1, 100 do pcall(redis.call, 'get', 'x') redis.pcall('get', 'x') end return 1";
    assert_eq!(bench.try_run(text, &[], &[]), Err(Ended::WouldRead));
    assert_eq!(bench.store.calls, 3);
    bench.store.reads_before_miss = None;
    assert_eq!(bench.show(text), "1");
}

#[test]
fn memory_is_limited_and_reclaimed_for_the_next_script() {
    for text in [
        "local t = {} for i = 1, 1e9 do t[i] = ('x'):rep(100) .. i end",
        "local s = 'x' while true do s = s .. s end",
        "return ('x'):rep(1e9)",
        "return (('x'):rep(1e6)):gsub('x', ('y'):rep(1e6))",
        "local s = ('x'):rep(1e6) local t = {} for i = 1, 100 do t[i] = s end return cjson.encode(t)",
        "local s = ('x'):rep(1e6) local t = {} for i = 1, 100 do t[i] = s end return cmsgpack.pack(t)",
        "local s = ('x'):rep(1e6) local t = {} for i = 1, 100 do t[i] = s end return t",
        "local t = {} for i = 1, 30 do t = {t, t} end return t",
    ] {
        fails_with(text, "not enough memory");
    }
    let mut bench = Bench::new();
    // The error frees `spare`. Otherwise the room for the reply would depend on when the collector has last run.
    let caught = "local t = {} return {pcall(function() \
        local spare = ('y'):rep(1e5) while true do t[#t + 1] = ('x'):rep(1000) .. #t end end)}";
    for _ in 0..3 {
        assert_eq!(
            outcome(&mut bench, caught).map(|reply| show(&reply)),
            Ok("[nil, \"not enough memory\"]".to_owned())
        );
    }
}

#[test]
fn arguments_over_the_limit_are_an_error() {
    let mut bench = Bench::with(Limits { memory_bytes_max: 1 << 20, ..Limits::default() });
    let reply = bench.try_run("return 1", &[], &[&[b'x'; 2 << 20]]);
    assert!(matches!(reply, Ok(Reply::Error(error)) if error.text().contains("not enough memory")));
    assert_eq!(bench.show("return 1"), "1");
}

#[test]
fn endless_recursion_is_an_error() {
    for (text, part) in [
        ("local function f() return f() + 1 end return f()", "stack overflow"),
        ("local function f() return (pcall(f)) and error('x') end f() error('done')", ""),
        ("local function f() coroutine.wrap(f)() end f()", "C stack overflow"),
        ("local function f() assert(coroutine.resume(coroutine.create(f))) end f()", "C stack overflow"),
        ("local function f() return (('x'):gsub('x', f)) end return f()", "stack overflow"),
        ("local function f() return load(f) end return error(tostring(select(2, f())))", ""),
        (
            "local t = {} setmetatable(t, {__index = function(t, k) return t[k] end}) return t.x",
            "stack overflow",
        ),
    ] {
        fails_with(text, part);
    }
}

#[test]
fn coroutines_that_wait_do_not_get_around_the_stack_limit() {
    // Each coroutine is started on a shallow stack and resumed on a deep one.
    fails_with(
        "local all = {}
        local function deep(n, run) if n == 0 then return run() end local ok, e = pcall(deep, n - 1, run) return ok or error(e, 0) end
        for i = 1, 2000 do
            all[i] = coroutine.create(function()
                coroutine.yield()
                deep(60, function() if all[i + 1] then assert(coroutine.resume(all[i + 1])) end end)
            end)
            coroutine.resume(all[i])
        end
        assert(coroutine.resume(all[1]))",
        "C stack overflow",
    );
}

#[test]
fn deep_nesting_is_refused() {
    let mut bench = Bench::new();
    let nested = "local t = {} for i = 1, 100000 do t = {t} end ";
    for (text, reply) in [
        (format!("{nested} return {{pcall(cjson.encode, t)}}"), "Cannot serialise, excessive nesting (1001)"),
        (
            "cjson.decode_max_depth(1e9) return {pcall(cjson.decode, ('['):rep(100000))}".to_owned(),
            "Found too many nested data structures (1001) at character 1001",
        ),
        (
            "return {pcall(cmsgpack.unpack, ('\\145'):rep(100000))}".to_owned(),
            "stack overflow (too many return values at once; use unpack_one or unpack_limit instead.)",
        ),
    ] {
        assert_eq!(bench.show(&text), format!("[nil, \"{reply}\"]"));
    }
    assert_eq!(bench.show(&format!("{nested} return #cmsgpack.pack(t)")), "17");
    assert!(bench.show(&format!("{nested} return t")).contains("-ERR reached lua stack limit"));
    assert!(bench.show("local t = {} t[1] = t return t").contains("-ERR reached lua stack limit"));
    assert!(
        bench
            .show(&format!("return {}1{}", "(".repeat(100_000), ")".repeat(100_000)))
            .starts_with("-ERR Error compiling")
    );
}

#[test]
fn no_state_leaks_from_one_script_to_the_next() {
    let mut bench = Bench::new();
    for text in [
        "leak = 1",
        "string.leak = 1",
        "_G.leak = 1",
        "redis.call = nil",
        "rawset(_G, 'leak', 1)",
        "setmetatable(_G, nil)",
        "getmetatable(_G).__index = nil",
        "getmetatable('').__index = nil",
        "getmetatable('').__index.len = nil",
        "string.format = nil",
    ] {
        let shown = bench.show(text);
        assert!(shown.contains("Attempt to modify a readonly table"), "{text}: {shown}");
    }
    // `table.insert` bypasses the read-only protection of global tables; the next script must not see what it
    // wrote.
    bench.run("table.insert(math, 'leak') table.insert(_G, 'leak')");
    assert_eq!(bench.show("return {math[1], rawget(_G, 1)}"), "[]");
    bench.run("cjson.encode_max_depth(1) redis.setresp(3)");
    assert_eq!(bench.show("return {cjson.encode({{1}}), redis.call('get', 'none')}"), "[\"[[1]]\", nil]");
    bench.run("local mt = getmetatable(redis.pcall('get', 'x')) collectgarbage('stop')");
    // The keys and arguments of a run are gone in the next one.
    bench.try_run("return 1", &[b"key"], &[b"argument"]).unwrap();
    assert_eq!(bench.show("return {#KEYS, #ARGV}"), "[0, 0]");
}

#[test]
fn globals_that_could_escape_the_sandbox_are_absent() {
    let mut bench = Bench::new();
    let functions_of_os = "local all = {} for name in pairs(os) do all[#all + 1] = name end return all";
    assert_eq!(bench.show(functions_of_os), "[\"clock\"]");
    for name in [
        "getfenv", "setfenv", "print", "io", "debug", "require", "module", "package", "newproxy", "dofile",
        "loadfile",
    ] {
        assert_eq!(bench.show(&format!("return tostring(rawget(_G, '{name}'))")), "\"nil\"");
        let shown = bench.show(&format!("return {name}"));
        assert!(shown.contains(&format!("Script attempted to access nonexistent global variable '{name}'")));
    }
}

#[test]
fn commands_work_on_a_full_stack_and_in_coroutines() {
    let mut bench = Bench::new();
    let many =
        "local t = {} for i = 1, 7990 do t[i] = i end return #redis.call('mget', 1, 2, 3, 4, 5, unpack(t))";
    assert_eq!(bench.show(many), "7995");
    let nested = "return coroutine.wrap(function() redis.call('set', 'k', 1.5) \
        return {redis.call('get', 'k'), select(2, pcall(redis.call, 'incr', 'k')), redis.pcall('get', {}).err} end)()";
    let errors = "\"ERR value is not an integer or out of range\", \"ERR Lua redis lib command arguments must be strings or integers\"";
    assert_eq!(bench.show(nested), format!("[\"1.5\", {errors}]"));
}

/// Regression test: the hook that counts instructions failed with a stack overflow whenever it happened to run while the
/// results of `unpack` filled the stack.
#[test]
fn the_instruction_hook_does_not_fail_on_a_full_stack() {
    let mut bench = Bench::new();
    // The loop shifts the instruction at which the hook runs.
    let text = "local count for shift = 1, 400 do for _ = 1, shift % 7 do end count = #{unpack({1}, 1, 7990)} end return 'done'";
    assert_eq!(bench.show(text), "\"done\"");

    let in_coroutine = format!("return coroutine.wrap(function() {text} end)()");
    assert_eq!(bench.show(&in_coroutine), "\"done\"");
}

#[test]
fn a_reply_that_does_not_fit_into_memory_is_an_error() {
    let mut bench = Bench::with(Limits { memory_bytes_max: 1 << 20, ..Limits::default() });
    let text = "redis.call('setrange', 'k', 300000, 'x') return redis.call('mget', 'k', 'k', 'k', 'k')";
    assert!(show(&outcome(&mut bench, text).unwrap()).starts_with("-ERR not enough memory"));
    // The limit, which is lifted while a reply is converted, applies again afterwards.
    let text = "redis.call('get', 'k') local s = 'x' for i = 1, 21 do s = s .. s end return #s";
    assert!(show(&outcome(&mut bench, text).unwrap()).starts_with("-ERR not enough memory"));
}

#[test]
fn a_panic_of_a_command_fails_only_its_script() {
    struct Panicking;
    impl Host for Panicking {
        fn call(&mut self, _: &'static CommandSpec, _: Args<'_>) -> Result<Reply, Ended> {
            panic!("a bug in a command")
        }
    }
    let mut bench = Bench::new();
    let script = Script::new("return redis.call('get', 'k')".into()).unwrap();
    let call = Call { keys: &[], args: &[], read_only: false, seed: 0, instructions_max: 1_000 };
    assert!(bench.interpreter.run(&script, &call, &mut Panicking).unwrap().is_error());
    assert_eq!(bench.show("return redis.call('incr', 'k')"), "1");
}

/// Regression: a finalizer failed while a reply was pushed, and its error skipped the restoring of the memory limit.
#[test]
fn a_command_at_the_limit_of_nested_calls_leaves_the_memory_limit_in_force() {
    let mut bench = Bench::new();
    bench.run("redis.call('set', 'large', string.rep('x', 30000))");
    for depth in 185..200 {
        bench.run(&format!(
            "local metatable = {{}} local nested = setmetatable({{}}, metatable) \
             metatable.__index = function(_, left) \
               if left == 20 then for _ = 1, 5 do pcall(redis.call, 'unknown') end end \
               if left > 0 then return nested[left - 1] end \
               for _ = 1, 30 do redis.call('append', 'large', 'x') redis.call('get', 'large') end \
             end \
             pcall(function() return nested[{depth}] end)"
        ));
        let shown = bench.show("local s = string.rep('x', 1000000) for _ = 1, 8 do s = s .. s end return #s");
        assert!(shown.contains("memory"), "after {depth} nested calls: {shown}");
    }
}

/// Regression: the text of a status or an error did not count.
#[test]
fn repeated_status_tables_cannot_exceed_the_size_of_a_reply() {
    for field in ["ok", "err", "big_number"] {
        let text = format!(
            "local one, all = {{{field} = string.rep('1', 1000000)}}, {{}} for i = 1, 300 do all[i] = one end return all"
        );
        assert!(matches!(Bench::new().run(&text), Reply::Error(_)), "{field}");
    }
}
