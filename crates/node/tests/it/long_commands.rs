//! Long commands on a standalone node: their results, and what happens between their steps.

use crate::support::{self, Client, Words, World, parse, request, show};
use kvorum_model::Reply;
use kvorum_node::{NamespaceId, Node, Prefetch, Session};

/// The number of elements of the test collections. Each of them needs several pieces.
const ELEMENTS: usize = 3_000;

fn world(short_elements_max: usize) -> World {
    let mut world = World::new();
    world.settings.short_elements_max = short_elements_max;
    world
}

/// Returns a command that adds the elements `from..from + count`, each formatted by `element`.
pub(crate) fn adding(head: &str, from: usize, count: usize, element: fn(usize) -> String) -> String {
    (from..from + count).fold(head.to_owned(), |line, number| format!("{line} {}", element(number)))
}

pub(crate) fn member(number: usize) -> String {
    // Some names are too long to be stored in a key.
    if number.is_multiple_of(500) { format!("{number:x>300}") } else { format!("m{number}") }
}

pub(crate) fn scored(number: usize) -> String {
    format!("{}.25 {}", number % 1_000, member(number))
}

fn field(number: usize) -> String {
    format!("{} {number}", member(number))
}

/// Returns a command that reads or changes many elements of the keys `z0` to `z2`, `s0` to `s2` and so on.
fn command(dice: &mut fastrand::Rng) -> String {
    let [a, b, c] = [(); 3].map(|()| dice.u8(0..3));
    let (from, count) = (dice.usize(..ELEMENTS), [5, 60, 700, ELEMENTS][dice.usize(..4)]);
    let kind = ["z", "s", "h", "l", "x", "b"][dice.usize(..6)];
    let operation = ["UNION", "INTER", "DIFF"][dice.usize(..3)];
    let options = ["", "WEIGHTS 2 -0.5", "AGGREGATE MIN", "WEIGHTS inf 0"][dice.usize(..4)];
    let options = if operation == "DIFF" { "" } else { options };
    match dice.u8(0..30) {
        0..=2 => adding(&format!("ZADD z{a}"), from, count, scored),
        3..=4 => adding(&format!("SADD s{a}"), from, count, member),
        5 => adding(&format!("HSET h{a}"), from, count, field),
        6 => adding(&format!("RPUSH l{a}"), from, count, |number| (number % 7).to_string()),
        7 => adding(&format!("LPUSH l{a}"), from, count, |number| number.to_string()),
        8 => adding(&format!("HPEXPIRE h{a} {} FIELDS {count}", dice.u32(1..9_000)), from, count, member),
        9 => adding(&format!("{} {kind}{a}", ["ZREM", "SREM", "HDEL"][usize::from(b)]), from, count, member),
        10 => format!("COPY {kind}{a} {kind}{b} REPLACE"),
        11 => format!("RENAME {kind}{a} {kind}{b}"),
        12..=13 => format!("Z{operation}STORE z{a} 2 z{b} {}{c} {options}", ["z", "s"][dice.usize(..2)]),
        14 => format!("Z{operation} 2 z{b} z{c} {options} WITHSCORES"),
        15 => format!("S{operation}STORE s{a} s{b} s{c}"),
        16 => format!("S{operation} s{a} s{b} s{c}"),
        17 => format!("SINTERCARD 2 s{a} s{b} LIMIT {count}; ZINTERCARD 2 z{a} s{b}"),
        18 => format!("ZRANGESTORE z{a} z{b} {from} {} {}", from + count, ["", "REV"][dice.usize(..2)]),
        19 => format!("ZRANGESTORE z{a} z{b} ({} +inf BYSCORE LIMIT {c} {count}", from / 4),
        20 => format!("ZREMRANGEBYSCORE z{a} {} {}", from / 3, (from + count) / 3),
        21 => format!("ZREMRANGEBYRANK z{a} -{} -{}", from + count, from + 1),
        22 => format!("ZPOPMAX z{a} {count}; ZRANK z{a} m{from}"),
        23 => format!("LREM l{a} 0 {b}; LINSERT l{a} BEFORE {from} new; LTRIM l{a} {c} -200"),
        24 => format!("SORT l{a} ALPHA DESC STORE l{b}"),
        25 => (0..count.min(200)).map(|_| format!("XADD x{a} * field {from};")).collect(),
        26 => format!(
            "XGROUP CREATE x{a} g 0; XREADGROUP GROUP g c COUNT 70 STREAMS x{a} >; XTRIM x{a} MAXLEN 150"
        ),
        27 => format!("SETRANGE b{a} {} text; SETBIT b{a} {} 1", from * 100, count * 900),
        28 => format!("PEXPIRE {kind}{a} {}", dice.u32(1..60_000)),
        _ => format!("DEL {kind}{a}"),
    }
}

