//! Clusters of three processes: any node accepts any command, and killing nodes loses nothing.

use crate::administration::get;
use crate::backup::{backup, restore, succeeded};
use crate::process::{Client, Log, Node, Reply, command_that_logs};
use kvorum_engine::{Clock as _, SystemClock};
use kvorum_testkit::{sampled, sized, until, until_some};
use rcgen::{
    BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};
use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::mpsc;
use tempfile::TempDir;

/// The number of acknowledged writes between two steps of the test.
fn write_count() -> usize {
    sized(60, 300)
}

pub(crate) struct Cluster {
    dir: TempDir,
    pub(crate) peers: Vec<SocketAddr>,
    _reservations: Vec<UdpSocket>,
    /// The flags passed to every node.
    pub(crate) flags: Vec<String>,
}

/// Returns an address that stays free until its node binds it, and while that node is down. Its port is below
/// the ephemeral range, because the system may give an ephemeral port to any other socket.
///
/// The UDP socket reserves the port's number against other tests, also in other processes.
fn unused_address() -> (SocketAddr, UdpSocket) {
    for _ in 0..10_000 {
        let address = SocketAddr::from(([127, 0, 0, 1], rand::random_range(20_000..30_000)));
        if let Ok(reservation) = UdpSocket::bind(address)
            && TcpListener::bind(address).is_ok()
        {
            return (address, reservation);
        }
    }
    panic!("no port is free");
}

impl Cluster {
    pub(crate) fn new(nodes: usize) -> Cluster {
        let (peers, _reservations) = (0..nodes).map(|_| unused_address()).unzip();
        Cluster { dir: TempDir::new().expect("a folder"), peers, _reservations, flags: Vec::new() }
    }

    pub(crate) fn data(&self, number: usize) -> PathBuf {
        self.dir.path().join(format!("n{number}"))
    }

    pub(crate) fn start(&self, number: usize) -> Node {
        self.start_with(number, &["--peers", &self.list()])
    }

    /// Returns the value of `--peers`.
    pub(crate) fn list(&self) -> String {
        let named = |(number, peer): (usize, &SocketAddr)| format!("n{number}={peer}");
        self.peers.iter().enumerate().map(named).collect::<Vec<_>>().join(",")
    }

    /// Starts a node with a new store, which joins through another node.
    pub(crate) fn join(&self, number: usize, through: usize) -> Node {
        self.start_with(number, &["--join", &self.peers[through].to_string()])
    }

    /// Starts a node with these flags. Unless they name other nodes, it is told to found a cluster by itself.
    pub(crate) fn start_with(&self, number: usize, how: &[&str]) -> Node {
        let mut given = how.iter().copied().chain(self.flags.iter().map(String::as_str));
        let names_others = given.any(|flag| flag.starts_with("--peers") || flag.starts_with("--join"));
        let founding = self.founding_flag(number);
        let founding: &[&str] = if names_others { &[] } else { &[&founding] };
        self.start_exactly(number, &[founding, how].concat())
    }

    /// Returns the flag that tells a node to found a cluster by itself.
    pub(crate) fn founding_flag(&self, number: usize) -> String {
        format!("--peers=n{number}={}", self.peers[number])
    }

    /// Starts a node with only its name, its peer address, and these flags.
    pub(crate) fn start_exactly(&self, number: usize, how: &[&str]) -> Node {
        let (name, peer) = (format!("n{number}"), self.peers[number].to_string());
        let own = ["--name", &name, "--peer", &peer];
        let flags: Vec<&str> =
            own.into_iter().chain(how.iter().copied()).chain(self.flags.iter().map(String::as_str)).collect();
        Node::start(&self.data(number), &flags)
    }

    /// Starts all nodes, and waits until they have formed a cluster.
    pub(crate) fn start_all(&self) -> Vec<Node> {
        let nodes: Vec<Node> = std::thread::scope(|scope| {
            let starts: Vec<_> =
                (0..self.peers.len()).map(|number| scope.spawn(move || self.start(number))).collect();
            starts.into_iter().map(|start| start.join().expect("a started node")).collect()
        });
        wait_formed(&nodes);
        nodes
    }
}

