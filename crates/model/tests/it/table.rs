//! Checks that the command table is consistent: the replies of `COMMAND`, routing and execution all derive
//! from the same rows.

use crate::store::show;
use kvorum_model::{Args, Available, Categories, CommandSpec, Flags, Reply, Run, lookup, resolve, table};
use std::collections::BTreeSet;

fn all() -> impl Iterator<Item = &'static CommandSpec> {
    table().iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands))
}

fn answer(words: &[&[u8]]) -> Reply {
    match resolve(Args::new(words)).map(|spec| spec.run) {
        Ok(Run::Answer(run)) => run(Args::new(words)).unwrap_or_else(Reply::Error),
        Ok(other) => panic!("{other:?}"),
        Err(error) => Reply::Error(error),
    }
}

#[test]
fn a_name_with_another_byte_is_not_found() {
    for spec in table() {
        let is_found = |name: &[u8]| lookup(name).is_some_and(|found| found.name == spec.name);
        assert!(!is_found(&[b"\0", spec.name.as_bytes()].concat()), "{}", spec.name);

        for at in 0..spec.name.len() {
            let mut name = spec.name.as_bytes().to_vec();
            for byte in 0..=u8::MAX {
                name[at] = byte;
                assert_eq!(is_found(&name), name.eq_ignore_ascii_case(spec.name.as_bytes()), "{name:?}");
            }
        }
    }
}

#[test]
fn every_command_is_found_by_its_name_in_any_case() {
    for spec in table() {
        let found = |name: &str| lookup(name.as_bytes()).map(|found| found.name);
        assert_eq!(found(spec.name), Some(spec.name));
        assert_eq!(found(&spec.name.to_uppercase()), Some(spec.name));
        assert_eq!(found(&format!("{}x", spec.name)).filter(|name| *name == spec.name), None);
    }
    assert!(lookup(b"").is_none());
    assert!(lookup(&[b'x'; 1000]).is_none());
    let names: BTreeSet<_> = all().map(|spec| spec.name).collect();
    assert_eq!(names.len(), all().count(), "a name stands twice");
}

#[test]
fn every_command_is_documented() {
    for spec in all() {
        assert!(spec.summary.ends_with('.') && !spec.complexity.is_empty(), "{}", spec.name);
        assert_eq!(spec.name, spec.name.to_ascii_lowercase());
        let least = spec.arity.unsigned_abs() as usize;
        let own_words = 1 + usize::from(spec.name.contains('|'));
        let container = !spec.subcommands.is_empty();
        assert!(container || least == own_words || !spec.arguments.is_empty(), "{} takes what?", spec.name);
    }
}

#[test]
fn the_arity_matches_the_argument_grammar() {
    for spec in all().filter(|spec| spec.subcommands.is_empty()) {
        let own_words = 1 + usize::from(spec.name.contains('|'));
        let least: usize = spec.arguments.iter().map(needed).sum();
        assert_eq!(spec.arity.unsigned_abs() as usize, own_words + least, "arity of {}", spec.name);
        let open = spec.arguments.iter().any(is_open);
        // `QUIT` accepts any arguments, for old clients.
        assert_eq!(spec.arity < 0, open || spec.name == "quit", "sign of the arity of {}", spec.name);
    }
}

/// Returns whether the argument can take a variable number of words.
fn is_open(argument: &kvorum_model::Argument) -> bool {
    argument.optional || argument.multiple || argument.arguments.iter().any(is_open)
}

fn needed(argument: &kvorum_model::Argument) -> usize {
    use kvorum_model::ArgumentKind;
    let token = usize::from(argument.token.is_some());
    match argument.kind {
        _ if argument.optional => 0,
        ArgumentKind::PureToken => 1,
        ArgumentKind::OneOf => token + argument.arguments.iter().map(needed).min().unwrap_or(0),
        ArgumentKind::Block => token + argument.arguments.iter().map(needed).sum::<usize>(),
        _ => token + 1,
    }
}

