//! Runs nodes on the data that an earlier release wrote, and compares their replies with those that it recorded.
//!
//! History, request ids and available namespaces age, so the nodes run in this process, with a clock that starts
//! when the data was written.

use crate::format_2::unpack_from;
use crate::process::{Client, Reply};
use crate::released::call_with_retry;
use kvorum_engine::{Clock, SystemClock};
use kvorum_node::{Bootstrap, ClusterSettings, Node, NodeParts, NodeSettings, PeerListener, version};
use kvorum_server::{Server, ServerSettings, ShutdownHandle};
use kvorum_testkit::until;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

/// A release that has a directory in `tests/fixtures`.
pub(crate) struct Release {
    pub(crate) name: &'static str,
    /// The first three bytes of the addresses of its nodes.
    pub(crate) network: &'static str,
}

impl Release {
    pub(crate) fn fixture(&self, name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(self.name).join(name)
    }

    /// Starts a clock at the time when the data was written.
    pub(crate) fn clock(&self) -> Arc<PastClock> {
        let text = std::fs::read_to_string(self.fixture("written_ms")).expect("a file");
        Arc::new(PastClock { start_ms: text.trim().parse().expect("a time"), running: SystemClock::new() })
    }

    /// Takes a lock. Addresses are stored in the data, so two runs of a test that uses them must take turns.
    pub(crate) fn take_turn(&self, test: &str) -> File {
        let path = std::env::temp_dir().join(format!("kvorum-{}-{test}.lock", self.name));
        let turn = File::create(path).expect("a file");
        turn.lock().expect("its turn");
        turn
    }

    pub(crate) fn peer_address(&self, number: u64) -> SocketAddr {
        format!("{}.{number}:7379", self.network).parse().expect("an address")
    }

    /// Returns the settings of one of the three members of its cluster.
    pub(crate) fn cluster_settings(&self, number: u64) -> ClusterSettings {
        let peers = [1, 2, 3].map(|peer| (format!("n{peer}"), self.peer_address(peer).to_string()));
        let listener = PeerListener::bind(self.peer_address(number)).expect("a port");

        let mut cluster = ClusterSettings::new(format!("n{number}"), listener);
        cluster.bootstrap = Bootstrap::Peers(peers.to_vec());
        cluster
    }

    /// Starts a copy of the cluster in `dir`, and waits until it is ready.
    pub(crate) fn start_cluster(&self, dir: &Path) -> [Running; 3] {
        let clock = self.clock();
        let start = |number| {
            let name = format!("n{number}");
            unpack_from(&self.fixture(&name), &dir.join(&name));
            Running::start(&dir.join(name), &clock, Some(self.cluster_settings(number)))
        };
        // Opening a node waits for the others.
        let nodes = std::thread::scope(|scope| {
            [1, 2, 3]
                .map(|number| scope.spawn(move || start(number)))
                .map(|start| start.join().expect("a node"))
        });
        until("all nodes are ready", || {
            let is_ready = |node: &Running| {
                text(&call(&mut Client::connect(node.resp), "INFO cluster")).contains("kvorum_ready:1")
            };
            nodes.iter().all(is_ready)
        });
        nodes
    }
}

pub(crate) struct PastClock {
    start_ms: u64,
    running: SystemClock,
}

impl Clock for PastClock {
    fn monotonic(&self) -> Duration {
        self.running.monotonic()
    }

    fn unix_ms(&self) -> u64 {
        self.start_ms + u64::try_from(self.monotonic().as_millis()).expect("a short test")
    }
}

/// A node and its server. Both stop when it is dropped.
pub(crate) struct Running {
    pub(crate) node: Node,
    pub(crate) resp: SocketAddr,
    shutdown: ShutdownHandle,
    serving: Option<JoinHandle<()>>,
}

impl Running {
    pub(crate) fn start(data: &Path, clock: &Arc<PastClock>, cluster: Option<ClusterSettings>) -> Running {
        Running::start_at((Ipv4Addr::LOCALHOST, 0).into(), data, clock, cluster)
    }

    pub(crate) fn start_at(
        resp: SocketAddr,
        data: &Path,
        clock: &Arc<PastClock>,
        cluster: Option<ClusterSettings>,
    ) -> Running {
        let (mut settings, mut parts) = (NodeSettings::new(data), NodeParts::real().expect("a seed"));
        (settings.memory_bytes, settings.cluster) = (16 << 20, cluster);
        parts.storage.clock = Arc::clone(clock) as Arc<dyn Clock>;
        Running::serve(resp, Node::open_with(settings, parts).expect("a node"))
    }