/// Waits until each node is ready and reaches all others. A node prints its start lines before that, and a
/// majority already accepts commands while the remaining nodes have no cluster map.
pub(crate) fn wait_formed(nodes: &[Node]) {
    for node in nodes {
        until("the cluster has formed", || {
            let status = get(node, "/v1/cluster");
            let known = status["nodes"].as_array().into_iter().flatten();
            known.filter(|other| other["reachable"] == true).count() == nodes.len()
                && node.http("GET /readyz", b"").status == 200
        });
    }
}

/// Retries a command until it is not refused. A node waits for a leader by itself, but not indefinitely.
#[track_caller]
pub(crate) fn call_with_retry(client: &mut Client, words: &[&str]) -> Reply {
    until_some("the command is accepted", || match client.call(words) {
        Reply::Error(text) if refused(&text) => None,
        reply => Some(reply),
    })
}

/// Returns whether an error means that the command was definitely not executed, for lack of a leader.
fn refused(text: &str) -> bool {
    ["CLUSTERDOWN", "TRYAGAIN", "LOADING", "BUSY"].iter().any(|code| text.starts_with(code))
}

/// Writes each key once, and sends the number of every acknowledged one. An unknown outcome is not an
/// acknowledgement.
fn write(address: SocketAddr, from: usize, stop: &AtomicBool, acknowledged: &mpsc::Sender<usize>) {
    let mut client = Client::connect(address);
    for number in (from..).step_by(2) {
        if stop.load(SeqCst) {
            return;
        }
        let reply = call_with_retry(&mut client, &["SET", &format!("key:{number}"), &number.to_string()]);
        match reply {
            Reply::Simple(_) => acknowledged.send(number).expect("a listener"),
            Reply::Error(text) if text.starts_with("UNKNOWN") => {}
            other => panic!("SET answers {other:?}"),
        }
    }
}

pub(crate) fn check(client: &mut Client, acknowledged: &BTreeSet<usize>) {
    for number in acknowledged {
        let key = format!("key:{number}");
        assert_eq!(
            call_with_retry(client, &["GET", &key]),
            Reply::bulk(&number.to_string()),
            "{key} is lost"
        );
    }
}

#[test]
fn every_node_may_be_killed_under_load_and_nothing_is_lost() {
    let cluster = Cluster::new(3);
    let mut nodes: Vec<Option<Node>> = cluster.start_all().into_iter().map(Some).collect();
    let mut acknowledged = BTreeSet::new();
    for victim in 0..3 {
        let others: Vec<SocketAddr> =
            (0..3).filter(|at| *at != victim).map(|at| nodes[at].as_ref().expect("it runs").resp).collect();
        let stop = AtomicBool::new(false);
        let (sender, written) = mpsc::channel();
        std::thread::scope(|scope| {
            for (at, address) in others.iter().enumerate() {
                let (sender, stop) = (sender.clone(), &stop);
                // Give each writer in each round its own range of keys.
                scope.spawn(move || write(*address, victim * 1_000_000 + at, stop, &sender));
            }
            acknowledged.extend(written.iter().take(write_count()));
            nodes[victim].take().expect("it runs").kill();
            acknowledged.extend(written.iter().take(write_count()));
            stop.store(true, SeqCst);
        });
        drop(sender);
        acknowledged.extend(written.iter());
        let back = cluster.start(victim);
        check(&mut back.connect(), &acknowledged);
        nodes[victim] = Some(back);
    }
    assert!(acknowledged.len() >= 6 * write_count());
}

#[test]
fn acknowledged_writes_survive_killing_all_nodes() {
    let cluster = Cluster::new(3);
    let nodes = cluster.start_all();
    let acknowledged = write_all(nodes[1].resp);
    for node in nodes {
        node.kill();
    }
    let nodes = cluster.start_all();
    for node in &nodes {
        check(&mut node.connect(), &acknowledged);
    }
}