/// Returns a reply as text, with the elements of unordered replies sorted.
fn canonical(reply: &Reply) -> String {
    let mut parts: Vec<String> = match reply {
        Reply::Set(all) => all.iter().map(show).collect(),
        Reply::Map(all) => {
            all.iter().map(|(name, value)| format!("{}={}", show(name), show(value))).collect()
        }
        Reply::Strings(strings) => return canonical(&strings.clone().unpack()),
        reply => return show(reply),
    };
    parts.sort();
    parts.join(",")
}

fn in_script(commands: Vec<Words>) -> Words {
    let script = "local at, replies = 1, {}
        while at <= #ARGV do
            local reply = redis.pcall(unpack(ARGV, at + 1, at + ARGV[at]))
            replies[#replies + 1] = type(reply) == 'table' and (reply.err or #reply) or reply
            at = at + ARGV[at] + 1
        end
        return replies";
    let with_length = |words: Words| std::iter::once(words.len().to_string().into_bytes()).chain(words);
    let head = ["EVAL", script, "0"].map(|word| word.as_bytes().to_vec());
    head.into_iter().chain(commands.into_iter().flat_map(with_length)).collect()
}

/// Runs the random commands of a seed alone, in transactions and in scripts. Returns all replies, followed by
/// the contents of all keys, and the number of times that a request was blocked.
fn replies(seed: u64, short_elements_max: usize) -> (Vec<String>, usize) {
    let mut world = world(short_elements_max);
    world.settings.memory_bytes = 128 << 20;
    let node = world.open();
    let (mut client, mut dice, mut all) = (Client::new(&node), fastrand::Rng::with_seed(seed), Vec::new());
    for number in 0..3 {
        client.run(&adding(&format!("ZADD z{number}"), number * 900, ELEMENTS, scored));
        client.run(&adding(&format!("SADD s{number}"), number * 900, ELEMENTS >> (3 * number), member));
    }
    for _ in 0..40 {
        let text = (0..dice.usize(1..4)).map(|_| command(&mut dice)).collect::<Vec<_>>().join(";");
        let commands = parse(&text);
        let replies = match dice.u8(0..4) {
            0 => client.try_exec(&commands).unwrap().unwrap(),
            1 => client.pipeline(&[in_script(commands)]),
            _ => client.pipeline(&commands),
        };
        all.extend(replies.iter().map(|reply| format!("{:.80}: {}", text, canonical(reply))));
        world.clock.add(dice.u64(0..1_000));
        node.sweep_orphans().unwrap();
    }
    for n in 0..3 {
        let reads = format!(
            "ZRANGE z{n} 0 -1 WITHSCORES; SMEMBERS s{n}; HGETALL h{n}; LRANGE l{n} 0 -1; XRANGE x{n} - +; \
             XPENDING x{n} g; BITCOUNT b{n}; STRLEN b{n}; PTTL z{n}; PTTL h{n}; PTTL l{n}; ZSCORE z{n} m1001"
        );
        all.extend(client.run(&reads).iter().map(canonical));
    }
    (all, client.fetches)
}

#[test]
fn replies_do_not_depend_on_which_commands_are_long() {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    for seed in number("SEED").map_or(0..number("SEEDS").unwrap_or(2), |seed| seed..seed + 1) {
        let ((expected, few), (found, many)) = (replies(seed, usize::MAX), replies(seed, 50));
        assert_eq!(found.len(), expected.len());
        for (found, expected) in found.iter().zip(&expected) {
            assert!(found == expected, "SEED={seed}:\n{found:.400}\ninstead of\n{expected:.400}");
        }
        assert!(many > few, "some commands were long");
    }
}

/// A command that is executed one step at a time.
struct Stepped {
    words: Words,
    session: Session,
}

impl Stepped {
    fn new(line: &str) -> Stepped {
        Stepped { words: parse(line).remove(0), session: Session::new() }
    }

    fn step(&mut self, node: &Node) -> Result<String, Prefetch> {
        let (words, mut replies) = (self.words.iter().map(Vec::as_slice).collect::<Vec<_>>(), Vec::new());
        let progress = node.execute(&mut self.session, &[request(NamespaceId::ZERO, &words)], &mut replies);
        replies.first().map(show).ok_or_else(|| progress.blocked.unwrap())
    }

    /// Evaluates the command as a long command, without accepting the result yet.
    fn stage(&mut self, node: &Node) {
        loop {
            let prefetch = self.step(node).expect_err("the command is long");
            let is_long = prefetch.is_long_command();
            self.session.resume(prefetch.run());
            if is_long {
                return;
            }
        }
    }

    fn finish(&mut self, node: &Node) -> String {
        loop {
            match self.step(node) {
                Ok(reply) => return reply,
                Err(prefetch) => self.session.resume(prefetch.run()),
            }
        }
    }
}

fn filled(world: &World) -> (Node, Client) {
    let node = world.open();
    let mut client = Client::new(&node);
    client.run(&adding("ZADD source", 0, ELEMENTS, scored));
    (node, client)
}

#[test]
fn a_result_larger_than_a_batch_is_stored() {
    let mut world = world(100);
    world.settings.memory_bytes = 8 << 20;
    let node = world.open();
    let mut client = Client::new(&node);
    // The set takes about 2.5 MB in a batch, and a batch may have 1 MB.
    (0..200).for_each(|part| _ = client.run(&adding("ZADD big", part * 100, 100, scored)));
    let commands = "COPY big copy; RENAME copy renamed; ZUNIONSTORE union 2 big renamed; \
                    ZREMRANGEBYSCORE union 0 1000; ZRANGESTORE range big 1 -1; ZCARD renamed; ZCARD union";
    let expected = "1 OK 20000 10000 19999 20000 10000";
    assert_eq!(client.text(commands), expected);
    client.run("DEL renamed union range");
    assert_eq!(client.exec_text(commands), expected);
    let Reply::Bulk(payload) = client.run("DUMP range").remove(0) else { panic!("no payload") };
    let restore = vec![b"RESTORE".to_vec(), b"restored".to_vec(), b"0".to_vec(), payload.to_vec()];
    assert_eq!(client.pipeline(&[restore]).iter().map(show).collect::<String>(), "OK");
    assert_eq!(client.text("ZINTERCARD 2 restored big"), "19999");
}

#[test]
fn a_long_command_is_invisible_until_it_ends_and_only_writers_of_its_keys_wait() {
    let world = world(100);
    let (node, mut client) = filled(&world);
    client.run("ZADD target 1 old");
    let mut copy = Stepped::new("COPY source target REPLACE");
    copy.stage(&node);
    assert_eq!(client.text("ZCARD target; ZCARD source; ZADD other 1 a"), "1 3000 1");
    assert_eq!(node.sweep_orphans().unwrap(), 0, "the staged elements are not orphans");
    let mut writer = Stepped::new("ZADD source 1 late");
    let mut waiting = writer.step(&node).expect_err("the writer waits");
    assert_eq!(copy.finish(&node), "1");
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .unwrap()
        .block_on(waiting.wait_for_turn());
    writer.session.resume(waiting.run());
    assert_eq!(writer.finish(&node), "1");
    assert_eq!(client.text("ZCARD target; ZCARD source; ZCOUNT target -inf +inf"), "3000 3001 3000");
}

#[test]
fn only_a_write_is_repeated_if_its_keys_have_changed() {
    let world = world(100);
    let (node, mut client) = filled(&world);
    let mut count = Stepped::new("ZINTERCARD 2 source source");
    count.stage(&node);
    client.run("ZADD source 1 late");
    assert_eq!(count.finish(&node), "3000", "a read takes effect at its snapshot");

    // The new key is absent both before and after the flush, but the staged elements are gone.
    let mut push = Stepped::new(&adding("RPUSH list", 0, ELEMENTS, member));
    push.stage(&node);
    client.run("FLUSHDB");
    assert_eq!(push.finish(&node), "3000");
    assert_eq!(client.text("LINDEX list 1; LINDEX list -1"), client.text("ECHO m1; ECHO m2999"));
}

#[test]
fn a_staged_collection_is_published_once_and_never_together_with_a_flush() {
    let world = world(100);
    let (_node, mut client) = filled(&world);
    let twice = "COPY source a; RENAME a {a}2; COPY source a; ZREMRANGEBYRANK a 0 9; ZRANGESTORE b {a}2 0 -1";
    assert_eq!(client.exec_text(twice), "1 OK 1 10 3000");
    let push = adding("RPUSH list", 0, ELEMENTS, member);
    assert_eq!(client.exec_text(&format!("FLUSHDB; {push}")), "OK 3000");
    assert_eq!(client.text("LINDEX list 1"), client.text("ECHO m1"));
}

#[test]
fn a_crash_before_the_end_leaves_the_old_value_and_the_sweep_removes_the_pieces() {
    let world = world(100);
    let (node, mut client) = filled(&world);
    client.run(&adding("ZADD target", 0, 200, scored));
    let mut copy = Stepped::new("COPY source target REPLACE");
    copy.stage(&node);
    client.run("SET later 1");
    let mut crashed = world.settings.clone();
    crashed.data_dir = crashed.data_dir.with_file_name("crashed");
    kvorum_testkit::copy_directory(&world.settings.data_dir, &crashed.data_dir);
    let node = support::open(&crashed, &world.clock);
    assert_eq!((node.sweep_orphans().unwrap(), node.sweep_orphans().unwrap()), (1, 0));
    assert_eq!(Client::new(&node).text("ZCOUNT target -inf +inf; ZCOUNT source -inf +inf"), "200 3000");
}
