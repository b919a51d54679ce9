//! `kvorum rewind` and `kvorum export --at` on one node. `scripts/ci/history` compares both with Redis, also in a
//! cluster.

mod locks;
mod max_size;

use crate::process::{Client, Reply};
use crate::proxy::{Action, Proxy};
use crate::rig::Rig;
use kvorum_testkit::{sized, until};
use std::process::Stdio;
use std::sync::mpsc;

/// The database in which the tests write. It is not the one that a new connection selects.
const DATABASE: &str = "2";

fn call(client: &mut Client, command: &str) -> Reply {
    let reply = client.call(&command.split(' ').collect::<Vec<_>>());
    assert!(!matches!(reply, Reply::Error(_)), "{command}: {reply:?}");
    reply
}

fn texts(reply: Reply) -> Vec<String> {
    match reply {
        Reply::Bulk(bytes) => vec![String::from_utf8_lossy(&bytes).into_owned()],
        Reply::Array(items) => items.into_iter().flat_map(texts).collect(),
        Reply::Nil => vec!["nil".to_owned()],
        Reply::Integer(number) => vec![number.to_string()],
        Reply::Simple(text) | Reply::Error(text) => vec![text],
    }
}

/// Returns the flags that follow `introduction` in the output of a rewind.
fn flags_after(output: &str, introduction: &str) -> String {
    let (_, rest) = output.split_once(introduction).unwrap_or_else(|| panic!("{output}"));
    rest.split([',', '\n']).next().expect("a line").trim().to_owned()
}

impl Rig {
    fn with_history() -> Rig {
        let mut rig = Rig::new();
        rig.run("NAMESPACE SET 2 history 1d; SELECT 2");
        rig
    }

    /// Executes commands that are separated by semicolons, and returns the words of the last reply.
    fn run(&mut self, commands: &str) -> String {
        let replies: Vec<_> = commands.split("; ").map(|command| call(&mut self.client, command)).collect();
        texts(replies.into_iter().next_back().expect("a command")).join(" ")
    }

    fn cursor(&mut self) -> String {
        texts(call(&mut self.client, "CHANGES $")).remove(0)
    }

    fn now_ms(&mut self) -> u64 {
        let time = texts(call(&mut self.client, "TIME"));
        time[0].parse::<u64>().expect("seconds") * 1000 + time[1].parse::<u64>().expect("microseconds") / 1000
    }

    /// Returns a time that is after all earlier writes and before all later ones.
    fn time(&mut self) -> u64 {
        let time_ms = self.now_ms();
        until("the clock advances", || self.now_ms() != time_ms);
        time_ms
    }

    /// Writes one small and one large collection of each type, and returns a summary of them.
    fn fill(&mut self) -> String {
        let script = "for _, size in ipairs({3, 2500}) do for n = 1, size do \
            redis.call('RPUSH', 'list' .. size, n) redis.call('SADD', 'set' .. size, n) \
            redis.call('HSET', 'hash' .. size, n, n) redis.call('ZADD', 'zset' .. size, n / 7, n) \
            redis.call('XADD', 'stream' .. size, n .. '-1', 'n', n) end end";
        assert_eq!(self.client.call(&["EVAL", script, "0"]), Reply::Nil);
        for size in [3, 2500] {
            self.run(&format!(
                "PEXPIREAT list{size} 4000000000000; HPEXPIREAT hash{size} 4000000000001 FIELDS 1 2; \
                 XGROUP CREATE stream{size} workers 0; XREADGROUP GROUP workers ada COUNT 2 STREAMS stream{size} >; \
                 XDEL stream{size} 1-1"
            ));
        }
        self.contents()
    }

    fn contents(&mut self) -> String {
        let reads = [
            "DBSIZE",
            "LRANGE list# 0 -1",
            "PEXPIRETIME list#",
            "SORT set#",
            "HMGET hash# 1 2 3 2500",
            "HLEN hash#",
            "HPEXPIRETIME hash# FIELDS 2 1 2",
            "ZRANGE zset# 0 -1 WITHSCORES",
            "XRANGE stream# - +",
            "XPENDING stream# workers",
            "XINFO GROUPS stream#",
        ];
        ["3", "2500"].map(|size| reads.map(|read| self.run(&read.replace('#', size))).join("\n")).join("\n")
    }