#[test]
fn flags_are_consistent_with_how_a_command_runs() {
    for spec in all() {
        let (write, read) = (spec.flags.has(Flags::WRITE), spec.flags.has(Flags::READONLY));
        assert!(!(write && read), "{} both reads only and writes", spec.name);
        if matches!(spec.run, Run::Data(_) | Run::Keyspace(_)) {
            assert!(write || read || spec.runs_scripts(), "{} neither reads nor writes", spec.name);
        }
        if matches!(spec.run, Run::Data(_)) {
            let plain = spec.first_key == 1 && spec.key_step > 0 && !spec.key_flags.is_empty();
            assert_ne!(plain, !spec.key_specs.is_empty(), "{}", spec.name);
            assert!(spec.key_specs.iter().all(|keys| !keys.access.is_empty()), "{}", spec.name);
        }
        let all = spec.all_categories();
        assert_ne!(all.has(Categories::FAST), all.has(Categories::SLOW), "{}", spec.name);
        // An available (leaderless) namespace has only strings, and supports all reads of them. It runs no
        // scripts.
        let collections = [
            Categories::HASH,
            Categories::LIST,
            Categories::SET,
            Categories::SORTED_SET,
            Categories::STREAM,
            Categories::GEO,
            Categories::JSON,
            Categories::BLOOM,
            Categories::SEARCH,
        ];
        let is_collection = collections.iter().any(|kind| all.has(*kind)) || spec.runs_scripts();
        let is_refused = matches!(spec.available, Available::No);
        assert!(if is_collection { is_refused } else { !read || !is_refused }, "{}", spec.name);
    }
}