/// Regression test: the only surviving node reported `cluster_state:ok` and healthy masters, because only a
/// majority can record in the cluster map that nodes are down.
#[test]
fn a_node_without_a_majority_says_so_over_the_redis_protocol() {
    let flags = ["--resp-cluster", "127.0.0.1:0"].map(str::to_owned).to_vec();
    let cluster = Cluster { flags, ..Cluster::new(3) };
    let mut nodes = cluster.start_all();
    let line =
        nodes[0].lines.iter().find_map(|line| line.strip_prefix("resp-cluster ")).expect("its address");
    let mut client =
        Client::connect(line.split_whitespace().next().expect("an address").parse().expect("an address"));
    let mut wait_for = |command: [&str; 2], text: &str, times: usize| {
        let clock = SystemClock::new();
        loop {
            let Reply::Bulk(reply) = client.call(&command) else { panic!("{command:?}") };
            let reply = String::from_utf8_lossy(&reply).into_owned();
            if reply.matches(text).count() == times {
                return;
            }
            assert!(clock.monotonic().as_secs() < 60, "{command:?} lacks {text}: {reply}");
        }
    };
    wait_for(["CLUSTER", "INFO"], "cluster_state:ok", 1);
    wait_for(["INFO", "cluster"], "kvorum_ready:1", 1);
    nodes.split_off(1).into_iter().for_each(Node::kill);
    wait_for(["CLUSTER", "NODES"], "master,fail", 2);
    wait_for(["CLUSTER", "INFO"], "cluster_state:fail", 1);
    wait_for(["CLUSTER", "INFO"], "cluster_slots_fail:16384", 1);
    wait_for(["INFO", "cluster"], "kvorum_ready:0", 1);
}

/// Writes all of the test's keys, and returns once each is acknowledged.
pub(crate) fn write_all(address: SocketAddr) -> BTreeSet<usize> {
    let mut client = Client::connect(address);
    let mut write = |number: usize| loop {
        let reply = call_with_retry(&mut client, &["SET", &format!("key:{number}"), &number.to_string()]);
        match reply {
            Reply::Error(text) if text.starts_with("UNKNOWN") => {}
            reply => break assert_eq!(reply, Reply::ok()),
        }
    };
    (0..write_count()).for_each(&mut write);
    (0..write_count()).collect()
}

/// Regression test: a backup held only the data of the node that was asked, which may be a subset.
#[test]
fn a_cluster_backup_is_complete_through_any_node() {
    let cluster = Cluster::new(3);
    let nodes = cluster.start_all();
    let mut client = nodes[0].connect();
    let single = ["NAMESPACE", "CREATE", "single", "REPLICATION", "1", "GROUPS", "16"];
    assert_eq!(call_with_retry(&mut client, &single), Reply::ok());
    assert_eq!(client.call(&["SELECT", "single"]), Reply::ok());
    for key in 0..60 {
        let reply = call_with_retry(&mut client, &["SET", &format!("key:{key}"), &key.to_string()]);
        assert_eq!(reply, Reply::ok());
    }
    for (number, node) in sampled(3, nodes.iter().enumerate()) {
        let target = cluster.dir.path().join(format!("backup-{number}"));
        let text = succeeded(&backup(node, &target, &[]));
        assert!(text.contains("of 3 nodes"), "{text}");
        assert!(crate::backup::last_backup(node).is_some(), "the node that was asked has no metric of it");
        let data = cluster.dir.path().join(format!("restored-{number}"));
        succeeded(&restore(&target, &data));
        let restored = Node::start(&data, &[]);
        let mut client = restored.connect();
        assert_eq!(client.call(&["SELECT", "single"]), Reply::ok());
        assert_eq!(client.call(&["DBSIZE"]), Reply::Integer(60));
    }
}

