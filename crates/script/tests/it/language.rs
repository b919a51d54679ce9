//! Tests of the language and API that scripts see. The expected texts are those of Redis 7.0.

use crate::host::{Bench, show};
use kvorum_model::{ErrorReply, Reply};
use kvorum_script::{Call, Digest, LogLevel, Script, sha1_hex};

/// Runs scripts and compares their replies; `{sha}` in an expected text stands for the script's digest.
#[track_caller]
fn check(cases: &[(&str, &str)]) {
    let mut bench = Bench::new();
    for (text, expected) in cases {
        let expected = expected.replace("{sha}", &sha1_hex(text.as_bytes()));
        assert_eq!(bench.show(text), expected, "{text}");
    }
}

#[test]
fn replies_are_converted_as_by_redis() {
    check(&[
        ("return 3.99", "3"),
        ("return {1, 'two', true, false, {ok = 'fine'}, nil, 7}", "[1, \"two\", 1, nil, +fine]"),
        ("return {err = 'x\\r\\ny'}", "-x  y"),
        ("return redis.error_reply('x')", "-ERR x"),
        ("return redis.error_reply('My x')", "-My x"),
        ("return redis.status_reply('x')", "+x"),
        ("return {double = 1.5}", "\"1.5\""),
        ("return {map = {a = 1}}", "[\"a\", 1]"),
        ("redis.setresp(3) return {redis.call('get', 'none') == nil, false}", "[1, 0]"),
    ]);
}

#[test]
fn errors_name_the_script_and_the_line() {
    check(&[
        ("error('x')", "-ERR user_script:1: x script: {sha}, on @user_script:1."),
        ("error({err = 'My x'})", "-My x script: {sha}, on @user_script:1."),
        ("error()", "-ERR nil script: {sha}, on @user_script:1."),
        (
            "\nlocal function f() error('lvl', 2) end\nf()",
            "-ERR user_script:3: lvl script: {sha}, on @user_script:2.",
        ),
        (
            "return redis.call('foo')",
            "-ERR Unknown Redis command called from script script: {sha}, on @user_script:1.",
        ),
        ("return redis.pcall('foo')", "-ERR Unknown Redis command called from script"),
        (
            "string.rep()",
            "-ERR user_script:1: bad argument #1 to 'rep' (string expected, got no value) script: {sha}, on @user_script:1.",
        ),
        (
            "return y",
            "-ERR user_script:1: Script attempted to access nonexistent global variable 'y' script: {sha}, on @user_script:1.",
        ),
        ("y = 1", "-ERR user_script:1: Attempt to modify a readonly table script: {sha}, on @user_script:1."),
        ("x=", "-ERR Error compiling script (new function): user_script:1: unexpected symbol near '<eof>'"),
        (
            "return {select(2, pcall(redis.call, 'foo'))}",
            "[\"ERR Unknown Redis command called from script\"]",
        ),
        ("return {select(2, pcall(error, {err = 'My x'}))}", "[\"My x\"]"),
    ]);
}

#[test]
fn commands_are_executed_by_the_host() {
    let mut bench = Bench::new();
    let text = "redis.call('set', KEYS[1], ARGV[1]) return {redis.call('get', KEYS[1]), redis.call('incrby', 'n', 5)}";
    let reply = bench.try_run(text, &[b"key\0"], &[b"\xff"]).unwrap();
    assert_eq!(show(&reply), "[\"\\xff\", 5]");
    assert_eq!(
        bench.show("redis.call('set', 'k', 'v') return redis.pcall('incr', 'k')"),
        "-ERR value is not an integer or out of range"
    );
    assert_eq!(
        bench.show("return redis.pcall('multi')"),
        "-ERR This Redis command is not allowed from script"
    );
    assert_eq!(
        bench.show("return redis.pcall('get')"),
        "-ERR Wrong number of args calling Redis command from script"
    );
    assert_eq!(
        bench.show("return {redis.acl_check_cmd('get', 'x'), redis.acl_check_cmd('del', 'x')}"),
        "[1, nil]"
    );
    bench.run("redis.log(redis.LOG_WARNING, 'a', 5, {}, 'b')");
    assert_eq!(bench.store.lines, [(LogLevel::Warning, "a 5 b".to_owned())]);
}