#[test]
fn keys_are_found_in_every_form() {
    let keys = |words: &[&[u8]]| {
        let args = Args::new(words);
        let spec = resolve(args).unwrap();
        spec.keys_of(args).map(|key| String::from_utf8_lossy(key).into_owned()).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(keys(&[b"get", b"a"]), "a");
    assert_eq!(keys(&[b"SET", b"a", b"b", b"EX", b"10"]), "a");
    assert_eq!(keys(&[b"mget", b"a", b"b", b"c"]), "a b c");
    assert_eq!(keys(&[b"mset", b"a", b"1", b"b", b"2"]), "a b");
    assert_eq!(keys(&[b"watch", b"a", b"b"]), "a b");
    assert_eq!(keys(&[b"delex", b"a", b"IFVERSION", b"1"]), "a");
    // Regression: the name of the group was taken for the keyword, so the stream had no latch and no access check.
    assert_eq!(
        keys(&[b"xreadgroup", b"COUNT", b"1", b"GROUP", b"streams", b"c", b"STREAMS", b"a", b">"]),
        "a"
    );
    assert_eq!(keys(&[b"smove", b"a", b"b", b"c"]), "a b");
    assert_eq!(keys(&[b"sunionstore", b"a", b"b", b"c"]), "a b c");
    assert_eq!(keys(&[b"sintercard", b"2", b"a", b"b", b"LIMIT", b"1"]), "a b");
    assert_eq!(keys(&[b"sintercard", b"x", b"a"]), "");
    assert_eq!(keys(&[b"object", b"encoding", b"a"]), "a");
    assert_eq!(keys(&[b"delex", b"a"]), "a");
    assert_eq!(keys(&[b"lcs", b"a", b"b", b"LEN"]), "a b");
    assert_eq!(keys(&[b"bitop", b"and", b"d", b"a", b"b"]), "d a b");
    assert_eq!(keys(&[b"pfdebug", b"encoding", b"a"]), "a");
    assert_eq!(keys(&[b"lmove", b"a", b"b", b"left", b"left"]), "a b");
    assert_eq!(keys(&[b"lmpop", b"2", b"a", b"b", b"left"]), "a b");
    assert_eq!(keys(&[b"sort", b"{a}", b"by", b"{a}*", b"get", b"store", b"store", b"b"]), "{a} b");
    assert_eq!(keys(&[b"sort_ro", b"{a}", b"by", b"{a}*", b"get", b"{a}:*"]), "{a}");
    assert_eq!(keys(&[b"zunionstore", b"a", b"2", b"b", b"c", b"WEIGHTS", b"1", b"2"]), "a b c");
    assert_eq!(keys(&[b"zmpop", b"2", b"a", b"b", b"MIN"]), "a b");
    assert_eq!(keys(&[b"georadius", b"a", b"1", b"2", b"3", b"m", b"STOREDIST", b"b"]), "a b");
    assert_eq!(keys(&[b"xread", b"count", b"2", b"streams", b"a", b"b", b"0", b"$"]), "a b");
    assert_eq!(keys(&[b"xreadgroup", b"group", b"streams", b"c", b"streams", b"a", b">"]), "a");
    assert_eq!(keys(&[b"xinfo", b"stream", b"a"]), "a");
    assert_eq!(keys(&[b"ping"]), "");
    assert_eq!(keys(&[b"scan", b"0"]), "");
    assert_eq!(keys(&[b"client", b"setname", b"x"]), "");
}

#[test]
fn available_namespaces_reject_commands_that_need_ordered_writes() {
    let check = |line: &str, keeps_siblings| {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let args = Args::new(&words);
        resolve(args).unwrap().check_available(args, keeps_siblings).map_err(|error| error.text().to_owned())
    };
    let fits = |line: &str| check(line, false);

    for line in ["SET k v ifversion 0", "SETV k v IFVERSION 5 PXAT 99", "DELEX k IFVERSION 5"] {
        assert!(fits(line).is_err_and(|text| text.ends_with("conflicts keep")), "{line}");
        assert_eq!(check(line, true), Ok(()), "{line}");
    }
    assert!(check("SET k v IFVERSION 5 KEEPTTL", true).is_err());

    for line in [
        "GET k",
        "GETV k",
        "SET k v",
        "SET k v EX 10",
        "SETV k v PXAT 99",
        "SETEX k 10 v",
        "DEL k",
        "DELEX k",
        "PFCOUNT a b",
        "BITFIELD_RO k GET u8 0",
        "MGET a b",
        "TTL k",
        "SCAN 0",
        "FLUSHALL",
        "PING",
    ] {
        assert_eq!(fits(line), Ok(()), "{line}");
    }
    for line in [
        "SET k v NX",
        "SET k v xx",
        "SET k v EX 10 GET",
        "SET k v KEEPTTL",
        "SET k v IFEQ w",
        "SET k v IFDNE 0123456789abcdef",
        "SETNX k v",
        "GETSET k v",
        "GETDEL k",
        "GETEX k",
        "INCR k",
        "INCRBY k 5",
        "APPEND k v",
        "SETRANGE k 0 v",
        "EXPIRE k 10",
        "PERSIST k",
        "HGET h f",
        "SMEMBERS s",
        "RENAME a b",
        "COPY a b",
        "DELEX k ifne v",
        "DELIFEQ k v",
        "SETBIT k 1 1",
        "BITFIELD k GET u8 0",
        "BITOP NOT a b",
        "PFADD k a",
        "PFMERGE a b",
        "MSET a 1",
        "MSETNX a 1",
        "RPUSH k a",
        "LRANGE k 0 1",
        "SORT_RO k",
        "MULTI",
        "EXEC",
        "WATCH k",
        "FLUSHDB",
    ] {
        assert_eq!(fits(line), Err("ERR needs a strong namespace".to_owned()), "{line}");
    }
}

#[test]
fn command_info_has_the_shape_that_clients_read() {
    assert_eq!(
        show(&answer(&[b"command", b"info", b"GET", b"nosuch", b"config|get"])),
        "[[\"get\", 2, ~[readonly, fast], 1, 1, 1, ~[@read, @string, @fast], [], \
         [{\"flags\": ~[RO, access], \"begin_search\": {\"type\": \"index\", \"spec\": {\"index\": 1}}, \
         \"find_keys\": {\"type\": \"range\", \"spec\": {\"lastkey\": 0, \"keystep\": 1, \"limit\": 0}}}], []], \
         nil, \
         [\"config|get\", -3, ~[admin, noscript, loading, stale], 0, 0, 0, ~[@admin, @slow, @dangerous], [], [], []]]"
    );
    assert_eq!(
        show(&answer(&[b"command", b"info", b"sintercard", b"smove"])),
        "[[\"sintercard\", -3, ~[readonly, movablekeys], 0, 0, 0, ~[@read, @slow, @set], [], \
         [{\"flags\": ~[RO, access], \"begin_search\": {\"type\": \"index\", \"spec\": {\"index\": 1}}, \
         \"find_keys\": {\"type\": \"keynum\", \"spec\": {\"keynumidx\": 0, \"firstkey\": 1, \"keystep\": 1}}}], []], \
         [\"smove\", 4, ~[write, fast], 1, 2, 1, ~[@write, @fast, @set], [], \
         [{\"flags\": ~[RW, access, delete], \"begin_search\": {\"type\": \"index\", \"spec\": {\"index\": 1}}, \
         \"find_keys\": {\"type\": \"range\", \"spec\": {\"lastkey\": 0, \"keystep\": 1, \"limit\": 0}}}, \
         {\"flags\": ~[RW, insert], \"begin_search\": {\"type\": \"index\", \"spec\": {\"index\": 2}}, \
         \"find_keys\": {\"type\": \"range\", \"spec\": {\"lastkey\": 0, \"keystep\": 1, \"limit\": 0}}}], []]]"
    );
    let Reply::Array(everything) = answer(&[b"command"]) else { panic!("not an array") };
    assert_eq!(answer(&[b"command", b"count"]), Reply::count(everything.len()));
    assert_eq!(everything.len(), table().len());
}

#[test]
fn command_docs_has_the_shape_that_clients_read() {
    assert_eq!(
        show(&answer(&[b"command", b"docs", b"ttl", b"nosuch"])),
        "{\"ttl\": {\"summary\": \"Returns the time to live of a key in seconds.\", \"since\": \"1.0.0\", \
         \"group\": \"generic\", \"complexity\": \"O(1)\", \"arguments\": [{\"name\": \"key\", \"type\": \"key\", \
         \"display_text\": \"key\", \"key_spec_index\": 0}]}}"
    );
    let set = show(&answer(&[b"command", b"docs", b"set"]));
    assert!(set.contains("\"name\": \"keepttl\", \"type\": \"pure-token\""), "{set}");
    assert!(set.contains("\"token\": \"IFVERSION\", \"flags\": ~[optional]"), "{set}");
    let Reply::Map(all) = answer(&[b"command", b"docs"]) else { panic!("not a map") };
    assert_eq!(all.len(), table().len());
}

#[test]
fn commands_are_listed_by_category_and_pattern() {
    let prefix: [&[u8]; 2] = [b"command", b"list"];
    let list = |words: &[&[u8]]| show(&answer(&[&prefix[..], words].concat()));
    assert_eq!(
        list(&[b"filterby", b"aclcat", b"transaction"]),
        "[\"multi\", \"exec\", \"discard\", \"watch\", \"unwatch\"]"
    );
    assert_eq!(list(&[b"filterby", b"aclcat", b"nosuch"]), "[]");
    assert_eq!(
        list(&[b"filterby", b"pattern", b"CONFIG|*"]),
        "[\"config|get\", \"config|set\", \"config|resetstat\", \"config|rewrite\", \"config|help\"]"
    );
    assert_eq!(list(&[b"filterby", b"module", b"json"]), "[]");
    assert_eq!(list(&[b"filterby", b"nosuch", b"x"]), "! ERR syntax error");
    assert_eq!(list(&[b"pattern", b"x"]), "! ERR syntax error");
}

#[test]
fn unknown_subcommands_are_named() {
    let error = |words: &[&[u8]]| show(&answer(words));
    assert_eq!(error(&[b"client", b"Foo"]), "! ERR unknown subcommand 'Foo'. Try CLIENT HELP.");
    assert_eq!(error(&[b"CONFIG"]), "! ERR wrong number of arguments for 'config' command");
    assert_eq!(
        error(&[b"CLIENT", b"SETNAME"]),
        "! ERR wrong number of arguments for 'client|setname' command"
    );
    let long = [b'a'; 200];
    let text = error(&[&long[..], b"b"]);
    assert!(text.contains(&format!("'{}', with args beginning with: 'b' ", "a".repeat(128))), "{text}");
    let text = error(&[b"foo", &long[..], b"b"]);
    assert!(text.ends_with(&format!("with args beginning with: '{}' ", "a".repeat(128))), "{text}");
    assert_eq!(
        error(&[b"a\r\nb", b"c\nd"]),
        "! ERR unknown command 'a  b', with args beginning with: 'c d' "
    );
}
