//! A refusal by the server leaves nothing of a transaction or script, whatever its cause and its position.
//!
//! Regression: transactions, blocks and scripts each had their own abort rule, and each kept some of their writes.

use super::grammar::{Words, words};
use super::places::{Nodes, Path, Place};
use super::values::{Values, is_error, pipeline, post};
use crate::client::{Client, TestServer};
use crate::temporary_refusals::add_standby;
use kvorum_testkit::{sized, until};

const NAMESPACE: &str = "units";

/// Writes that a full namespace accepts. With four replica groups, each has its key in another one.
const OTHER_WRITES: [&str; 2] = ["LPOP a", "DEL b"];

/// How the commands of a unit are sent.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Form {
    /// A cluster forwards this as a block, if its commands allow that.
    Multi,
    WatchedMulti,
    MultiWithRequestId,
    HttpMulti,
    Script,
    /// A script that ignores the errors of its commands.
    ProtectedScript,
    LongScript,
    /// A transaction with one script for each command.
    MultiOfScripts,
}

const TRANSACTIONS: [Form; 4] = [Form::Multi, Form::WatchedMulti, Form::MultiWithRequestId, Form::HttpMulti];
const SCRIPTS: [Form; 4] = [Form::Script, Form::ProtectedScript, Form::LongScript, Form::MultiOfScripts];

fn script(prologue: &str, function: &str, lines: &[&str]) -> Words {
    let mut text = prologue.to_owned();
    for line in lines {
        text += &format!("redis.{function}('{}') ", line.replace(' ', "','"));
    }
    vec!["EVAL".into(), text.into(), "1".into(), "a".into()]
}

impl Form {
    fn commands(self, lines: &[&str]) -> Vec<Words> {
        let mut commands = match self {
            Form::Script => return vec![script("", "call", lines)],
            Form::ProtectedScript => return vec![script("", "pcall", lines)],
            Form::LongScript => return vec![script("for i = 1, 120000 do end ", "call", lines)],
            Form::WatchedMulti => vec![words("WATCH a")],
            Form::MultiWithRequestId => vec![words(&format!("CLIENT REQUESTID {}", fastrand::u64(..)))],
            Form::Multi | Form::HttpMulti | Form::MultiOfScripts => Vec::new(),
        };

        commands.push(words("MULTI"));
        for line in lines.iter().flat_map(|line| line.split("; ")) {
            commands.push(if self == Form::MultiOfScripts {
                script("", "call", &[line])
            } else {
                words(line)
            });
        }
        commands.push(words("EXEC"));
        commands
    }
}

struct Fixture<'s> {
    server: &'s TestServer,
    client: Client,
}

