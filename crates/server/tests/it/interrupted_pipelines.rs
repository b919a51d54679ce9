//! Nothing of a pipeline takes effect after a write that the cluster could not complete.

use crate::client::{Client, encode};
use crate::cluster::Cluster;
use std::time::Duration;

/// Returns a cluster whose third node has the only replica of the first of the returned keys in the namespace `lone`,
/// but not of the second.
fn with_lone_groups() -> (Cluster, String, String) {
    let cluster = Cluster::new();
    let mut client = cluster.connect(0);
    client.script(&[("NAMESPACE CREATE lone replication 1 groups 4", "+OK|"), ("SELECT lone", "+OK|")]);
    client.script(&[("DEL a b c d", ":0|")]);
    let node = &cluster.server(0).node;
    let namespace = node.namespace(b"lone").unwrap();
    let key_on = |status: &kvorum_node::ClusterStatus, name: &str| {
        let shards = || status.shards.iter().filter(|shard| shard.namespace == "lone");
        let is_settled = shards().all(|shard| shard.led && shard.learners.is_empty());
        let is_there = |key: &&str| {
            shards().any(|shard| shard.index == namespace.index_of(key.as_bytes()) && shard.members == [name])
        };
        ["a", "b", "c", "d"].into_iter().find(is_there).filter(|_| is_settled).map(str::to_owned)
    };
    let mut keys = None;
    let placed = node.cluster_until(|status| {
        keys = key_on(status, "n2").zip(key_on(status, "n1"));
        keys.is_some()
    });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let placed = runtime.block_on(async { tokio::time::timeout(Duration::from_secs(60), placed).await });
    assert!(placed.is_ok(), "{:#?}", node.cluster_status().map(|status| status.groups));
    let (lost, alive) = keys.unwrap();
    (cluster, lost, alive)
}

/// Like [`with_lone_groups`], after the third node has stopped.
fn with_lost_group() -> (Cluster, String, String) {
    let (mut cluster, lost, alive) = with_lone_groups();
    cluster.stop(2);
    (cluster, lost, alive)
}