    /// Sends later subcommands through a proxy, which applies `intervene` to the first command that `start` begins.
    fn intercept_once(
        &mut self,
        start: &'static str,
        intervene: impl FnOnce(&mut Client) -> Action + Send + 'static,
    ) {
        let (mut client, mut intervene) = (self.node.connect(), Some(intervene));
        call(&mut client, "SELECT 2");
        let proxy = Proxy::start(self.node.resp, move |words| {
            let intervene = intervene.take_if(|_| words.join(" ").starts_with(start));
            intervene.map_or(Action::Forward, |intervene| intervene(&mut client))
        });
        self.address = proxy.address;
        self.proxy = Some(proxy);
    }

    #[track_caller]
    fn rewind(&self, flags: &str, status: i32, text: &str) -> String {
        self.expect(&format!("rewind {DATABASE} {flags}"), status, text)
    }

    fn history_setting(&mut self) -> String {
        let words = texts(call(&mut self.client, "NAMESPACE LIST"));
        let row = words.chunks(2).skip_while(|pair| *pair != ["name", DATABASE]);
        row.into_iter().find(|pair| pair[0] == "history").expect("a setting")[1].clone()
    }
}

#[test]
fn a_rewind_undoes_one_period_of_one_prefix_and_can_be_undone() {
    let mut rig = Rig::with_history();
    rig.run("MSET c:changed old c:deleted old c:later old c:only-later old c:same old other old");
    let to = rig.cursor();
    rig.run("MSET c:changed bad c:later bad c:same old c:new\x1b[2J bad other bad; DEL c:deleted");
    let until = rig.cursor();
    rig.run("MSET c:later bad c:only-later good");
    let all = "MGET c:changed c:deleted c:later c:only-later c:same c:new\x1b[2J other";
    let (before, version) = (rig.cursor(), rig.run("GETV c:same"));

    let plan = rig.rewind(
        &format!("--to {to} --until {until} --prefix c:"),
        0,
        "would restore 2 keys and delete 1; 1 was written",
    );
    assert!(plan.contains("delete \"c:new\\x1b[2J\"\n") && plan.contains("keep \"c:later\"\n"), "{plan}");
    assert_eq!(rig.run(&format!("CHANGES {before}")).split(' ').count(), 1, "a dry run writes nothing");

    let flags = format!("--prefix c: {}", flags_after(&plan, "repeat with"));
    let done = rig.rewind(&flags, 2, "restored 2 keys and deleted 1; 1 was written");
    assert_eq!(rig.run(all), "old old bad good old nil bad");
    assert_eq!(rig.run("GETV c:same"), version);
    rig.rewind(&flags, 2, "restored 0 keys and deleted 0; 1 was written");

    rig.rewind(
        &format!("{flags} {}", flags_after(&done, "To undo this, repeat with")),
        0,
        "restored 2 keys and deleted 1",
    );
    assert_eq!(rig.run(all), "bad nil bad good old bad bad");
    rig.rewind(&format!("{flags} --overwrite"), 0, "restored 3 keys and deleted 1; 4 of them were written");
    assert_eq!(rig.run(all), "old old old good old nil bad");
    rig.rewind(
        &format!("--to {to} --key other --key missing --key other --yes"),
        0,
        "restored 1 key and deleted 0; 1 is",
    );
    assert_eq!(rig.run(all), "old old old good old nil old");
}

#[test]
fn a_period_can_end_between_changes_of_one_millisecond() {
    let mut rig = Rig::with_history();
    let to = rig.cursor();
    let cursors: Vec<_> =
        (0..200).map(|n| (rig.run(&format!("SET k{n} 1; SET common {n}")), rig.cursor()).1).collect();
    for last in (0..199).step_by(sized(99, 18)) {
        let expected = format!("would restore 0 keys and delete {}; 1 was written", last + 1);
        rig.rewind(&format!("--to {to} --until {}", cursors[last]), 0, &expected);
    }
}

