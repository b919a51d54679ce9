//! Compares the replies to random commands with those of a real Redis. `scripts/ci/compare-redis` starts one
//! and runs the ignored tests.

use crate::store::{Store, show};
use crate::words::command;
use kvorum_model::{Args, ErrorReply, Reply, Run, parse_u64, resolve, table};
use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use std::borrow::Cow;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

/// A connection to a Redis.
pub(crate) struct Redis {
    reader: BufReader<TcpStream>,
}

impl Redis {
    /// Connects to the Redis that `scripts/ci/compare-redis` has started, and empties it.
    pub(crate) fn connect() -> Redis {
        let address = std::env::var("REDIS").expect("REDIS=host:port, as scripts/ci/compare-redis sets it");
        let mut redis = Redis { reader: BufReader::new(TcpStream::connect(address).unwrap()) };
        redis.ask(&[b"FLUSHALL"]);
        redis
    }

    pub(crate) fn ask(&mut self, words: &[&[u8]]) -> Reply {
        let mut request = format!("*{}\r\n", words.len()).into_bytes();
        for word in words {
            request.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
            request.extend_from_slice(word);
            request.extend_from_slice(b"\r\n");
        }
        self.reader.get_mut().write_all(&request).unwrap();
        self.reply()
    }

    fn reply(&mut self) -> Reply {
        let mut line = String::new();
        self.reader.read_line(&mut line).unwrap();
        let (kind, rest) = line.trim_end_matches("\r\n").split_at(1);
        let rest = rest.to_owned();
        match kind {
            "+" if rest == "OK" => Reply::Ok,
            "+" => Reply::Simple(Cow::Owned(rest)),
            "-" => Reply::Error(ErrorReply::new(rest)),
            ":" => Reply::Integer(rest.parse().unwrap()),
            "$" | "*" if rest == "-1" => Reply::Nil,
            "$" => {
                let mut bytes = vec![0; rest.parse::<usize>().unwrap() + 2];
                self.reader.read_exact(&mut bytes).unwrap();
                Reply::bulk(&bytes[..bytes.len() - 2])
            }
            "*" => self.list(rest.parse().unwrap()),
            // Maps, doubles and null exist only in RESP3.
            "%" => self.list(2 * rest.parse::<usize>().unwrap()),
            "," => Reply::Double(rest.parse().unwrap()),
            "_" => Reply::Nil,
            other => panic!("an unknown type {other:?}"),
        }
    }

    fn list(&mut self, length: usize) -> Reply {
        Reply::Array((0..length).map(|_| self.reply()).collect())
    }

    /// Returns Redis' reply to a command that the model has already executed. `SPOP` removes the members that
    /// the model chose, and scans continue until they are complete.
    fn follow(&mut self, words: &[&[u8]], ours: &Reply) -> Reply {
        let name = words.first().map(|name| name.to_ascii_uppercase()).unwrap_or_default();
        match (name.as_slice(), ours) {
            (b"SPOP", Reply::Bulk(_)) => self.pop(words, std::slice::from_ref(ours)),
            (b"SPOP", Reply::Set(all)) if !all.is_empty() => self.pop(words, all),
            (b"HSCAN" | b"SSCAN", Reply::Array(_)) => self.scan(words),
            _ => self.ask(words),
        }
    }

    /// Emulates `SPOP` by removing `members`, and checks that they exist and are as many as `SPOP` would
    /// remove.
    fn pop(&mut self, words: &[&[u8]], members: &[Reply]) -> Reply {
        let Reply::Integer(size) = self.ask(&[b"SCARD", words[1]]) else { return Reply::Nil };
        let wanted = words.get(2).map_or(1, |count| parse_u64(count).unwrap());
        let mut removal: Vec<&[u8]> = vec![b"SREM", words[1]];
        removal.extend(members.iter().filter_map(|member| match member {
            Reply::Bulk(bytes) => Some(&bytes[..]),
            _ => None,
        }));
        let removed = self.ask(&removal);
        let is_right =
            removed == Reply::count(members.len()) && members.len() as u64 == wanted.min(size as u64);
        match words.len() {
            _ if !is_right => Reply::Simple(format!("{size} members, removed {}", show(&removed)).into()),
            2 => members[0].clone(),
            _ => Reply::Set(members.to_vec()),
        }
    }

    /// Returns all items of a scan as a single reply. It always starts at cursor 0, because the two sides
    /// have different cursors.
    fn scan(&mut self, words: &[&[u8]]) -> Reply {
        let (mut at, mut all) = (b"0".to_vec(), Vec::new());
        loop {
            let reply = self.ask(&[&words[..2], &[&at], &words[3..]].concat());
            let Reply::Array(parts) = &reply else { return reply };
            let [Reply::Bulk(cursor), Reply::Array(items)] = &parts[..] else { return reply };
            all.extend(items.iter().cloned());
            if &cursor[..] == b"0" {
                return Reply::Array(vec![Reply::text("0"), Reply::Array(all)]);
            }
            at = cursor.to_vec();
        }
    }

