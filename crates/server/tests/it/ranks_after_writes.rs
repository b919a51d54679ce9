//! Commands that select members of a large sorted set by rank must account for the earlier writes of their pipeline,
//! transaction or script, which the cached ranks do not have yet.

use crate::eviction::pipeline;
use crate::long_scripts::on_one_node_and_on_three;
use std::fmt::Write as _;
use std::ops::Range;

/// Returns the command that adds members whose names are their scores.
fn add(key: &str, scores: Range<usize>) -> String {
    let mut command = format!("ZADD {key}");
    for score in scores {
        write!(command, " {score} {score}").unwrap();
    }
    command
}

/// Regression test: the search for a rank began at the first cached member, although the writes had moved that member
/// past the wanted rank. So the command returned or removed that member instead.
#[test]
fn a_rank_may_lie_among_new_members_that_precede_all_stored_ones() {
    on_one_node_and_on_three(|server| {
        let mut client = server.connect();
        for (key, is_transaction) in [("pipelined", false), ("atomic", true)] {
            assert_eq!(client.call(&add(key, 10_000..13_000)), ":3000|");
            // This read makes the node cache the whole set.
            assert_eq!(client.call(&format!("ZRANGE {key} 1500 1500")), "*1|$5|11500|");

            let mut lines = vec![
                add(key, 0..700),
                format!("ZRANGE {key} 600 600"),
                format!("ZREMRANGEBYRANK {key} 650 650"),
                format!("ZMSCORE {key} 650 10000"),
            ];
            if is_transaction {
                lines.insert(0, "MULTI".to_owned());
                lines.push("EXEC".to_owned());
            }

            let replies = pipeline(&mut client, &lines).concat();
            assert!(replies.ends_with(":700|*1|$3|600|:1|*2|$-1|$5|10000|"), "{key}: {replies}");
        }
    });
}

/// Regression test: the first attempt of the transaction cached the set that it was about to create as empty. The slow
/// path then gave the same id to the set that it stored, which therefore seemed to have no members.
#[test]
fn an_abandoned_attempt_leaves_nothing_in_the_cache_of_a_later_set() {
    on_one_node_and_on_three(|server| {
        let mut client = server.connect();
        assert_eq!(client.call(&add("small", 0..2000)), ":2000|");
        for first in [0, 3000, 6000] {
            assert_eq!(client.call(&add("large", first..first + 3000)), ":3000|");
        }
        assert_eq!(client.call("ZADD result 0 old"), ":1|");

        let lines = [
            "MULTI",
            "ZUNIONSTORE result 1 small",
            "ZRANGE result 1000 1000",
            "ZUNIONSTORE result 1 large",
            "EXEC",
        ];
        let replies = pipeline(&mut client, &lines.map(str::to_owned)).concat();
        assert!(replies.ends_with(":2000|*1|$4|1000|:9000|"), "{replies}");
        client.script(&[("ZCOUNT result -inf +inf", ":9000|"), ("ZRANGE result 5000 5000", "*1|$4|5000|")]);
    });
}