    pub(crate) fn serve(resp: SocketAddr, node: Node) -> Running {
        let mut server = ServerSettings::default();
        (server.resp, server.http, server.threads) = (resp, None, 1);
        let bound = Server::bind(&server).expect("a port");
        let (resp, shutdown, served) = (bound.resp_address(), bound.shutdown_handle(), node.clone());
        let serving = Some(std::thread::spawn(move || bound.run(served).expect("a server")));
        Running { node, resp, shutdown, serving }
    }

    /// Finalizes the upgrade, and waits until it is complete.
    pub(crate) fn finalize(&self) {
        assert_eq!(self.node.upgrade().version, 6, "release 0.5.0 can still open the store");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        until("the upgrade is finalized", || {
            runtime.block_on(self.node.finalize_upgrade()).is_ok_and(|state| state.version == version::NEWEST)
        });
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.shutdown.shutdown();
        let ended = self.serving.take().map(JoinHandle::join);
        let closed = self.node.shutdown();
        assert!(std::thread::panicking() || (matches!(ended, Some(Ok(()))) && closed.is_ok()), "{closed:?}");
    }
}

/// Formats a reply as the lists do.
pub(crate) fn text(reply: &Reply) -> String {
    match reply {
        Reply::Simple(text) | Reply::Error(text) => text.clone(),
        Reply::Integer(number) => number.to_string(),
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Nil => "nil".to_owned(),
        Reply::Array(items) => format!("[{}]", items.iter().map(text).collect::<Vec<_>>().join(" ")),
    }
}

pub(crate) fn call(client: &mut Client, command: &str) -> Reply {
    call_with_retry(client, &command.split(' ').collect::<Vec<_>>())
}

/// Removes from a list of maps the fields that the `recorded` reply does not have, because a later release may add
/// some.
fn drop_new_fields(reply: &mut Reply, recorded: &str) {
    let Reply::Array(items) = reply else { return };
    if items.first().is_some_and(|first| ["cursor", "name"].map(Reply::bulk).contains(first)) {
        let is_recorded = |name: &Reply| recorded.split([' ', '[']).any(|word| word == text(name));
        let mut fields = std::mem::take(items).into_iter();
        while let (Some(name), Some(value)) = (fields.next(), fields.next()) {
            if is_recorded(&name) {
                items.extend([name, value]);
            }
        }
    }
    items.iter_mut().for_each(|item| drop_new_fields(item, recorded));
}

/// Replaces each cursor in `found` with the recorded one, after checking that the same changes follow both.
pub(crate) fn with_recorded_cursors(client: &mut Client, mut found: String, recorded: &str) -> String {
    let cursors = |text: &str| {
        Vec::from_iter(text.split([' ', '[', ']']).filter(|word| word.starts_with("cAa")).map(str::to_owned))
    };
    for (new, old) in cursors(&found).into_iter().zip(cursors(recorded)) {
        let [after_new, after_old] =
            [&new, &old].map(|cursor| match call(client, &format!("CHANGES {cursor}")) {
                Reply::Array(mut page) => page.pop(),
                other => panic!("{cursor}: {other:?}"),
            });
        assert_eq!(after_new, after_old);
        found = found.replace(&new, &old);
    }
    found
}

pub(crate) fn assert_replies(client: &mut Client, list: &Path) {
    assert_adapted_replies(client, list, |_, found, _| found);
}

pub(crate) fn assert_adapted_replies(
    client: &mut Client,
    list: &Path,
    adapt: fn(&mut Client, String, &str) -> String,
) {
    let mut previous = "";
    for line in std::fs::read_to_string(list).expect("a list").lines() {
        let (command, recorded) = line.split_once('\t').expect("two columns");
        let mut reply = call(client, command);
        drop_new_fields(&mut reply, recorded);
        assert_eq!(adapt(client, text(&reply), recorded), recorded, "{command}, after {previous}");
        previous = command;
    }
}

/// Asserts that the history continues, that transactions take any keys, and that the cache evicts.
pub(crate) fn assert_writes_work(client: &mut Client) {
    assert_eq!(call(client, "SELECT shop"), Reply::ok());
    assert_eq!(call(client, "MSET price 12 account:0 2 account:1 2 account:2 2 account:3 2"), Reply::ok());
    let history = text(&call(client, "HISTORY price WITHVALUES"));
    let at = |value| history.find(&format!("value {value}")).expect("an earlier value");
    assert!(at(12) < at(11) && at(11) < at(10), "{history}");
    assert_eq!(call(client, "SELECT carts"), Reply::ok());
    assert_eq!(
        [call(client, "SET cart:1 paid"), call(client, "GET cart:1")],
        [Reply::ok(), Reply::bulk("paid")]
    );
    assert_eq!(call(client, "SELECT cache"), Reply::ok());
    for number in 0..64 {
        assert_eq!(call(client, &format!("SET new:{number} {}", "v".repeat(64 << 10))), Reply::ok());
    }
    assert!(matches!(call(client, "DBSIZE"), Reply::Integer(1..=32)));
}