    pub(crate) fn now_ms(&mut self) -> u64 {
        let Reply::Array(parts) = self.ask(&[b"TIME"]) else { panic!("no time") };
        let part = |at: usize| match &parts[at] {
            Reply::Bulk(bytes) => parse_u64(bytes).unwrap(),
            other => panic!("{other:?}"),
        };
        part(0) * 1_000 + part(1) / 1_000
    }
}

/// The maximum difference between the expiry times that the two sides compute for a key.
const EXPIRY_MARGIN_MS: u64 = 20;

/// Sorts the items of an unordered reply, in groups of `width`. For a scan, sorts the items found.
fn in_order(reply: &Reply, width: usize) -> Vec<String> {
    let items = match reply {
        Reply::Array(items) => match &items[..] {
            [Reply::Bulk(_), Reply::Array(found)] => found,
            _ => items,
        },
        other => return vec![show(other)],
    };
    let mut all: Vec<String> =
        items.chunks(width).map(|items| items.iter().map(show).collect::<Vec<_>>().join(" ")).collect();
    all.sort();
    all
}

/// Describes a reply by its number of items, or by its kind if it is not an array.
fn shape(reply: &Reply) -> String {
    match reply {
        Reply::Array(items) => format!("{} items", items.len()),
        Reply::Bulk(_) => "an item".to_owned(),
        other => show(other),
    }
}

/// Returns whether two replies are equal, allowing for elapsed time, random choices and unspecified order.
fn agree(words: &[&[u8]], ours: &Reply, theirs: &Reply) -> bool {
    const SLACK_MS: u64 = 1_000;
    let name = words.first().map(|name| name.to_ascii_uppercase()).unwrap_or_default();
    let slack = match name.as_slice() {
        b"TTL" | b"EXPIRETIME" => SLACK_MS / 1_000,
        b"PTTL" | b"PEXPIRETIME" => SLACK_MS,
        _ => 0,
    };
    let (ours, theirs) = (&flat(ours, &Reply::clone), &flat(theirs, &Reply::clone));
    match name.as_slice() {
        b"HRANDFIELD" | b"SRANDMEMBER" => return shape(ours) == shape(theirs),
        b"HGETALL" | b"HSCAN" => return in_order(ours, 2) == in_order(theirs, 2),
        b"HKEYS" | b"HVALS" | b"SMEMBERS" | b"SSCAN" | b"SINTER" | b"SUNION" | b"SDIFF" => {
            return in_order(ours, 1) == in_order(theirs, 1);
        }
        _ => {}
    }
    match (ours, theirs) {
        (Reply::Integer(ours), Reply::Integer(theirs)) => {
            ours.abs_diff(*theirs) <= slack && (*ours < 0) == (*theirs < 0)
        }
        (ours, theirs) => ours == theirs,
    }
}

/// Returns the generator of random commands, its seed, and the number of commands to run.
pub(crate) fn runner() -> (TestRunner, u64, usize) {
    let seed: u64 = std::env::var("SEED").map_or(1, |text| text.parse().expect("SEED is a number"));
    let commands = std::env::var("COMMANDS").map_or(20_000, |text| text.parse().expect("a number"));
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&seed.to_le_bytes());
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &bytes);
    (TestRunner::new_with_rng(Config::default(), rng), seed, commands)
}

#[test]
#[ignore = "needs a Redis: scripts/ci/compare-redis"]
fn replies_are_those_of_a_real_redis() {
    let (mut runner, seed, commands) = runner();
    let mut redis = Redis::connect();
    let mut store = Store::default();
    let (strategy, mut log, mut compared) = (command(), Vec::new(), 0);
    for _ in 0..commands {
        let words = strategy.new_tree(&mut runner).unwrap().current();
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        // Redis does not have this option.
        if words.iter().any(|word| word.eq_ignore_ascii_case(b"IFVERSION")) {
            continue;
        }
        // A key may expire slightly earlier in the test store than in Redis, or the reverse, so send no
        // commands around that time.
        store.now_ms = redis.now_ms();
        while store.expires_near(store.now_ms, EXPIRY_MARGIN_MS) {
            store.now_ms = redis.now_ms();
        }
        let ours = store.run(&words).reply;
        let theirs = redis.follow(&words, &ours);
        log.push(format!(
            "{} -> {}",
            words.iter().map(|word| word.escape_ascii().to_string()).collect::<Vec<_>>().join(" "),
            show(&theirs)
        ));
        compared += 1;
        assert!(
            agree(&words, &ours, &theirs),
            "SEED={seed}, after {compared} commands: ours {}, theirs {}\n{}",
            show(&ours),
            show(&theirs),
            log[log.len().saturating_sub(12)..].join("\n")
        );
    }
    println!("{compared} commands answered alike (seed {seed})");
}

