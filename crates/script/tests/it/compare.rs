//! Runs the same snippets here and in a real Redis 7.0, and compares the replies. Start a Redis, then run
//! `REDIS=127.0.0.1:port cargo test -p kvorum-script -- --ignored`.

use crate::host::{Bench, show};
use crate::snippets;
use kvorum_model::{ErrorReply, Reply};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

struct Redis(BufReader<TcpStream>);

impl Redis {
    fn ask(&mut self, words: &[&[u8]]) -> Reply {
        let mut request = format!("*{}\r\n", words.len()).into_bytes();
        for word in words {
            request.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
            request.extend_from_slice(word);
            request.extend_from_slice(b"\r\n");
        }
        self.0.get_mut().write_all(&request).unwrap();
        self.reply()
    }

    fn reply(&mut self) -> Reply {
        let mut line = Vec::new();
        self.0.read_until(b'\n', &mut line).unwrap();
        let line = String::from_utf8_lossy(&line).into_owned();
        let line = line.strip_suffix("\r\n").expect("a line");
        let (kind, rest) = line.split_at(1);
        match kind {
            "+" if rest == "OK" => Reply::Ok,
            "+" => Reply::Simple(rest.to_owned().into()),
            "-" => Reply::Error(ErrorReply::new(rest.to_owned())),
            ":" => Reply::Integer(rest.parse().unwrap()),
            "$" | "*" if rest == "-1" => Reply::Nil,
            "$" => {
                let mut bytes = vec![0; rest.parse::<usize>().unwrap() + 2];
                self.0.read_exact(&mut bytes).unwrap();
                Reply::bulk(&bytes[..bytes.len() - 2])
            }
            "*" => Reply::Array((0..rest.parse::<usize>().unwrap()).map(|_| self.reply()).collect()),
            other => panic!("an unknown type {other:?}"),
        }
    }
}

/// Intentional differences from Redis: a substring of the snippet, and the reason.
const DIFFERS: &[(&str, &str)] = &[
    ("'bbbbbbbbbbbbb', 65", "a missing argument is called nil there"),
    ("type(os)", "Redis 7.4 added `os`"),
    ("echo', -0.0", "numbers are given to commands as by Redis 7.2"),
    ("echo', 0.1", "numbers are given to commands as by Redis 7.2"),
    ("echo', 1/3", "numbers are given to commands as by Redis 7.2"),
    ("echo', 2^6", "numbers are given to commands as by Redis 7.2"),
    ("echo', -2^63", "numbers are given to commands as by Redis 7.2"),
    // Kvorum implements the functions in the following snippets in Lua, where a tail call replaces its
    // caller's frame, so their errors have no line number.
    ("return coroutine.wrap(function() error", "the error names no line"),
    ("return coroutine.wrap(function() redis.call", "the error names no line"),
    ("return unpack()", "the error names no line"),
    ("return pairs(nil)", "the error names no line"),
    ("return rawget(5", "the error names no line"),
    ("return setmetatable(5", "the error names no line"),
    ("return setmetatable({}, 5", "the error names no line"),
    ("return setmetatable(setmetatable({}, {__metatable = 1}), {})", "the error names no line"),
];

#[test]
#[ignore = "needs a Redis 7.0 at $REDIS"]
fn snippets_do_what_they_do_in_a_real_redis() {
    let address = std::env::var("REDIS").expect("REDIS=host:port");
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(std::time::Duration::from_secs(60))).unwrap();
    let mut redis = Redis(BufReader::new(stream));
    let (mut compared, mut differences) = (0, Vec::new());
    for text in snippets::all() {
        if DIFFERS.iter().any(|(part, _)| text.contains(part)) {
            continue;
        }
        redis.ask(&[b"FLUSHALL"]);
        // In Redis, library settings outlive a script, so errors would depend on the preceding snippets.
        redis.ask(&[b"SCRIPT", b"FLUSH", b"SYNC"]);
        let theirs = show(&redis.ask(&[b"EVAL", text.as_bytes(), b"0"]));
        let ours = Bench::new_run(&text);
        compared += 1;
        if compared % 500 == 0 {
            println!("{compared} snippets, {} differ", differences.len());
        }
        if ours != theirs {
            let difference = format!("{text}\n    ours   {ours}\n    theirs {theirs}");
            println!("{difference}");
            differences.push(difference);
        }
    }
    println!("{compared} snippets compared");
    assert!(differences.is_empty(), "{} differ", differences.len());
    assert!(compared > 3_000);
}
