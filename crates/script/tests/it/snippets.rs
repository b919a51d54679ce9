//! Snippets for which Kvorum and a real Redis must give the same reply: individual cases, and combinations of
//! functions and values.

/// One-line snippets that cover errors, conversions and the script environment.
const SINGLE: &str = include_str!("snippets.txt");

/// Snippets that span several lines.
const LINES: &[&str] = &[
    "\nerror('x')",
    "local function f() error('x', 2) end\nf()",
    "local function f()\nredis.call('foo')\nend\nf()",
];

/// Values, as scripts write them.
const VALUES: &[&str] = &[
    "1",
    "-1",
    "0",
    "-0.0",
    "1.5",
    "-2.5",
    "0.1",
    "1/3",
    "1e15",
    "1e14",
    "123456789012",
    "1e100",
    "2^31",
    "-2^31",
    "2^32",
    "2^53",
    "2^63",
    "-2^63",
    "2^64",
    "1/0",
    "0/0",
    "127",
    "128",
    "255",
    "256",
    "-32",
    "-33",
    "-128",
    "-129",
    "-32769",
    "65536",
    "''",
    "'x'",
    "'5'",
    "'0x1F'",
    "'a/b\"c\\\\d\\n\\t\\1\\127\\200'",
    "('x'):rep(40)",
    "true",
    "false",
    "nil",
    "cjson.null",
    "{}",
    "{1, 2, 3}",
    "{1, nil, 3}",
    "{[2] = 1}",
    "{[5] = 1}",
    "{[11] = 1}",
    "{[1000] = 1}",
    "{[0] = 1}",
    "{[-1] = 1}",
    "{[1.5] = 1}",
    "{[1e10] = 1}",
    "{a = 1}",
    "{1, a = 2}",
    "{['5'] = 1}",
    "{[true] = 1}",
    "{{}, {{}}}",
    "{a = {b = {1, 2}}}",
    "{cjson.null}",
    "{function() end}",
    "function() end",
];

/// Expressions in which `V` is replaced by each value.
const ONE: &[&str] = &[
    "cjson.encode(V)",
    "cjson.encode({V})",
    "cjson.encode({k = V})",
    "cmsgpack.pack(V)",
    "cmsgpack.pack({V, 1})",
    "{cmsgpack.unpack(cmsgpack.pack(V))}",
    "cjson.encode(cmsgpack.unpack(cmsgpack.pack(V)))",
    "bit.tobit(V)",
    "bit.bnot(V)",
    "bit.bswap(V)",
    "bit.tohex(V)",
    "bit.tohex(V, 4)",
    "bit.tohex(V, -3)",
    "bit.band(V, 255)",
    "bit.bxor(V, -1, 7)",
    "bit.lshift(V, 5)",
    "bit.rshift(V, 5)",
    "bit.arshift(V, 3)",
    "bit.rol(V, 7)",
    "bit.ror(V, 7)",
    "bit.lshift(1, V)",
    "struct.pack('b', V)",
    "struct.pack('>I2', V)",
    "struct.pack('<i4', V)",
    "struct.pack('>l', V)",
    "struct.pack('f', V)",
    "struct.pack('>d', V)",
    "struct.pack('s', V)",
    "struct.pack('c0', V)",
    "struct.pack('c3', V)",
    "struct.pack('!4bi', 1, V)",
    "tostring(tonumber(V))",
    "redis.sha1hex(V)",
    "V",
    "{V, 7}",
    "redis.call('echo', V)",
    "redis.pcall('set', V, 1)",
    "string.find('a5b', V)",
    "string.gsub('a5b', '%d', V)",
    "string.match(V, '.')",
    "type(V)",
    "{pcall(error, V)}",
];

/// JSON texts, also malformed ones.
const JSON: &[&str] = &[
    "1",
    "-1.5e3",
    "0x10",
    "007",
    "1.",
    ".5",
    "-",
    "+1",
    "inf",
    "-inf",
    "nan",
    "NaN",
    "Infinity",
    "1e999",
    "\"x\"",
    "\"\\\\u0041\\\\n\\\\/\\\\\\\\\"",
    "\"\\\\ud83d\\\\ude00\"",
    "\"\\\\ud83d\"",
    "\"\\\\ude00\"",
    "\"\\\\u00e9\\\\u20ac\"",
    "\"\\\\x\"",
    "\"\\\\u12\"",
    "\"abc",
    "true",
    "false",
    "null",
    "tru",
    "nul",
    "[]",
    "{}",
    "[1,2,3]",
    "[1,,2]",
    "[1 2]",
    "[1,]",
    "[",
    "]",
    "{",
    "{\"a\"}",
    "{\"a\":}",
    "{\"a\":1",
    "{\"a\":1,}",
    "{a:1}",
    "{\"a\":1 \"b\":2}",
    "{\"a\":{\"b\":[null,true]}}",
    " [ 1 , 2 ] ",
    "[1] x",
    "",
    " ",
    "[1.0,2.50,1e2]",
    "{\"a\":1,\"a\":2}",
    "'x'",
    "[\"\\t\"]",
    "12345678901234567890",
    "0.1",
    "[[[[[[]]]]]]",
];