#[test]
fn most_random_commands_are_well_formed() {
    // Check that enough generated commands succeed; otherwise the comparison with Redis would cover only
    // errors.
    let mut runner = TestRunner::deterministic();
    let strategy = command();
    let fine = (0..1_000)
        .filter(|_| {
            let words = strategy.new_tree(&mut runner).unwrap().current();
            let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
            let known = resolve(Args::new(&words))
                .is_ok_and(|spec| matches!(spec.run, Run::Data(_) | Run::Answer(_)));
            let mut store = Store::default();
            known && !store.run(&words).reply.is_error()
        })
        .count();
    assert!(fine > 250, "only {fine} of 1000 random commands do anything");
}

/// Converts a reply to its RESP2 shape: maps and pairs are flattened, and sets become arrays. Scalars are
/// mapped by `single`.
fn flat(reply: &Reply, single: &dyn Fn(&Reply) -> Reply) -> Reply {
    let all = |items: &[Reply]| Reply::Array(items.iter().map(|item| flat(item, single)).collect());
    match reply {
        Reply::Array(items) | Reply::Set(items) => all(items),
        Reply::Map(pairs) | Reply::Pairs(pairs) => {
            let items = pairs.iter().flat_map(|(first, second)| [first.clone(), second.clone()]);
            all(&items.collect::<Vec<_>>())
        }
        Reply::ByKey(pairs) => {
            let pair =
                |(key, value): &(Reply, Reply)| Reply::Array(vec![flat(key, single), flat(value, single)]);
            Reply::Array(pairs.iter().map(pair).collect())
        }
        Reply::NilArray => Reply::Nil,
        other => single(other),
    }
}

/// Converts a reply to its RESP2 shape, with simple strings as bulk strings, so that they are compared by
/// their text.
pub(crate) fn as_resp2(reply: &Reply) -> Reply {
    flat(reply, &|single| match single {
        Reply::Simple(text) => Reply::bulk(text.as_bytes()),
        other => other.clone(),
    })
}

/// One field of a `COMMAND INFO` entry, to compare.
fn field(entry: &Reply, at: usize) -> String {
    let Reply::Array(fields) = as_resp2(entry) else { panic!("no entry: {entry:?}") };
    match &fields[at] {
        Reply::Array(all) => {
            let mut all: Vec<_> = all.iter().map(|each| without_notes(show(each))).collect();
            all.sort();
            all.join(" ")
        }
        other => show(other),
    }
}

/// Removes the `notes` of a key specification, which only Redis has.
fn without_notes(shown: String) -> String {
    match shown.split_once("\"notes\": ").or(shown.split_once("\"notes\", ")) {
        Some((before, behind)) => {
            format!("{before}{}", behind.split_once("\", ").map_or(behind, |(_, rest)| rest))
        }
        None => shown,
    }
}

/// The fields of `COMMAND INFO` that intentionally differ from Debian's Redis 7.0.
const DIFFERS: [(&str, usize); 17] = [
    // The command tips of `MSETNX` differ from those of Redis because it is atomic, so a client must not
    // split it across shards.
    ("msetnx", 7),
    // The command tips of the next three commands differ from those of Redis because they act on one node: a
    // client should send them to all nodes and sum any counts.
    ("config|resetstat", 7),
    ("config|rewrite", 7),
    ("latency|reset", 7),
    // As documented for Redis 7.2: the `CLUSTER` commands are allowed while loading, and `COMMAND GETKEYS`
    // accepts a command without arguments.
    ("cluster|shards", 2),
    ("cluster|slots", 2),
    ("command|getkeys", 1),
    ("command|getkeysandflags", 1),
    // Redis 7.2 allows these commands in scripts.
    ("blpop", 2),
    ("brpop", 2),
    ("blmove", 2),
    ("brpoplpush", 2),
    ("bzpopmin", 2),
    ("bzpopmax", 2),
    ("wait", 2),
    // Redis 7.2 added `WITHSCORE`.
    ("zrank", 1),
    ("zrevrank", 1),
];

#[test]
#[ignore = "needs a Redis: scripts/ci/compare-redis"]
fn command_info_is_that_of_a_real_redis() {
    let mut redis = Redis::connect();
    let (mut compared, mut differences) = (0, Vec::new());
    for spec in table().iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands)) {
        let words: [&[u8]; 3] = [b"COMMAND", b"INFO", spec.name.as_bytes()];
        let Reply::Array(theirs) = redis.ask(&words) else { panic!("COMMAND INFO {}", spec.name) };
        if theirs[0] == Reply::Nil {
            continue;
        }
        let Reply::Array(ours) = Store::default().run(&words).reply else {
            panic!("COMMAND INFO {}", spec.name)
        };
        compared += 1;
        // The last field, the list of subcommands, is skipped here: each subcommand is compared separately.
        for at in 0..9 {
            let (ours, theirs) = (field(&ours[0], at), field(&theirs[0], at));
            if ours != theirs && !DIFFERS.contains(&(spec.name, at)) {
                differences.push(format!("{} field {at}: ours {ours}, theirs {theirs}", spec.name));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert!(compared > 60, "only {compared} commands are in both");
    println!("{compared} commands are described alike");
}