impl<'s> Fixture<'s> {
    fn new(nodes: &'s Nodes, place: Place) -> Fixture<'s> {
        let server = nodes.create(NAMESPACE, Path { place, ..Path::REFERENCE });
        let mut client = server.connect();
        client.script(&[
            (&format!("SELECT {NAMESPACE}"), "+OK|"),
            ("RPUSH a 1 2 3 4 5 6 7 8 9", ":9|"),
            ("SET b 1", "+OK|"),
            ("SADD members 1 2 3 4 5 6 7 8 9 10 11 12", ":12|"),
        ]);
        Fixture { server, client }
    }

    /// Stores more than `max-size`, and waits until writes are refused.
    fn fill(&mut self) {
        for key in 0..8 {
            let value = std::iter::repeat_with(|| fastrand::u8(..)).take(400_000).collect();
            let set = vec!["SET".into(), format!("ballast:{key}").into(), value];
            assert_eq!(pipeline(&mut self.client, &[set]), [["OK"]]);
        }

        self.client.script(&[(&format!("NAMESPACE SET {NAMESPACE} max-size 1MiB"), "+OK|")]);
        // Each leader, and the coordinator of writes across groups, measures the namespace by itself.
        let probes = ["SET {a} 1", "SET {b} 1", "SET {c} 1", "SET {d} 1"];
        until("the leaders refuse writes", || {
            probes.iter().all(|set| self.client.call(set).starts_with("-OOM"))
        });
        let wide = script("", "call", &probes);
        until("scripts are refused", || {
            is_error(&pipeline(&mut self.client, std::slice::from_ref(&wide))[0])
        });
    }

    fn state(&mut self) -> Vec<Values> {
        pipeline(&mut self.client, &["LRANGE a 0 -1", "GET b", "EXISTS c"].map(words))
    }

    fn run(&mut self, form: Form, lines: &[&str]) -> Values {
        let commands = form.commands(lines);
        let mut replies = match form {
            Form::HttpMulti => post(self.server, NAMESPACE, &commands),
            _ => pipeline(&mut self.client, &commands),
        };
        replies.pop().unwrap()
    }

    /// Checks that a unit changes nothing, and that its only reply is an error that contains `expected`.
    fn check_refused(&mut self, form: Form, lines: &[&str], expected: &str) {
        let unit = format!("{form:?} of {:.200}", lines.join("; "));
        let before = self.state();
        let reply = self.run(form, lines);

        assert_eq!(self.state(), before, "{unit} has changed keys, and replied {reply:?}");
        assert!(reply.len() == 1 && is_error(&reply) && reply[0].contains(expected), "{unit}: {reply:?}");
    }

    fn check_every_position(&mut self, forms: &[Form], refused: &str, expected: &str) {
        for form in forms {
            for position in sized(1..=1, 0..=OTHER_WRITES.len()) {
                let mut lines = OTHER_WRITES.to_vec();
                lines.insert(position, refused);
                self.check_refused(*form, &lines, expected);
            }
        }
    }
}

fn check_limits(place: Place) {
    let nodes = Nodes::start(place);
    let mut fixture = Fixture::new(&nodes, place);
    let all_forms = [TRANSACTIONS, SCRIPTS].concat();

    let long_key = format!("SET {} 1", "k".repeat(70_000));
    fixture.check_every_position(&all_forms, &long_key, "over the limit");
    fixture.check_every_position(&all_forms, "SETRANGE c 400000000 x", "over the limit");
    fixture.check_every_position(&all_forms, "SRANDMEMBER members -100000000", "over the limit");
    fixture.check_every_position(&all_forms, "COPY members c DB 1", "not allowed");
    fixture.check_every_position(&SCRIPTS, "SELECT 1", "cannot change its namespace");
    fixture.check_every_position(&SCRIPTS, "FLUSHALL", "not allowed");
    fixture.check_every_position(&TRANSACTIONS, "EVAL return(string.rep('x',400000000)) 1 a", "memory");

    let long_channel = format!("PUBLISH {} x", "c".repeat(70_000));
    fixture.check_every_position(&all_forms, &long_channel, "the channel name");
    let ignored_copy = "EVAL redis.pcall('COPY','members','c','DB',1) 1 a";
    fixture.check_every_position(&TRANSACTIONS, ignored_copy, "not allowed");

    for catching in ["pcall(f)", "xpcall(f,type)", "coroutine.resume(coroutine.create(f))"] {
        let pop =
            format!("EVAL local\tf=function()string.rep('x',4e8)end;redis.call('LPOP','a'){catching} 1 a");
        fixture.check_refused(Form::Multi, &[&pop], "memory");
    }

    // A script may try out what the server offers, but keeps nothing if it fails at that.
    fixture.check_every_position(&[Form::Script, Form::LongScript], "CLUSTER INFO", "not allowed");
    assert_eq!(fixture.run(Form::ProtectedScript, &["SET probed 1", "CLUSTER INFO"]), ["nil"]);
    let own_error = "EVAL redis.pcall('CLUSTER','INFO')redis.call('INCR','probed')return{err='ERR\\32own'} 0";
    fixture.client.script(&[(own_error, "-ERR own|"), ("GETDEL probed", "$1|2|")]);

    add_standby(fixture.server, "0", "copy");
    let on_standby = format!("SELECT copy; SET c 1; SELECT {NAMESPACE}");
    fixture.check_every_position(&TRANSACTIONS, &on_standby, "READONLY");

    // Whether this script can run depends on the place.
    let counting =
        "EVAL redis.call('DBSIZE')return(redis.call('XLEN','{a}s')+#redis.call('XRANGE','{a}s','-','+')) 1 a";
    let reply = fixture.run(Form::Multi, &["XADD {a}s * f v", counting]);
    let has_failed = reply.iter().any(|value| value.contains("ERR"));
    assert_eq!(fixture.client.call("XLEN {a}s"), if has_failed { ":0|" } else { ":1|" }, "{reply:?}");
}

fn check_max_size(place: Place) {
    let nodes = Nodes::start(place);
    let mut fixture = Fixture::new(&nodes, place);
    fixture.fill();

    for growing in ["HSET c f v", "COPY members c", "SUNIONSTORE c members"] {
        fixture.check_every_position(&TRANSACTIONS, growing, "OOM");
        fixture.check_every_position(&[Form::MultiOfScripts], growing, "OOM");
        for form in [Form::Script, Form::LongScript] {
            fixture.check_refused(form, &["LLEN a", growing, "LPOP a"], "OOM");
        }
    }

    // A script that has written goes on.
    for form in [Form::Script, Form::ProtectedScript, Form::LongScript] {
        assert_eq!(fixture.run(form, &["LPOP a", "RPUSH d x", "SUNIONSTORE c members"]), ["nil"], "{form:?}");
        fixture.client.script(&[("LPOP d", "$1|x|"), ("SCARD c", ":12|"), ("DEL c", ":1|")]);
    }

    // Workers take their jobs by moving them to another list.
    fixture.client.script(&[("LMOVE a d LEFT LEFT", "$1|4|"), ("BRPOPLPUSH a d 0", "$1|9|")]);
    assert_eq!(fixture.run(Form::Multi, &["RPOPLPUSH a d"]), ["8"]);
    assert_eq!(fixture.run(Form::Script, &["RPOPLPUSH a d", "SET c lock"]), ["nil"]);

    let allowed = script("#!lua flags=allow-oom\n", "call", &["APPEND c ed"]);
    assert_eq!(pipeline(&mut fixture.client, &[allowed, words("GET c")]), [["nil"], ["locked"]]);

    // As in Redis, a script can catch the refusal of its first write, and report it or make space.
    assert_eq!(fixture.run(Form::ProtectedScript, &["SET c 1", "PUBLISH alarms full"]), ["nil"]);
    assert_eq!(fixture.run(Form::ProtectedScript, &["SET c 1", "DEL b", "SET c 2"]), ["nil"]);
    fixture.client.script(&[("MGET b c", "*2|$-1|$1|2|")]);
}

#[test]
fn limits_on_a_standalone_node() {
    check_limits(Place::Standalone);
}

#[test]
fn limits_at_the_leader() {
    check_limits(Place::Leader);
}

#[test]
fn limits_at_a_follower() {
    check_limits(Place::Follower);
}

#[test]
fn limits_with_several_groups() {
    check_limits(Place::Groups);
}

#[test]
fn max_size_on_a_standalone_node() {
    check_max_size(Place::Standalone);
}

#[test]
fn max_size_at_the_leader() {
    check_max_size(Place::Leader);
}

#[test]
fn max_size_at_a_follower() {
    check_max_size(Place::Follower);
}

#[test]
fn max_size_with_several_groups() {
    check_max_size(Place::Groups);
}
