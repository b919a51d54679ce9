//! The rule `db=` outside the selected namespace. Regression: it was checked only for commands with keys.

use crate::client::{Client, TestServer, encode, start};
use crate::http::ask;

/// Runs a test with an administrator and a user who is restricted to `orders`, first by the root selector and
/// then by an added one.
fn with_tenant(test: impl Fn(&TestServer, Client, Client)) {
    for rules in ["~* &* +@all db=orders", "(~* &* +@all db=orders)"] {
        let server = start();
        let (mut admin, mut user) = (server.connect(), server.connect());
        admin.script(&[
            ("NAMESPACE CREATE orders events KEA", "+OK|"),
            ("NAMESPACE CREATE orders__secret events KEA", "+OK|"),
            (&format!("ACL SETUSER u on >p {rules}"), "+OK|"),
            ("SELECT orders__secret", "+OK|"),
        ]);
        user.script(&[("AUTH u p", "+OK|"), ("SELECT orders", "+OK|")]);
        test(&server, admin, user);
    }
}

fn write_to_both(admin: &mut Client) {
    admin.script(&[("SET secret 1", "+OK|"), ("SELECT orders", "+OK|"), ("SET mine 1", "+OK|")]);
}

#[test]
fn notifications_of_other_namespaces_are_not_delivered() {
    with_tenant(|_, mut admin, mut user| {
        user.call("PSUBSCRIBE *");
        write_to_both(&mut admin);
        admin.call("PUBLISH news hello");
        for end in ["|__keyspace@orders__:mine|$3|set|", "|__keyevent@orders__:set|$4|mine|", "|hello|"] {
            let message = user.reply();
            assert!(message.ends_with(end), "{message}");
        }
    });
}

#[test]
fn monitor_omits_other_namespaces() {
    with_tenant(|_, mut admin, mut user| {
        assert_eq!(user.call("MONITOR"), "+OK|");
        write_to_both(&mut admin);
        for command in ["MULTI", "SELECT 0", "SET secret 1", "DISCARD", "GET mine"] {
            admin.call(command);
        }
        for shown in [r#""SET" "mine""#, "MULTI", "SELECT", r#""GET" "mine""#] {
            let line = user.reply();
            assert!(line.contains(shown), "{line}");
        }
    });
}

#[test]
fn the_slow_log_and_the_list_of_namespaces_omit_other_namespaces() {
    with_tenant(|server, mut admin, mut user| {
        assert_eq!(admin.call("CONFIG SET slowlog-log-slower-than 0"), "+OK|");
        write_to_both(&mut admin);
        // The credentials are `u:p` in base64.
        let get =
            |line| String::from_utf8(ask(server, line, "Authorization: Basic dTpw\r\n", b"").2).unwrap();
        for (text, own) in [
            (user.call("SLOWLOG GET"), "mine"),
            (get("GET /v1/slowlog?scope=cluster"), "mine"),
            (user.call("NAMESPACE LIST"), "orders"),
            (get("GET /v1/ns"), "orders"),
        ] {
            assert!(text.contains(own) && !text.contains("secret"), "{text}");
        }
        user.script(&[("SLOWLOG LEN", ":1|"), ("SLOWLOG RESET", "+OK|"), ("SLOWLOG LEN", ":0|")]);
        assert!(admin.call("SLOWLOG GET").contains("secret"));
    });
}

#[test]
fn commands_that_affect_other_namespaces_are_refused() {
    with_tenant(|_, _, mut user| {
        let library = b"#!lua name=own\nredis.register_function('f', function() return 1 end)";
        user.send(&encode(&[b"FUNCTION", b"LOAD", library]));
        assert_eq!(user.reply(), "$3|own|");
        for command in [
            "FUNCTION FLUSH",
            "FUNCTION DELETE own",
            "FUNCTION LOAD REPLACE code",
            "FUNCTION RESTORE payload FLUSH",
            "FUNCTION STATS",
            "FUNCTION KILL",
            "SCRIPT FLUSH",
            "SCRIPT KILL",
            "PUBLISH __keyevent@0__:expired k",
            "EVAL redis.call('PUBLISH','__keyevent@0__:expired','k') 0",
        ] {
            let reply = user.call(command);
            assert!(reply.contains("No permissions to access a database"), "{command}: {reply}");
        }
        user.script(&[("FCALL f 0", ":1|"), ("EVAL return(redis.call('INCR','k')) 0", ":1|")]);
    });
}