/// Regression: these flags had no `--until`, so the one of the original command stayed in effect and nothing was undone.
#[test]
fn the_undo_flags_that_are_printed_at_the_start_replace_the_end_of_the_period() {
    let mut rig = Rig::with_history();
    rig.run("SET k good");
    let to = rig.cursor();
    rig.run("SET k bad");
    let flags = format!("--to {to} --until {} --yes", rig.cursor());
    let done = rig.rewind(&flags, 0, "restored 1 key and deleted 0");
    rig.rewind(
        &format!("{flags} {}", flags_after(&done, "or undo it with")),
        0,
        "restored 1 key and deleted 0",
    );
    assert_eq!(rig.run("GET k"), "bad");
}

#[test]
fn flushall_is_undone_in_all_databases_that_have_history() {
    let mut rig = Rig::with_history();
    rig.run("NAMESPACE SET 5 history 1d; SELECT 5; SET five 5; SELECT 6; SET six 6; SELECT 2");
    let (contents, to) = (rig.fill(), rig.time());
    rig.run("FLUSHALL; SET list3 new");
    let plan = rig.expect(&format!("rewind --all --to {to}"), 0, "changes in namespaces 2, 5 after");
    assert!(plan.contains("restore … (--list shows all)"), "{plan}");
    let flags = format!("rewind --all --list {}", flags_after(&plan, "repeat with"));
    let done = rig.expect(&flags, 0, "restore 5 \"five\"\nrestored 11 keys and deleted 0");
    assert_eq!(rig.contents(), contents);
    assert_eq!(rig.run("SELECT 5; GET five"), "5");
    rig.expect(&flags, 0, "restored 0 keys and deleted 0; 11 are already as they were");
    rig.expect(
        &format!("{flags} {}", flags_after(&done, "To undo this, repeat with")),
        0,
        "restored 1 key and deleted 10",
    );
    assert_eq!(rig.run("SELECT 2; KEYS *"), "list3");
}

#[test]
fn collections_are_read_in_pages_if_dump_is_refused() {
    let mut rig = Rig::with_history();
    let (contents, to) = (rig.fill(), rig.cursor());
    rig.run("ACL SETUSER pages on >secret ~* +@all -dump; FLUSHDB");
    let flags = format!("--to {to} --user pages --requirepass secret --yes");
    rig.rewind(&flags, 0, "restored 10 keys");
    assert_eq!(rig.contents(), contents);
    rig.rewind(&flags, 0, "restored 0 keys");
}

#[test]
fn values_beyond_the_memory_limit_of_a_batch_are_restored() {
    let mut rig = Rig::with_history();
    (0..8).for_each(|n| drop(rig.run(&format!("SETRANGE big{n} 5000000 {n}"))));
    let to = rig.cursor();
    rig.run("FLUSHDB");
    rig.rewind(&format!("--to {to} --yes"), 0, "restored 8 keys");
    (0..8).for_each(|n| assert_eq!(rig.run(&format!("GETRANGE big{n} 5000000 -1")), n.to_string()));
}

#[test]
fn keys_whose_time_to_live_has_ended_stay_gone() {
    let mut rig = Rig::with_history();
    let to = loop {
        rig.run("SET deleted 1 PX 200; SET renewed 1 PX 200; HSET hash short 1 long 1; HPEXPIRE hash 200 FIELDS 1 short");
        let (to, _) = (rig.cursor(), rig.run("PERSIST renewed"));
        // A slow machine may need several attempts.
        if rig.run("DEL deleted hash") == "2" {
            break to;
        }
    };
    let deadline = rig.now_ms() + 200;
    until("the deadline has passed", || rig.now_ms() > deadline);
    rig.rewind(&format!("--to {to} --expire --yes"), 0, "restored 1 key and deleted 1; 1 has expired since");
    assert_eq!((rig.run("KEYS *"), rig.run("HKEYS hash")), ("hash".to_owned(), "long".to_owned()));
}