fn pipeline(client: &mut Client, lines: &[String]) -> Vec<String> {
    let request = |line: &String| encode(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
    client.send(&lines.iter().flat_map(request).collect::<Vec<_>>());
    lines.iter().map(|_| client.reply()).collect()
}

/// Sends commands of which the first writes to the lost group, and checks that none has written the key `%`.
fn check_prefix(cluster: &Cluster, lost: &str, witness: &str, commands: &str) {
    let mut client = cluster.connect(0);
    client.script(&[("SELECT lone", "+OK|")]);
    let lines: Vec<_> =
        commands.split(", ").map(|line| line.replace('#', lost).replace('%', witness)).collect();
    let replies = pipeline(&mut client, &lines);
    let last = replies.last().unwrap();
    assert!(last.starts_with("-TRYAGAIN") || last.starts_with("-UNAVAILABLE"), "{commands:.80}: {last}");
    // The connection works again once the client has seen the errors, and keeps no request id or transaction.
    client.script(&[(&format!("EXISTS {witness}"), ":0|"), (&format!("INCR {witness}"), ":1|")]);
}

/// Like [`check_prefix`], with the commands in one HTTP request.
fn check_prefix_over_http(cluster: &Cluster, lost: &str, witness: &str, commands: &str) {
    let text = commands.replace('#', lost).replace('%', witness);
    let body: Vec<Vec<&str>> = text.split(", ").map(|line| line.split(' ').collect()).collect();
    let (headers, body) = ("Content-Type: application/json\r\n", serde_json::to_vec(&body).unwrap());
    let (status, _, response) =
        crate::http::ask(cluster.server(0), "POST /v1/ns/lone/commands", headers, &body);
    let response: serde_json::Value = serde_json::from_slice(&response).unwrap();
    let last = response["replies"].as_array().and_then(|replies| replies.last()?["error"].as_str());
    assert!(
        last.is_some_and(|error| error.contains("was interrupted")),
        "{commands:.80}: {status}, {last:?}"
    );
    cluster.connect(0).script(&[("SELECT lone", "+OK|"), (&format!("EXISTS {witness}"), ":0|")]);
}

/// Regression test: each step of a pipeline was executed whatever had become of the previous one.
#[test]
fn nothing_takes_effect_after_an_interrupted_write() {
    let (cluster, lost, alive) = with_lost_group();
    let many_reads =
        format!("HSET # f 1, {}LPUSH % job", format!("ECHO {}, ", "x".repeat(2_000)).repeat(300));
    let cases = [
        "HSET # f 1, LPUSH % job",
        "HSET # f 1, PING, LPUSH % job",
        "HSET # f 1, MULTI, LPUSH % job, EXEC",
        "HSET # f 1, CLIENT REQUESTID id, LPUSH % job",
        "HSET # f 1, BLPOP % 0",
        "HSET # f 1, PUBLISH % job",
        "HSET # f 1, MOVE % 3",
        "MULTI, HSET # f 1, EXEC, LPUSH % job",
        "WATCH #, MULTI, LPUSH % job, EXEC",
        "MOVE # 3, LPUSH % job",
        "EVAL redis.call('SET',KEYS[1],1) 1 #, EVAL redis.call('SET',KEYS[1],1) 1 %",
        "MSET # 1 % 1, PING, SET % 1",
        "FLUSHDB, LPUSH % job",
        &many_reads,
    ];
    let needs_connection = |commands: &str| commands.contains("WATCH") || commands == many_reads;
    std::thread::scope(|scope| {
        for (at, commands) in cases.into_iter().enumerate() {
            let (cluster, lost, witness) = (&cluster, &lost, format!("{{{alive}}}{at}"));
            scope.spawn(move || check_prefix(cluster, lost, &witness, commands));
        }
        for (at, commands) in
            cases.into_iter().enumerate().filter(|(_, commands)| !needs_connection(commands))
        {
            let (cluster, lost, witness) = (&cluster, &lost, format!("{{{alive}}}http{at}"));
            scope.spawn(move || check_prefix_over_http(cluster, lost, &witness, commands));
        }
    });
    let mut client = cluster.connect(0);
    client.script(&[("SELECT lone", "+OK|")]);
    // Errors of the commands themselves end nothing, even with the same codes.
    let own =
        [format!("EVAL return(redis.error_reply('UNKNOWN\\32user')) 1 {alive}"), format!("INCR {alive}")];
    assert_eq!(pipeline(&mut client, &own), ["-UNKNOWN user|", ":1|"]);
    client.script(&[("NAMESPACE SET lone pipelines unordered", "+OK|")]);
    let unordered = [format!("INCR {lost}"), "PING".to_owned(), format!("INCR {alive}")];
    assert_eq!(pipeline(&mut client, &unordered)[2], ":2|");
}

/// Regression test: a pipeline with large replies is executed piece by piece, and the failure of one piece was ignored.
#[test]
fn a_pipeline_with_large_replies_is_interrupted_too() {
    const WRITES: usize = 300;

    let (mut cluster, key, _) = with_lone_groups();
    let mut client = cluster.connect(0);
    client.script(&[("SELECT lone", "+OK|")]);
    client.send(&encode(&[b"SET", key.as_bytes(), &vec![b'x'; 1 << 20]]));
    assert_eq!(client.reply(), "+OK|");

    // The server cannot get far before the client reads the replies.
    client.send(&encode(&[b"GETEX", key.as_bytes(), b"PERSIST"]).repeat(WRITES));
    assert!(client.reply().starts_with('$'));
    cluster.stop(2);

    let mut last = String::new();
    for _ in 1..WRITES {
        last = client.reply();
    }
    assert!(last.contains("was interrupted"), "{last:.200}");
}

/// Regression test: if the check of a request id failed, the commands behind its request still ran.
#[test]
fn a_deletion_whose_request_id_is_refused_interrupts_its_pipeline() {
    let cluster = Cluster::new();
    let mut client = cluster.connect(0);
    client.script(&[("NAMESPACE CREATE whole groups 1", "+OK|"), ("SELECT whole", "+OK|")]);
    client.script(&[("MSET a 1 b 1", "+OK|"), ("CLIENT REQUESTID id", "+OK|"), ("DEL a b", ":2|")]);

    let lines = ["CLIENT REQUESTID id", "DEL a b c d", "SET a new"].map(str::to_owned);
    let replies = pipeline(&mut client, &lines);
    assert!(replies[1].starts_with("-UNKNOWN"), "{replies:?}");
    client.script(&[("EXISTS a", ":0|")]);
}