/// Begins a backup through `node`, and returns the connection with its unread stream.
fn stalled_backup(node: &Node) -> TcpStream {
    let mut client = node.connect();
    // The backup must not fit into the buffers of the socket.
    let noise = |number: u64| format!("{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let value: String = (0..1 << 16).map(noise).collect();
    for key in 0..24 {
        assert_eq!(call_with_retry(&mut client, &["SET", &key.to_string(), &value]), Reply::ok());
    }
    let mut stream = TcpStream::connect(node.http).expect("a connection");
    let headers = format!("Host: {}\r\nContent-Length: 0\r\nConnection: close", node.http);
    write!(stream, "POST /v1/backup HTTP/1.1\r\n{headers}\r\n\r\n").expect("a connection");
    let mut status = [0; 12];
    stream.read_exact(&mut status).expect("a response");
    assert_eq!(&status, b"HTTP/1.1 200");
    stream
}

/// Regression test: a node took its own pause for the silence of the coordinator, and gave up the backup. A
/// read of a file that was in flight during the pause also ended it.
#[test]
fn a_backup_survives_a_pause_of_the_node_that_it_reads_from() {
    let cluster = Cluster::new(3);
    let nodes = cluster.start_all();
    assert_eq!(call_with_retry(&mut nodes[0].connect(), &["SET", "first", "1"]), Reply::ok());
    let leader = get(&nodes[0], "/v1/cluster")["groups"][0]["leader"].take();
    let coordinator = (0..3).find(|number| leader != format!("n{number}")).expect("a follower");
    let mut stream = stalled_backup(&nodes[coordinator]);
    // The injected fault is the duration of the pause. The coordinator resumes last, so that the others run
    // their upkeep before its next heartbeat.
    for (signal, but, seconds) in [("STOP", None, 11), ("CONT", Some(coordinator), 2), ("CONT", None, 2)] {
        (0..3).filter(|number| Some(*number) != but).for_each(|number| nodes[number].signal(signal));
        let start = tokio::time::Instant::now();
        until("the time has passed", || start.elapsed().as_secs() >= seconds);
    }
    wait_formed(&nodes);
    assert!(std::io::copy(&mut stream, &mut std::io::sink()).unwrap() > 20 << 20);
}

/// Regression test: the other nodes kept their parts of the backup, and refused all further ones for six minutes.
#[test]
fn a_backup_whose_coordinator_has_restarted_is_given_up() {
    let cluster = Cluster::new(3);
    let mut nodes = cluster.start_all();
    let _stream = stalled_backup(&nodes[0]);
    nodes.remove(0).kill();
    nodes.push(cluster.start(0));
    wait_formed(&nodes);
    let target = cluster.dir.path().join("backup");
    // The second attempt is for a busy machine, on which the nodes need longer to notice the silence.
    assert!((0..2).any(|_| backup(&nodes[0], &target, &[]).status.success()));
}

// Regression: one shard without a leader prevented any backup of the data that was still reachable.
#[test]
fn a_partial_backup_lists_what_it_lacks_and_restores_the_rest() {
    let cluster = Cluster::new(3);
    let mut nodes = cluster.start_all();
    let mut client = nodes[0].connect();
    assert_eq!(
        call_with_retry(&mut client, &["NAMESPACE", "CREATE", "single", "REPLICATION", "1", "GROUPS", "16"]),
        Reply::ok()
    );
    assert_eq!(client.call(&["SELECT", "single"]), Reply::ok());
    for key in 0..60 {
        assert_eq!(call_with_retry(&mut client, &["SET", &format!("key:{key}"), "v"]), Reply::ok());
    }
    until("all replicas accept a write", || {
        nodes[0].http("PUT /v0/entity?id=x&ack=3&from=3", b"v").status == 201
    });
    nodes.drain(1..).for_each(Node::kill);
    let (target, data) = (cluster.dir.path().join("backup"), cluster.dir.path().join("restored"));
    let taken = succeeded(&backup(&nodes[0], &target, &["--partial"]));
    assert!(taken.contains("of 1 node, partial"), "{taken}");
    assert!(!backup(&nodes[0], &target, &["--partial"]).status.success(), "it replaced a backup");
    let refusal = crate::backup::refused(&restore(&target, &data));
    assert!(refusal.contains("--restore-damaged omit") && !data.exists(), "{refusal}");
    let mut accepting = crate::backup::kvorum(&["restore", "--restore-damaged", "omit"]);
    let accepted = crate::process::run(accepting.arg(&target).arg("--data").arg(&data));
    for text in [taken, refusal, succeeded(&accepted)] {
        for missing in [
            "namespace 0 (no leader, or damaged)",
            "namespace single (no leader, or damaged)",
            "namespace entity may have",
        ] {
            assert!(text.contains(missing), "{text}");
        }
    }
    let restored = Node::start(&data, &[]);
    assert_eq!(restored.http("GET /v0/entity?id=x", b"").text(), "v");
    let mut client = restored.connect();
    assert_eq!(client.call(&["SELECT", "single"]), Reply::ok());
    let keys = client.call(&["DBSIZE"]);
    assert!(matches!(keys, Reply::Integer(1..60)), "{keys:?}");
    for key in 0..60 {
        assert_eq!(client.call(&["SET", &format!("key:{key}"), "new"]), Reply::ok());
    }
}

/// Waits until `node` reports that every shard has a leader, three members and no learner. Replicas on nodes
/// that have left the cluster do not count as members.
fn wait_whole(node: &Node) {
    let is_whole = |nodes: &[serde_json::Value], shard: &serde_json::Value| {
        let is_node = |name: &&serde_json::Value| nodes.iter().any(|node| node["name"] == **name);
        let list = |list: &str| shard[list].as_array().expect("a list");
        let members = list("members").iter().filter(is_node).count();
        shard["led"] == true && (members, list("members").len()) == (3, 3) && list("learners").is_empty()
    };
    until("all shards have three replicas", || {
        let status: serde_json::Value =
            serde_json::from_slice(&node.http("GET /v1/cluster", b"").raw).expect("JSON");
        let shards = status["shards"].as_array().expect("shards");
        let nodes = status["nodes"].as_array().expect("nodes");
        !shards.is_empty() && shards.iter().all(|shard| is_whole(nodes, shard))
    });
}

#[test]
fn a_wiped_node_is_rebuilt_and_the_cluster_then_survives_another_failure() {
    let cluster = Cluster::new(3);
    let mut nodes = cluster.start_all();
    let acknowledged = write_all(nodes[0].resp);
    nodes.pop().expect("three nodes").kill();
    std::fs::remove_dir_all(cluster.data(2)).expect("its data");
    let back = cluster.join(2, 1);
    wait_whole(&back);
    nodes.remove(0).kill();
    check(&mut back.connect(), &acknowledged);
}

#[test]
fn nodes_that_know_each_other_by_certificates_form_a_cluster() {
    let mut cluster = Cluster::new(3);
    cluster.flags = certificates(cluster.dir.path());
    let nodes = cluster.start_all();
    let acknowledged = write_all(nodes[0].resp);
    nodes.iter().for_each(|node| check(&mut node.connect(), &acknowledged));
}

/// Regression test: a node with the wrong secret or certificate reported only that it was waiting for a
/// reply, and logged the reason at level `debug`. Refused nodes often saw just a closed connection, and nodes
/// with certificates warned that anyone could read everything.
#[test]
fn foreign_nodes_are_refused_and_both_sides_say_why() {
    let mut cluster = Cluster::new(2);
    let folder = |name: &str| {
        let dir = cluster.dir.path().join(name);
        std::fs::create_dir(&dir).expect("a folder");
        dir
    };
    let (ours, theirs) = (certificates(&folder("ours")), certificates(&folder("theirs")));
    // Build the flags of a node that presents a certificate of a foreign authority, but trusts the cluster's
    // authority.
    let mut half = theirs.clone();
    half[5].clone_from(&ours[5]);
    cluster.flags = ours;
    let own = ["--name", "n0", &cluster.founding_flag(0)];
    let flags: Vec<&str> = own.into_iter().chain(cluster.flags.iter().map(String::as_str)).collect();
    let (inside, mut log) = Node::start_that_logs(&cluster.data(0), &flags);
    // An empty node founds its cluster only after it has waited for a call from an existing one.
    assert_eq!(call_with_retry(&mut inside.connect(), &["SET", "k", "before"]), Reply::ok());
    let foreign: [(&[String], &[&str], &[&str]); 3] = [
        (&theirs, &["TLS failed: invalid peer certificate"], &["TLS failed: received fatal alert"]),
        (&half, &["TLS failed: received fatal alert"], &["TLS failed: invalid peer certificate"]),
        (&[], &["requires TLS"], &["requires TLS"]),
    ];
    for (number, (flags, said, logged)) in foreign.into_iter().enumerate() {
        let (at, through) = (cluster.peers[1].to_string(), cluster.peers[0].to_string());
        let own = ["--name", "foreign", "--peer", &at, "--join", &through];
        let flags: Vec<&str> = own.into_iter().chain(flags.iter().map(String::as_str)).collect();
        let mut other = command_that_logs("warn", &cluster.data(number + 1), &flags)
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the program starts");
        Log::of(&mut other).wait_for(&[&["no session with", &through], said].concat());
        log.wait_for(&[&["no session with 127.0.0.1"], logged].concat());
        other.kill().expect("a running process");
        other.wait().expect("its end");
    }
    let status: serde_json::Value =
        serde_json::from_slice(&inside.http("GET /v1/cluster", b"").raw).expect("JSON");
    assert_eq!(status["nodes"].as_array().map(Vec::len), Some(1), "{status}");
    assert_eq!(call_with_retry(&mut inside.connect(), &["SET", "k", "v"]), Reply::ok());
}

/// Creates an authority and a certificate signed by it for 127.0.0.1. Returns the flags that name them.
fn certificates(dir: &Path) -> Vec<String> {
    let mut authority = CertificateParams::new(Vec::new()).expect("parameters");
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let authority_key = KeyPair::generate().expect("a key");
    let root = authority.self_signed(&authority_key).expect("a certificate");
    let mut node = CertificateParams::new(vec!["127.0.0.1".to_owned()]).expect("parameters");
    node.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let key = KeyPair::generate().expect("a key");
    let certificate = node.signed_by(&key, &Issuer::new(authority, authority_key)).expect("a certificate");
    let files = [("certificate", certificate.pem()), ("key", key.serialize_pem()), ("authority", root.pem())];
    let flags = files.map(|(what, text)| {
        let file = dir.join(what);
        std::fs::write(&file, text).expect("a file");
        [format!("--cluster-tls-{what}"), file.display().to_string()]
    });
    flags.concat()
}

/// Regression test: the node only warned, and any process that reached the port could join and read all data.
#[test]
fn a_peer_port_on_all_addresses_is_refused_without_credentials() {
    let cluster = Cluster::new(1);
    // Without `--advertise`, no mistake in the check can leave the port open.
    let flags = ["--peer", "0.0.0.0:0", "--requirepass", "secret"];
    let output = crate::process::run(&mut crate::process::command(&cluster.data(0), &flags));

    let error = crate::backup::refused(&output);
    assert!(error.contains("--cluster-secret-file FILE"), "{error}");
    assert!(!cluster.data(0).exists());
}

/// Regression test: the status asked whether the node has a cluster, and so called a cluster of one replicated.
#[test]
fn a_node_reports_standalone_mode_until_another_joins() {
    let cluster = Cluster::new(2);
    let first = cluster.start_with(0, &[]);
    assert_eq!(call_with_retry(&mut first.connect(), &["SET", "key", "1"]), Reply::ok());
    assert_eq!(get(&first, "/v1/status")["mode"], "standalone");
    let _second = cluster.join(1, 0);
    until("it is replicated", || get(&first, "/v1/status")["mode"] == "replicated");
}