/// Regression test: with `--elements`, only the time to live of the fields was compared with the present.
#[test]
fn a_collection_whose_time_to_live_has_ended_is_deleted_although_its_elements_are_rewound() {
    let mut rig = Rig::with_history();
    let to = loop {
        rig.run("HSET hash field old; PEXPIRE hash 200");
        let to = rig.cursor();
        // A slow machine may need several attempts.
        if rig.run("PERSIST hash") == "1" {
            break to;
        }
    };
    rig.run("HSET hash field new");

    let deadline = rig.now_ms() + 200;
    until("the deadline has passed", || rig.now_ms() > deadline);
    rig.rewind(&format!("--to {to} --elements --expire --yes"), 0, "restored 0 keys and deleted 1");
    assert_eq!(rig.run("EXISTS hash"), "0");
}

/// Regression test: a field whose times to live at both ends of the period had ended counted as unchanged, although it
/// had been renewed afterwards.
#[test]
fn a_field_that_was_renewed_after_the_period_is_rewound() {
    let mut rig = Rig::with_history();
    let period = loop {
        rig.run("HSET hash field old deleted old other 1; HPEXPIRE hash 200 FIELDS 2 field deleted");
        let to = rig.cursor();
        let was_present = rig.run("HSETEX hash PX 200 FIELDS 1 field new; HDEL hash deleted") == "1";
        let end = rig.cursor();
        rig.run("HSET hash deleted later");
        // A slow machine may need several attempts.
        if rig.run("HPEXPIREAT hash 4000000000000 FIELDS 1 field") == "1" && was_present {
            break format!("--to {to} --until {end} --elements --overwrite --yes");
        }
    };
    let deadline = rig.now_ms() + 200;
    until("the deadline has passed", || rig.now_ms() > deadline);

    rig.rewind(&period, 0, "restored");
    assert_eq!(rig.run("HMGET hash field deleted"), "old old");
    assert_eq!(rig.run("HPEXPIRETIME hash FIELDS 1 field"), "4000000000000");

    rig.rewind(&format!("{period} --expire"), 0, "restored");
    assert_eq!(rig.run("HKEYS hash"), "other");
}

#[test]
fn bad_arguments_name_their_cause_and_change_nothing() {
    let mut rig = Rig::with_history();
    rig.run("NAMESPACE SET 5 history 1d; SET key old");
    let (cursor, earlier, later) = (rig.cursor(), rig.time(), rig.time());
    rig.run("SET key new; ACL SETUSER reader on >secret ~* +@all -set");
    for (arguments, status, cause) in [
        ("2 --to -2d".to_owned(), 1, "HISTORYGONE"),
        ("2 --to 2999-01-01T00:00:00Z".to_owned(), 1, "future"),
        ("2 --to yesterday".to_owned(), 1, "cursor"),
        ("2 --to 10m".to_owned(), 2, "-1h30m"),
        ("3 --to -1ms".to_owned(), 1, "history"),
        ("missing --to -1ms".to_owned(), 1, "cannot select namespace missing"),
        (format!("5 --to {cursor}"), 1, "HISTORYGONE"),
        (format!("--all --to {cursor}"), 1, "a cursor belongs to one namespace"),
        (format!("--to {cursor}"), 2, "NAMESPACE"),
        (format!("2 --to {later} --until {earlier}"), 1, "--until is earlier than --to"),
        (format!("2 --to {cursor} --prefix="), 1, "the prefix is empty"),
        (format!("2 --to {cursor} --user reader --requirepass secret"), 1, "NOPERM"),
    ] {
        rig.expect(&format!("rewind {arguments} --yes"), status, cause);
    }
    assert_eq!(rig.run("GET key"), "new");
}

#[test]
fn a_failed_read_is_neither_a_missing_key_nor_the_past() {
    let mut rig = Rig::with_history();
    rig.run("SET key old");
    let flags = format!("--to {} --yes", rig.cursor());
    for start in ["DUMP", "PEXPIRETIME key", "HISTORY", "ASOF CURSOR", "SELECT", "WATCH", "MULTI"] {
        for action in [Action::Disconnect, Action::Refuse("TRYAGAIN no leader")] {
            rig.run("SET key new");
            rig.intercept_once(start, move |_| action);
            rig.rewind(&flags, 0, "restored 1 key and deleted 0");
            assert_eq!(rig.run("GET key"), "old", "{action:?} at {start}");
        }
        for error in ["HISTORYGONE too old", "NOPERM no access"] {
            rig.run("SET key new");
            rig.intercept_once(start, move |_| Action::Refuse(error));
            // A key whose `DUMP` is refused is read with the commands of its type.
            let (status, value) =
                if (start, error) == ("DUMP", "NOPERM no access") { (0, "old") } else { (1, "new") };
            rig.rewind(&flags, status, if status == 0 { "restored 1 key" } else { error });
            assert_eq!(rig.run("GET key"), value, "{error} at {start}");
        }
    }
}

