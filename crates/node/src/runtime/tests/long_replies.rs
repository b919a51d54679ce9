//! Pipelines whose replies, sent by the shard leaders, are large in total.

use super::*;
use kvorum_model::Reply;

const VALUES: usize = 24;
const VALUE_BYTES: usize = 700_000;

fn value(number: usize) -> String {
    char::from(b'a' + number as u8).to_string().repeat(VALUE_BYTES)
}

/// Executes all lines and returns the replies. Checks that each call buffers a bounded number of bytes.
async fn all(node: &Node, lines: &[String]) -> Vec<Reply> {
    let words = words(lines.iter().map(String::as_str));
    let requests = requests(NamespaceId::ZERO, &words);
    let (mut session, mut replies) = (Session::new(), Vec::new());
    while replies.len() < requests.len() {
        let some = node.serve(&mut session, &requests[replies.len()..]).await;
        assert!(!some.is_empty(), "one at least");
        let bytes = some.iter().map(Reply::value_bytes).sum::<u64>() as usize + session.held_bytes();
        assert!(bytes < VALUES * VALUE_BYTES, "{bytes} bytes of {} are in hand", 2 * VALUES * VALUE_BYTES);
        replies.extend(some);
    }
    assert_eq!(session.held_bytes(), 0);
    replies
}

// Regression: the leader collected the replies to a whole buffer in one message, which exceeded the
// transport's size limit. The request was then retried indefinitely, and its writes were executed each time.
#[test]
fn long_replies_arrive_in_parts_and_each_command_is_executed_once() {
    run(async {
        let world = World::new(3);
        world.wait_for_leaders().await;
        for number in 0..VALUES {
            let text = value(number);
            let lines = [format!("SET long:{number} {text}"), format!("SET {{one}}:{number} {text}")];
            assert_eq!(all(world.node(number % 3), &lines).await, [Reply::Ok, Reply::Ok]);
        }
        for (at, node) in world.running().enumerate() {
            let lines: Vec<String> = (0..VALUES)
                .flat_map(|number| {
                    [
                        format!("GET long:{number}"),
                        format!("INCR {{one}}count:{at}"),
                        format!("GET {{one}}:{number}"),
                    ]
                })
                .collect();
            let replies = all(node, &lines).await;
            for (number, replies) in replies.chunks(3).enumerate() {
                let long = Reply::Bulk(value(number).into());
                assert!(replies[0] == long && replies[2] == long, "value {number}");
                assert_eq!(replies[1], Reply::Integer(number as i64 + 1));
            }
        }
        let node = world.node(0);
        let list = |count: usize| {
            let keys: Vec<String> = (0..count).map(|number| format!("long:{number}")).collect();
            vec![format!("MGET {}", keys.join(" "))]
        };
        let Reply::Array(some) = all(node, &list(8)).await.remove(0) else { panic!("not a list") };
        assert!(some.iter().enumerate().all(|(at, found)| *found == Reply::Bulk(value(at).into())));
        let refused = all(node, &list(VALUES)).await.remove(0);
        assert!(
            matches!(&refused, Reply::Error(error) if error.text().contains("over the limit")),
            "{refused:?}"
        );
    });
}
