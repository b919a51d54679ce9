//! Collections in different shards can have the same incarnation and version, and must not be taken for each other.

use crate::client::{TestServer, start};
use crate::cluster::Cluster;
use crate::temporary_refusals::pipeline;

/// Each of these is in another shard, and with four replica groups in another group.
const KEYS: [&str; 3] = ["a", "b", "c"];

/// The command that fills a key, each of its elements, and a command that takes the first. `@` stands for the key.
const CASES: [(&str, &str, &str); 3] = [
    ("RPUSH", " @#", "LPOP @ 2"),
    ("ZADD", " # @#", "ZPOPMIN @"),
    ("ZADD", " # @#", "EVAL return(redis.call('ZRANGEBYSCORE','@',0,9,'LIMIT',0,2)) 1 @"),
];

fn check(server: &TestServer) {
    let mut client = server.connect();
    for (fill, element, take) in CASES {
        for (begin, end) in [("PING", "PING"), ("MULTI", "EXEC")] {
            for key in KEYS {
                let elements: String =
                    (0..600).map(|at| element.replace('#', &format!("{at:020}"))).collect();
                client.call(&format!("DEL {key}"));
                assert_eq!(client.call(&format!("{fill} @{elements}").replace('@', key)), ":600|");
            }

            let mut lines = vec![begin.to_owned()];
            lines.extend(KEYS.map(|key| take.replace('@', key)));
            lines.push(end.to_owned());
            let replies = pipeline(&mut client, &lines).concat();
            assert!(
                KEYS.iter().all(|key| replies.contains(&format!("|{key}{:020}|", 0))),
                "{take}: {replies}"
            );
        }
    }
}

/// Regression: the elements that one command had read ahead were returned for the key of the next one.
#[test]
fn each_command_of_a_pipeline_reads_the_elements_of_its_own_key() {
    check(&start());

    let cluster = Cluster::new();
    for groups in [1, 4] {
        cluster.regroup(groups);
        check(cluster.server(1));
    }
}
