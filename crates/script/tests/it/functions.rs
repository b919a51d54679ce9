//! Libraries of functions. The expected texts are those of Redis 7.0.

use crate::host::{Bench, show};
use kvorum_script::{Call, FunctionLibrary};

const CALL: Call<'_> =
    Call { keys: &[b"k"], args: &[b"a", b"b"], read_only: false, seed: 0, instructions_max: 1_000_000 };

/// Loads a library, and returns the names of its functions or the error.
fn load(bench: &mut Bench, text: &str) -> String {
    let functions = FunctionLibrary::new(text.to_owned().into())
        .and_then(|library| bench.interpreter.functions(&library))
        .map(|functions| functions.into_iter().map(|known| known.name).collect::<Vec<_>>().join(" "));
    functions.unwrap_or_else(|error| error.text().to_owned())
}

fn call(bench: &mut Bench, text: &str, name: &str, call: &Call<'_>) -> String {
    let library = FunctionLibrary::new(text.to_owned().into()).unwrap();
    show(&bench.interpreter.call_function(&library, name, call, &mut bench.store).unwrap())
}

#[test]
fn functions_are_registered_in_both_forms() {
    let mut bench = Bench::new();
    let text = "#!lua name=mylib\n
        local function both(keys, args) return {keys[1], args[2], type(string.format)} end
        redis.register_function('first', both)
        redis.register_function{function_name = 'second', callback = function() return redis.call('set', 'k', 'v') end,
            flags = {'no-writes'}, description = 'what it does'}";
    assert_eq!(load(&mut bench, text), "first second");
    assert_eq!(call(&mut bench, text, "first", &CALL), "[\"k\", \"b\", \"function\"]");
    let refused = call(&mut bench, text, "second", &CALL);
    assert!(
        refused.starts_with(
            "-ERR Write commands are not allowed from read-only scripts. script: second, on @user_function:"
        ),
        "{refused}"
    );
    assert_eq!(call(&mut bench, text, "third", &CALL), "-ERR Function not found");
    let read_only = Call { read_only: true, ..CALL };
    assert_eq!(
        call(&mut bench, text, "first", &read_only),
        "-ERR Can not execute a script with write flag using *_ro command."
    );
    // A script sees neither the function's keys nor `register_function`.
    assert_eq!(bench.show("return {#KEYS, type(rawget(redis, 'register_function'))}"), "[0, \"nil\"]");
}

#[test]
fn libraries_that_fail_to_load_report_the_reason() {
    let mut bench = Bench::new();
    for (text, error) in [
        ("return 1", "ERR Missing library metadata"),
        ("#!lua name=x", "ERR Invalid library metadata"),
        ("#!lua\n", "ERR Library name was not given"),
        ("#!lua name=x y=1\n", "ERR Invalid metadata value given: y=1"),
        ("#!lua name=x name=y\n", "ERR Invalid metadata value, name argument was given multiple times"),
        ("#!js name=x\n", "ERR Engine 'js' not found"),
        ("#!lua name=x\n", "ERR No functions registered"),
        ("#!lua name=x\nx=", "ERR Error compiling function: user_function:2: unexpected symbol near '<eof>'"),
        (
            "#!lua name=x\nredis.register_function('a')",
            "ERR Error registering functions: ERR calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments).",
        ),
        (
            "#!lua name=x\nredis.register_function('a', 5)",
            "ERR Error registering functions: ERR second argument to redis.register_function must be a function",
        ),
        (
            "#!lua name=x\nlocal f = function() end redis.register_function('a', f) redis.register_function('a', f)",
            "ERR Error registering functions: ERR Function already exists in the library",
        ),
        ("#!lua name=x\nwhile true do end", "ERR Error registering functions: ERR FUNCTION LOAD timeout"),
        (
            "#!lua name=x\nredis.call('get', 'x')",
            "ERR Error registering functions: ERR user_function:2: Script attempted to access nonexistent global variable 'call'",
        ),
        (
            "#!lua name=x\nreturn string",
            "ERR Error registering functions: ERR user_function:2: Script attempted to access nonexistent global variable 'string'",
        ),
        (
            "#!lua name=x\ny = 1",
            "ERR Error registering functions: ERR user_function:2: Attempt to modify a readonly table",
        ),
    ] {
        assert_eq!(load(&mut bench, text), error, "{text}");
    }
}

// Regression test: `redis.call` was recreated for each run, so a reference that a library had kept failed in
// the next run.
#[test]
fn a_saved_redis_call_obeys_the_flags_of_the_current_function() {
    let mut bench = Bench::new();
    let text = "#!lua name=keeps\n
        local kept
        local function set() kept = kept or redis.call return kept('set', 'k', 'v') end
        redis.register_function('writes', set)
        redis.register_function{function_name = 'reads', callback = set, flags = {'no-writes'}}";
    let first = call(&mut bench, text, "writes", &CALL);
    assert_eq!(call(&mut bench, text, "writes", &CALL), first);
    let refused = call(&mut bench, text, "reads", &CALL);
    assert!(refused.starts_with("-ERR Write commands are not allowed"), "{refused}");
    assert_eq!(bench.store.calls, 2);
}

/// Regression test: each cached script and function held an mlua handle, of which Lua 5.1 has 8,000. Once
/// they ran out, every script failed with "out of Lua stack". Shortly before that, scripts that passed many
/// arguments to a command failed.
#[test]
fn cached_scripts_and_functions_do_not_use_up_the_interpreter() {
    let mut bench = Bench::new();
    for number in 0..9000 {
        assert_eq!(bench.show(&format!("return {number}")), number.to_string());
    }
    for (libraries, functions) in [(9000, 1), (2, 9000)] {
        for number in 0..libraries {
            let text = format!(
                "#!lua name=l{number}\nfor i = 1, {functions} do redis.register_function('f' .. i, function() return i end) end"
            );
            assert_eq!(call(&mut bench, &text, &format!("f{functions}"), &CALL), functions.to_string());
        }
    }
    let many_arguments =
        "local t = {} for i = 1, 7000 do t[i] = 'k' .. i end return redis.call('exists', unpack(t))";
    assert_eq!(bench.show(many_arguments), "0");
    let endless = "#!lua name=l\nfor i = 1, 1e9 do redis.register_function('f' .. i, function() end) end";
    assert!(load(&mut bench, endless).contains("a library can register at most 10000 functions"));
}