/// The texts that the pattern-matching snippets search.
const TEXTS: &[&str] = &[
    "",
    "a",
    "hello world",
    "a.b.c",
    "key=value; k2 = v2",
    "(a(b)c) (d)",
    "x1y22z333",
    "THE (quick) fox",
    "  trim  ",
    "aaa",
    "%d",
    "a\\0b",
];
const PATTERNS: &[&str] = &[
    "",
    "a",
    ".",
    "%a+",
    "%d*",
    "(%w+)%s*=%s*(%w+)",
    "%b()",
    "^%s*(.-)%s*$",
    "()a()",
    "%f[%a]%a+",
    "(a)(b",
    "[",
    "[a",
    "[^%s]+",
    "[a-c]+",
    "[%]x]",
    "a-b",
    ".-b",
    "a?b",
    "%",
    "(.)%1",
    "%1",
    "(()",
    "a$",
    "$",
    "^",
    "^a",
    "[%a-z]",
    "a*",
    ")",
    "%z",
    "%f",
    "%bx",
    "[]]",
    "%u%l*",
    "-",
    "[a-]",
    "\\0",
];
const SEARCHES: &[&str] = &[
    "{string.find(T, P)}",
    "{string.match(T, P)}",
    "{string.gsub(T, P, '<%0>')}",
    "{string.gsub(T, P, '%1', 2)}",
    "{string.find(T, P, 2)}",
    "{string.find(T, P, -2, true)}",
    "(function() local r = {} for a, b in string.gmatch(T, P) do r[#r + 1] = tostring(a) .. '/' .. tostring(b) end return r end)()",
];

/// Format strings for the `struct` library.
const FORMATS: &[&str] = &[
    "b",
    "B",
    ">h",
    "<H",
    "i",
    ">i3",
    "I5",
    "i0",
    "l",
    ">L",
    "T",
    "f",
    ">d",
    "s",
    "c0",
    "Bc0",
    "c3",
    "!4bi",
    "!bd",
    "!3i",
    "x",
    "bxh",
    " b b",
    "i33",
    "i99999999999",
    "z",
    "?",
    ">i16",
    "sss",
    "bbbbbbbbbbbbb",
];

pub(crate) fn all() -> Vec<String> {
    let single = SINGLE.lines().filter(|line| !line.starts_with('#'));
    let mut all: Vec<String> = single.chain(LINES.iter().copied()).map(str::to_owned).collect();
    for call in ONE {
        all.extend(VALUES.iter().map(|value| format!("return {}", call.replace('V', value))));
    }
    for json in JSON {
        let text = format!("'{json}'");
        let text = if json.contains('\'') { format!("\"{json}\"") } else { text };
        all.push(format!(
            "local v = cjson.decode({text}) return {{type(v), tostring(v):sub(1, 8), cjson.encode(v)}}"
        ));
    }
    for search in SEARCHES {
        for pattern in PATTERNS {
            let pattern = search.replace('P', &format!("'{pattern}'"));
            all.extend(
                TEXTS.iter().map(|text| format!("return {}", pattern.replace('T', &format!("'{text}'")))),
            );
        }
    }
    for format in FORMATS {
        let data = "'\\3\\254abc\\0\\1\\2\\200\\0xyz\\0\\0\\0\\0\\0'";
        all.push(format!("local r = {{struct.unpack('{format}', {data})}} for i = 1, #r do r[i] = tostring(r[i]) end return r"));
        all.push(format!("local r = {{struct.unpack('{format}', {data}, 4)}} for i = 1, #r do r[i] = tostring(r[i]) end return r"));
        all.push(format!("return struct.size('{format}')"));
        all.push(format!("return struct.pack('{format}', 65, 66, 67)"));
    }
    for byte in 0..=255 {
        all.push(format!("local r = {{cmsgpack.unpack('\\{byte}\\1\\2\\3\\4\\5\\6\\7\\8')}} return cjson.encode({{type(r[1]), #r, tostring(r[2])}})"));
    }
    all
}