#[test]
fn the_first_line_sets_flags() {
    let flags = |text: &'static str| Script::new(text.into()).map(|script| script.flags());
    assert!(flags("return 1").unwrap().undeclared);
    let declared = flags("#!lua flags=no-writes,allow-stale\nreturn 1").unwrap();
    assert!(declared.no_writes && declared.allow_stale && !declared.undeclared && !declared.allow_oom);
    for (text, error) in [
        ("#!lua", "ERR Invalid script shebang"),
        ("#!python\n", "ERR Unexpected engine in script shebang: #!python"),
        ("#!lua x=1\n", "ERR Unknown lua shebang option: x=1"),
        ("#!lua flags=no-writes,x\n", "ERR Unexpected flag in script shebang: x"),
    ] {
        assert_eq!(flags(text), Err(ErrorReply::new(error)));
    }
    let refused = "-ERR Write commands are not allowed from read-only scripts.";
    assert_eq!(Bench::new().show("#!lua flags=no-writes\nreturn redis.pcall('set', 'k', 'v')"), refused);
    assert!(Bench::new().show("#!lua\nreturn 1\nerror('x')").starts_with("-ERR Error compiling script"));
    assert!(Bench::new().show("#!lua\n\nerror('x')").contains("on @user_script:3."));
}

#[test]
fn read_only_runs_refuse_writes() {
    let mut bench = Bench::new();
    let mut run = |text: &'static str| {
        let script = Script::new(text.into()).unwrap();
        let call = Call { keys: &[], args: &[], read_only: true, seed: 0, instructions_max: 1_000 };
        show(&bench.interpreter.run(&script, &call, &mut bench.store).unwrap())
    };
    assert_eq!(
        run("return redis.pcall('del', 'k')"),
        "-ERR Write commands are not allowed from read-only scripts."
    );
    assert_eq!(run("return redis.pcall('get', 'k')"), "nil");
    assert_eq!(run("#!lua\nreturn 1"), "-ERR Can not execute a script with write flag using *_ro command.");
}

#[test]
fn the_same_seed_gives_the_same_numbers() {
    let mut bench = Bench::new();
    let text = "return {math.random(1000000), math.random(1000000)}";
    let first = bench.run(text);
    assert_eq!(bench.run(text), first);
    let script = Script::new(text.into()).unwrap();
    let call = Call { keys: &[], args: &[], read_only: false, seed: 7, instructions_max: 1_000 };
    assert_ne!(bench.interpreter.run(&script, &call, &mut bench.store), Ok(first));
}

#[test]
fn libraries_match_redis_in_corner_cases() {
    check(&[
        ("return cjson.encode({})", "\"{}\""),
        ("return cjson.encode({1, nil, 3})", "\"[1,null,3]\""),
        (
            "return cjson.encode({a = {1/3, 1e15, 'a/b'}})",
            "\"{\\\"a\\\":[0.33333333333333,1e+15,\\\"a\\\\/b\\\"]}\"",
        ),
        (
            "return {select(2, pcall(cjson.encode, {[1000] = 1}))}",
            "[\"Cannot serialise table: excessively sparse array\"]",
        ),
        (
            "return {select(2, pcall(cjson.decode, '{'))}",
            "[\"Expected object key string but found T_END at character 2\"]",
        ),
        (
            "return {cjson.decode('[1,null]')[2] == cjson.null, tostring(cjson.null)}",
            "[1, \"userdata: (nil)\"]",
        ),
        ("return cmsgpack.pack({1, 'x', {a = 1.5}})", "\"\\x93\\x01\\xa1x\\x81\\xa1a\\xca?\\xc0\\x00\\x00\""),
        ("return {cmsgpack.unpack(cmsgpack.pack(1, -5, 'x'))}", "[1, -5, \"x\"]"),
        ("return {struct.unpack('>HBc0', struct.pack('>HBc0', 513, 3, 'abc'))}", "[513, \"abc\", 7]"),
        ("return {bit.band(255, 15), bit.tohex(255), bit.lshift(1, 31)}", "[15, \"000000ff\", -2147483648]"),
    ]);
}

#[test]
fn compiled_scripts_are_dropped_beyond_their_limit() {
    let mut bench = Bench::new();
    for number in 0..3_000 {
        let padding = "x".repeat(1_000);
        assert_eq!(bench.show(&format!("return {number} --{padding}")), number.to_string());
    }
    let script = Script::new("return 1".into()).unwrap();
    assert_eq!(bench.interpreter.check(&script), Ok(()));
    assert_eq!(Digest::parse(script.digest().as_str().to_uppercase().as_bytes()), Some(script.digest()));
    assert!(matches!(bench.run("return 1"), Reply::Integer(1)));
}
