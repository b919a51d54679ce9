//! Checks that randomly generated scripts always end and leave the interpreter usable.

use crate::host::Bench;
use kvorum_script::Limits;

/// A small random number generator (SplitMix64). The seed in a failure message reproduces the failure.
struct Dice(u64);

impl Dice {
    fn next(&mut self, below: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        usize::try_from((mixed ^ (mixed >> 31)) % below as u64).unwrap()
    }

    fn pick<'a>(&mut self, of: &[&'a str]) -> &'a str {
        of[self.next(of.len())]
    }
}

const ATOMS: &[&str] = &[
    "nil",
    "true",
    "false",
    "0",
    "1",
    "-1",
    "2^31",
    "1e300",
    "0/0",
    "''",
    "'x'",
    "'%d+'",
    "('x'):rep(1000)",
    "{}",
    "{1, 2, 3}",
    "a",
    "b",
    "_G",
    "string",
    "redis",
    "cjson.null",
    "KEYS",
    "function(...) return ... end",
    "a.x",
    "b[1]",
    "math.huge",
    "coroutine.create(function() coroutine.yield(a) end)",
];

const FUNCTIONS: &[&str] = &[
    "pcall",
    "xpcall",
    "error",
    "assert",
    "select",
    "unpack",
    "pairs",
    "next",
    "rawget",
    "rawset",
    "setmetatable",
    "getmetatable",
    "tostring",
    "tonumber",
    "type",
    "load",
    "loadstring",
    "collectgarbage",
    "string.find",
    "string.match",
    "string.gmatch",
    "string.gsub",
    "string.rep",
    "string.format",
    "string.byte",
    "string.char",
    "string.sub",
    "table.concat",
    "table.insert",
    "table.remove",
    "table.sort",
    "table.foreach",
    "table.maxn",
    "math.random",
    "math.floor",
    "coroutine.create",
    "coroutine.resume",
    "coroutine.wrap",
    "coroutine.yield",
    "coroutine.status",
    "cjson.encode",
    "cjson.decode",
    "cjson.new",
    "cjson.encode_max_depth",
    "cjson.encode_sparse_array",
    "cmsgpack.pack",
    "cmsgpack.unpack",
    "cmsgpack.unpack_limit",
    "struct.pack",
    "struct.unpack",
    "struct.size",
    "bit.band",
    "bit.lshift",
    "bit.tohex",
    "redis.call",
    "redis.pcall",
    "redis.sha1hex",
    "redis.error_reply",
    "redis.setresp",
    "redis.log",
    "redis.acl_check_cmd",
    "redis.call('get', 'x') or pcall",
];

fn expression(dice: &mut Dice, depth: usize) -> String {
    match if depth == 0 { 0 } else { dice.next(6) } {
        0 | 1 => dice.pick(ATOMS).to_owned(),
        2 => format!(
            "({} {} {})",
            expression(dice, depth - 1),
            dice.pick(&["+", "..", "==", "<", "and", "or", "%", "^"]),
            expression(dice, depth - 1)
        ),
        3 => format!("{{{}, x = {}}}", expression(dice, depth - 1), expression(dice, depth - 1)),
        _ => {
            let arguments: Vec<_> = (0..dice.next(4)).map(|_| expression(dice, depth - 1)).collect();
            format!("({})({})", dice.pick(FUNCTIONS), arguments.join(", "))
        }
    }
}

fn statement(dice: &mut Dice, depth: usize) -> String {
    let value = expression(dice, 3);
    if depth == 0 {
        return format!("a = {value}");
    }
    let inner = statement(dice, depth - 1);
    match dice.next(9) {
        0 => format!("a = {value}"),
        1 => format!("b = {value}"),
        2 => format!("pcall(function() {inner} end)"),
        3 => format!("for i = 1, {} do {inner} end", dice.pick(&["3", "100", "1e9"])),
        4 => format!("while {value} do {inner} end"),
        5 => format!("if {value} then {inner} end"),
        6 => format!("local c = coroutine.wrap(function() {inner} end) pcall(c)"),
        7 => format!("xpcall(function() {inner} end, function(e) {} end)", statement(dice, depth - 1)),
        _ => format!("for k, v in pairs({value}) do {inner} end"),
    }
}

#[test]
fn random_scripts_end_and_leave_nothing_behind() {
    let first: u64 = std::env::var("SEED").map_or(1, |seed| seed.parse().unwrap());
    let scripts: u64 = std::env::var("SCRIPTS").map_or(400, |count| count.parse().unwrap());
    let limits = Limits { memory_bytes_max: 2 << 20, ..Limits::default() };
    let mut bench = Bench::with(limits);
    bench.instructions_max = 50_000;
    let mut fine = 0;
    for seed in first..first + scripts {
        let mut dice = Dice(seed);
        let body: Vec<_> = (0..4).map(|_| statement(&mut dice, 2)).collect();
        let body: Vec<_> = body.iter().map(|one| format!("pcall(function() {one} end)")).collect();
        let text = format!("local a, b = {{}}, 'b' {} return {{a, b}}", body.join("\n"));
        if std::env::var_os("SHOW").is_some() {
            eprintln!("SEED={seed}\n{text}");
        }
        let reply = bench.try_run(&text, &[b"key"], &[]);
        fine += usize::from(reply.is_ok_and(|reply| !reply.is_error()));
        let check = "return {#KEYS, type(string.format), string.format('%d', 7), rawget(_G, 'leak'), cjson.encode({1, {a = 2}}), #table.concat({1, 2})}";
        assert_eq!(bench.show(check), "[0, \"function\", \"7\"]", "after SEED={seed}:\n{text}");
    }
    assert!(
        fine > usize::try_from(scripts).unwrap() / 4,
        "only {fine} of {scripts} scripts returned anything"
    );
}