#[test]
fn a_concurrent_write_is_kept_or_reported() {
    let mut rig = Rig::with_history();
    rig.run("MSET busy old quiet old");
    let to = rig.cursor();
    for start in ["WATCH", "HISTORY", "MULTI", "EXEC"] {
        for (flag, status, text, values) in [
            ("--yes", 2, "restored 1 key and deleted 0; 1 was written", "concurrent old"),
            ("--yes --overwrite", 0, "restored 2 keys and deleted 0; 1 of them was written", "old old"),
        ] {
            rig.run("MSET busy bad quiet bad");
            rig.intercept_once(start, |client| (call(client, "SET busy concurrent"), Action::Forward).1);
            rig.rewind(&format!("--to {to} {flag}"), status, text);
            assert_eq!(rig.run("MGET busy quiet"), values, "at {start}");
        }
    }
}

#[test]
fn a_write_whose_reply_is_lost_is_not_taken_for_a_later_write() {
    let mut rig = Rig::with_history();
    rig.run("SET key old");
    let flags = format!("--to {} --yes", rig.cursor());
    for action in [Action::LoseReply, Action::Disconnect, Action::Refuse("UNKNOWN no majority")] {
        rig.run("MSET key bad new bad");
        rig.intercept_once("EXEC", move |_| action);
        rig.rewind(&flags, 0, "restored 1 key and deleted 1\n");
        assert_eq!(rig.run("MGET key new"), "old nil");
    }
}

#[test]
fn a_temporary_key_that_was_changed_is_built_again() {
    let mut rig = Rig::with_history();
    let (contents, to) = (rig.fill(), rig.cursor());
    rig.run("DEL set2500");
    rig.intercept_once("WATCH kvorum-rewind:", |client| {
        let temporary = texts(call(client, "KEYS kvorum-rewind:*")).remove(0);
        (call(client, &format!("SREM {temporary} 7")), Action::Forward).1
    });
    rig.rewind(&format!("--to {to} --yes"), 0, "restored 1 key");
    assert_eq!(rig.contents(), contents);
}

#[test]
fn a_killed_rewind_is_completed_by_the_flags_that_it_has_printed() {
    let mut rig = Rig::with_history();
    rig.run("NAMESPACE SET 2 history 5m");
    let (contents, to) = (rig.fill(), rig.cursor());
    rig.run("DEL list3 hash3; DEL zset2500; DEL set2500; SET extra bad");
    let ((reached, has_reached), (resume, may_resume)) = (mpsc::channel(), mpsc::channel());
    rig.intercept_once("SADD kvorum-rewind:", move |_| {
        reached.send(()).expect("a waiting test");
        may_resume.recv().map_or(Action::Disconnect, |()| Action::Forward)
    });
    let mut command = rig.command(&format!("rewind 2 --to {to} --yes"));
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("the program starts");
    has_reached.recv().expect("the rewind builds the set");
    child.kill().expect("a running process");
    let printed = String::from_utf8(child.wait_with_output().expect("its end").stderr).expect("text");
    resume.send(()).expect("a waiting proxy");
    assert!(printed.contains("NAMESPACE SET 2 history 5m"), "{printed}");
    assert_ne!(rig.history_setting(), "5m", "the repetition needs the history");

    rig.run("SET meanwhile good");
    rig.rewind(&format!("{} --yes", flags_after(&printed, "repeat it with")), 0, "and deleted 1");
    assert_eq!(rig.run("GETDEL meanwhile"), "good");
    assert_eq!(rig.contents(), contents);
}

/// Regression test: only commands were retried, so a rewind ended when a connection for its next step failed.
#[test]
fn a_rewind_continues_if_a_later_connection_fails_while_it_is_opened() {
    let mut rig = Rig::with_history();
    rig.run("SET key good");
    let to = rig.cursor();
    rig.run("SET key bad");

    // Each connection begins with `PING`.
    let mut connections = 0;
    let proxy = Proxy::start(rig.node.resp, move |words| {
        if words != ["PING"] {
            return Action::Forward;
        }
        connections += 1;
        if connections % 2 == 0 { Action::Disconnect } else { Action::Forward }
    });
    rig.address = proxy.address;

    rig.rewind(&format!("--to {to} --yes"), 0, "restored 1");
    assert_eq!(rig.run("GET key"), "good");
}

#[test]
fn a_short_history_is_lengthened_only_while_keys_are_written() {
    let mut rig = Rig::with_history();
    rig.run("NAMESPACE SET 2 history 5m; ACL SETUSER limited on >secret ~* +@all -namespace|set");
    let to = rig.cursor();
    for (flags, text) in [
        ("", "a dry run does not lengthen it"),
        (" --yes --user limited --requirepass secret", "NOPERM"),
        (" --yes", "until this rewind is complete"),
    ] {
        rig.run("SET key bad");
        rig.rewind(&format!("--to {to}{flags}"), 0, text);
        assert_eq!(rig.run("EXISTS key"), if flags.is_empty() { "1" } else { "0" });
        assert_eq!(rig.history_setting(), "5m");
    }
    rig.run("SET key bad");
    rig.intercept_once("EXEC", |client| (call(client, "NAMESPACE SET 2 history 3d"), Action::Forward).1);
    rig.rewind(&format!("--to {to} --yes"), 0, "deleted 1");
    assert_eq!(rig.history_setting(), "3d");
}

#[test]
fn an_export_contains_one_moment_even_if_its_connection_breaks() {
    let mut rig = Rig::with_history();
    rig.run("NAMESPACE SET 5 history 1d; SELECT 5; SET five old; SELECT 2");
    let (contents, cursor, time) = (rig.fill(), rig.cursor(), rig.time());
    rig.run("FLUSHALL; SET set3 new");
    rig.expect(
        &format!("export - --format jsonl --at {time} --prefix f"),
        0,
        r#""key":"five","type":"string","value":"old""#,
    );
    rig.expect("export - --format jsonl --at now", 0, "1 read: 1 written");
    rig.intercept_once("DUMP set3", |_| Action::Disconnect);
    rig.expect(&format!("export past.rdb --from 2 --at {cursor}"), 0, "10 read: 10 written");
    rig.expect("import past.rdb --into 7", 0, "10 written");
    rig.run("SELECT 7");
    assert_eq!(rig.contents(), contents);

    rig.expect(&format!("export all.rdb --at {time}"), 1, "namespace 7 contains keys but has no history");
    rig.expect("export all.rdb --from 2 --at -2d", 1, "HISTORYGONE");
    rig.intercept_once("DUMP", |_| Action::Refuse("HISTORYGONE too old"));
    rig.expect(&format!("export all.rdb --from 2 --at {cursor}"), 1, "HISTORYGONE");
    assert!(!rig.directory.path().join("all.rdb").exists());
}

/// Regression test: such a rewind passed for one of all keys.
#[test]
fn a_rewind_says_which_keys_it_cannot_find() {
    let mut rig = Rig::with_history();
    rig.run("MSET a:1 old b:1 old; ACL SETUSER app on >x ~a:* ~kvorum-rewind:* +@all");
    let to = rig.time();
    rig.run("MSET a:1 new b:1 new");

    let rewind = format!("rewind {DATABASE} --to {to} --user app --requirepass x");
    rig.expect(&rewind, 0, "the keys that this user may not read are left out");
    assert!(!rig.expect(&format!("{rewind} --prefix a:"), 0, "1 key").contains("left out"));
    rig.expect(&format!("rewind --all --to {to}"), 0, "have no history, and are left out: 0 1 3 4");
}
