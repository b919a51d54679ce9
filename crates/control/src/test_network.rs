//! Test support: control planes in one process, connected by a network that can be partitioned. They run on
//! tokio's paused clock, which advances only while all tasks wait.

use super::{Bootstrap, ClusterId, Control, ControlParts, LinkError, Links, Map, NamespaceRow, Pending};
use crate::map::NodeInfo;
use bytes::Bytes;
use kvorum_catalog::Mode;
use kvorum_catalog::clock::Time;
use kvorum_catalog::functions::Libraries;
use kvorum_catalog::keys::store_settings;
use kvorum_catalog::settings::NamespaceSettings;
use kvorum_catalog::system::Found;
use kvorum_catalog::users::Users;
use kvorum_engine::{Clock, Parts, Store};
use kvorum_sync::StoreId;
use kvorum_testkit::copy_directory;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::watch;
use tokio::time::Instant;

/// A timeout that only a hang can reach.
const HANG: Duration = Duration::from_secs(120);

/// A clock that follows tokio's time.
struct TokioClock(Instant);

impl Clock for TokioClock {
    fn monotonic(&self) -> Duration {
        self.0.elapsed()
    }

    fn unix_ms(&self) -> u64 {
        0
    }
}

#[derive(Clone)]
struct Running {
    store_id: StoreId,
    control: Control,
    links: Arc<TestLinks>,
    /// Closed when the node stops, which aborts its pending requests.
    ends: watch::Receiver<()>,
}

#[derive(Default)]
struct Wires {
    /// Running nodes by address.
    running: BTreeMap<String, Running>,
    /// The blocked links, as (sender, receiver).
    cut: BTreeSet<(StoreId, StoreId)>,
    /// If set, only calls of this kind, such as `Vote`, are delivered.
    only: Option<&'static str>,
    drops_heartbeats: bool,
    /// The kinds of all calls that have been sent.
    kinds: BTreeSet<String>,
    /// The source of random delays and losses, while fault injection is on.
    dice: Option<fastrand::Rng>,
    /// The time that each call takes, and what each of its bytes adds to that.
    round_trip: Duration,
    byte_time: Duration,
}

/// The delays and losses that apply to one question or call.
#[derive(Clone, Copy, Default)]
struct Delivery {
    there: Duration,
    back: Duration,
    lost: bool,
    answer_lost: bool,
}

impl Wires {
    /// Draws the fate of a message: some take long, as on a loaded machine, and some are lost.
    fn delivery(&mut self) -> Delivery {
        let Some(dice) = &mut self.dice else { return Delivery::default() };
        let mut takes =
            || Duration::from_millis(if dice.u8(..4) == 0 { dice.u64(0..1500) } else { dice.u64(0..20) });
        let (there, back) = (takes(), takes());
        Delivery { there, back, lost: dice.u8(..8) == 0, answer_lost: dice.u8(..8) == 0 }
    }
}

/// A network and the machines on it.
#[derive(Clone)]
pub(super) struct TestNetwork {
    wires: Arc<Mutex<Wires>>,
    clock: Arc<TokioClock>,
}

/// A machine, whose disk survives when its node stops.
pub(super) struct Machine {
    pub(super) name: &'static str,
    /// The name of the node, if it differs from the machine's.
    pub(super) called: Option<&'static str>,
    pub(super) store_id: StoreId,
    pub(super) port: u16,
    pub(super) zone: &'static str,
    /// Whether the operator has declared that this node replaces another one.
    pub(super) replaces: bool,
    /// The cluster version that its store has recorded, and at which it founds a cluster.
    pub(super) version: u16,
    dir: TempDir,
    running: Option<(Store, Control, watch::Sender<()>)>,
    network: TestNetwork,
    pub(super) boots: u64,
}

struct TestLinks {
    me: StoreId,
    address: String,
    network: TestNetwork,
    peers: Mutex<BTreeMap<StoreId, String>>,
}

impl TestNetwork {
    pub(super) fn new() -> TestNetwork {
        TestNetwork { wires: Arc::default(), clock: Arc::new(TokioClock(Instant::now())) }
    }

    pub(super) fn machine(&self, name: &'static str, store: u64) -> Machine {
        let dir = tempfile::tempdir().unwrap();
        Machine {
            name,
            called: None,
            store_id: StoreId(store),
            port: 7000,
            zone: "",
            replaces: false,
            version: crate::MIGRATED_VERSION,
            dir,
            running: None,
            network: self.clone(),
            boots: 0,
        }
    }

    /// Partitions a node from `others`, or heals the partition.
    pub(super) fn set_cut(&self, one: &Machine, others: &[&Machine], cut: bool) {
        let mut wires = self.wires.lock();
        for other in others {
            for pair in [(one.store_id, other.store_id), (other.store_id, one.store_id)] {
                if cut {
                    wires.cut.insert(pair);
                } else {
                    wires.cut.remove(&pair);
                }
            }
        }
    }

    /// Blocks or unblocks the messages from a node to `others`. The opposite direction is not affected.
    pub(super) fn set_mute(&self, one: &Machine, others: &[&Machine], mute: bool) {
        let mut wires = self.wires.lock();
        for other in others {
            let pair = (one.store_id, other.store_id);
            if mute {
                wires.cut.insert(pair);
            } else {
                wires.cut.remove(&pair);
            }
        }
    }

    /// Sets the round-trip time and the bandwidth for calls.
    pub(super) fn set_links(&self, round_trip: Duration, bytes_per_second: u32) {
        let mut wires = self.wires.lock();
        (wires.round_trip, wires.byte_time) = (round_trip, Duration::from_secs(1) / bytes_per_second);
    }

    /// Starts delaying and dropping messages at random; `None` stops that.
    pub(super) fn set_random_faults(&self, seed: Option<u64>) {
        self.wires.lock().dice = seed.map(fastrand::Rng::with_seed);
    }

    /// Delivers a question or call, and its reply.
    async fn carry(
        &self,
        deadline: Duration,
        answer: impl Future<Output = Result<Bytes, LinkError>>,
    ) -> Result<Bytes, LinkError> {
        let delivery = self.wires.lock().delivery();
        let lost = || LinkError::Lost("the weather".into());
        let carried = async {
            tokio::time::sleep(delivery.there).await;
            if delivery.lost {
                return Err(lost());
            }
            let answer = answer.await;
            tokio::time::sleep(delivery.back).await;
            if delivery.answer_lost { Err(lost()) } else { answer }
        };
        tokio::time::timeout(deadline, carried)
            .await
            .unwrap_or_else(|_| Err(LinkError::Lost("too late".into())))
    }

    /// Delivers only calls of this kind, identified by the name in their encoding; `None` delivers all again.
    pub(super) fn set_only(&self, kind: Option<&'static str>) {
        self.wires.lock().only = kind;
    }

    /// Returns the names of all calls that have been sent, such as `Vote`.
    pub(super) fn kinds_of_calls(&self) -> BTreeSet<String> {
        self.wires.lock().kinds.clone()
    }

    pub(super) fn set_drops_heartbeats(&self, drops_heartbeats: bool) {
        self.wires.lock().drops_heartbeats = drops_heartbeats;
    }

    fn at(&self, from: StoreId, address: &str) -> Option<Running> {
        let wires = self.wires.lock();
        let running = wires.running.get(address)?;
        (!wires.cut.contains(&(from, running.store_id))).then(|| running.clone())
    }

    fn lets_pass(&self, call: &[u8]) -> bool {
        let only = self.wires.lock().only;
        only.is_none_or(|kind| String::from_utf8_lossy(call).starts_with(&format!("J{{\"{kind}\"")))
    }
}

/// Waits for a reply, and fails if the node stops first.
async fn answered(
    mut ends: watch::Receiver<()>,
    answer: impl Future<Output = Result<Bytes, String>>,
) -> Result<Bytes, LinkError> {
    tokio::select! {
        answer = answer => answer.map_err(LinkError::Refused),
        _ = ends.changed() => Err(LinkError::Lost("it ended".into())),
    }
}

/// Returns the namespaces of a new store.
pub(super) fn namespaces() -> BTreeMap<u16, NamespaceRow> {
    let row = |id: u16, mode| NamespaceRow {
        name: if id == 16 { "entity".to_owned() } else { id.to_string() },
        settings: NamespaceSettings { groups: (id == 0).then_some(16), ..NamespaceSettings::new(mode) },
        active: id == 0,
        dropped: false,
    };
    (0..16).map(|id| (id, row(id, Mode::Strong))).chain([(16, row(16, Mode::Available))]).collect()
}

pub(super) fn peers(machines: &[&Machine]) -> Bootstrap {
    Bootstrap::Peers(machines.iter().map(|machine| (machine.name.to_owned(), machine.address())).collect())
}

impl Machine {
    pub(super) fn address(&self) -> String {
        format!("{}:{}", self.name, self.port)
    }

    pub(super) async fn start(&mut self, bootstrap: Bootstrap) {
        self.try_start(bootstrap).await.unwrap();
    }

    /// Starts the node, or returns the reason why it may not start.
    pub(super) async fn try_start(&mut self, bootstrap: Bootstrap) -> std::io::Result<()> {
        assert!(self.running.is_none(), "{} runs already", self.name);
        self.boots += 1;
        let mut settings = store_settings();
        settings.memory_bytes = 16 << 20;
        // Each start reads a whole segment.
        settings.wal_segment_bytes = 1 << 20;
        let store = loop {
            match Store::open(self.dir.path(), settings.clone(), Parts::real()) {
                // openraft has shut down without waiting for its tasks, which still hold the store.
                Err(kvorum_engine::Error::Locked { .. }) => {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                opened => break opened.unwrap(),
            }
        };
        let synced_at_open = store.synced();
        let (me, network) = (self.store_id, self.network.clone());
        let info = NodeInfo {
            name: self.called.unwrap_or(self.name).into(),
            peer: self.address(),
            protocol: crate::PROTOCOL,
            zone: self.zone.into(),
            founding_version: self.version,
            epoch: kvorum_sync::Epoch::new(u32::try_from(self.boots).unwrap()).unwrap(),
            ..NodeInfo::default()
        };
        let (address, peers) = (self.address(), Mutex::default());
        let links = Arc::new(TestLinks { me, address, network: network.clone(), peers });
        let control = Control::start(ControlParts {
            store: store.clone(),
            links: links.clone(),
            clock: network.clock.clone(),
            time: Arc::new(Time::new(network.clock.clone(), 500, &Found::default())),
            me,
            boot: self.boots,
            info,
            bootstrap,
            replaces: self.replaces,
            namespaces: namespaces(),
            functions: Libraries::default(),
            users: Users::default(),
            is_empty: self.boots == 1,
            has_own_data: false,
            sentinel: String::new(),
            resp_replica: String::new(),
            synced_at_open,
            stored_version: self.version,
            stress: false,
            eager_planner: false,
        })
        .await?;
        let (end, ends) = watch::channel(());
        let running = Running { store_id: me, control: control.clone(), links, ends };
        network.wires.lock().running.insert(self.address(), running);
        self.running = Some((store, control, end));
        Ok(())
    }

    /// Returns another machine with a copy of this one's directory.
    pub(super) fn copy(&self, name: &'static str) -> Machine {
        let copy = self.network.machine(name, self.store_id.0);
        copy_directory(self.dir.path(), copy.dir.path());
        Machine { boots: 1000 * (self.boots + 1), ..copy }
    }

    /// Replaces the contents of the directory with those of an earlier copy, as a disk snapshot does.
    pub(super) fn roll_back(&self, snapshot: &Machine) {
        for entry in std::fs::read_dir(self.dir.path()).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) }.unwrap();
        }
        copy_directory(snapshot.dir.path(), self.dir.path());
    }

    pub(super) fn runs(&self) -> bool {
        self.running.is_some()
    }

    pub(super) fn control(&self) -> &Control {
        &self.running.as_ref().expect("it runs").1
    }

    /// Stops the node. Its durable state is kept.
    pub(super) async fn stop(&mut self) {
        let (store, control, end) = self.running.take().expect("it runs");
        self.network.wires.lock().running.remove(&self.address());
        drop(end);
        control.shutdown().await;
        // Wait until callers have dropped their handles.
        while Arc::strong_count(&control.0) > 1 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        store.close().unwrap();
    }

    /// Gives the machine an empty disk with a new store id.
    pub(super) fn wipe(&mut self, store: u64) {
        assert!(self.running.is_none());
        self.dir = tempfile::tempdir().unwrap();
        self.store_id = StoreId(store);
    }

    /// Waits until the node's map satisfies `wanted`.
    pub(super) async fn sees(&self, what: &str, wanted: impl Fn(&Map) -> bool) -> Arc<Map> {
        let mut maps = self.control().changes();
        let waited = tokio::time::timeout(HANG, maps.wait_for(|map| wanted(map))).await;
        match waited {
            Ok(map) => map.unwrap().clone(),
            Err(_) => panic!("{} never sees {what}: {:#?}", self.name, self.control().status()),
        }
    }
}

impl TestLinks {
    /// Returns the peer if there is a session with it, which requires that one side knows the other's
    /// address. A session is with a store: another disk at the same address is another node.
    fn peer(&self, store: StoreId) -> Option<Running> {
        let address = self.peers.lock().get(&store).cloned()?;
        let found = self.network.at(self.me, &address).filter(|running| running.store_id == store);
        found.or_else(|| {
            let all: Vec<_> = self.network.wires.lock().running.keys().cloned().collect();
            let knows_me = |running: &Running| {
                let known = running.links.peers.lock().get(&self.me) == Some(&self.address);
                running.store_id == store && known
            };
            all.iter().filter_map(|address| self.network.at(self.me, address)).find(knows_me)
        })
    }
}

impl Links for TestLinks {
    fn send(&self, to: StoreId, body: Bytes) {
        if self.network.wires.lock().drops_heartbeats {
            return;
        }
        if let Some(running) = self.peer(to) {
            running.control.handle_message(self.me, &body);
        }
    }

    fn call(&self, to: StoreId, body: Bytes, deadline: Duration) -> Pending<Result<Bytes, LinkError>> {
        let (from, network) = (self.me, self.network.clone());
        let peer = self.peer(to);
        let kind = body.split(|byte| *byte == b'"').nth(1).unwrap_or_default();
        network.wires.lock().kinds.insert(String::from_utf8_lossy(kind).into_owned());
        let Wires { round_trip, byte_time, .. } = *network.wires.lock();
        let delay = round_trip + byte_time * body.len() as u32;
        Box::pin(async move {
            let answer = async {
                // The delay is the simulated link. It passes on the paused clock, and takes no real time.
                if !delay.is_zero() {
                    tokio::time::sleep(delay).await;
                }
                let running = peer.filter(|_| network.lets_pass(&body));
                let Running { control, ends, .. } =
                    running.ok_or_else(|| LinkError::NotSent("there is no way".into()))?;
                answered(ends, control.handle_call(from, &body)).await
            };
            network.carry(deadline, answer).await
        })
    }

    fn ask(&self, address: &str, body: Bytes, deadline: Duration) -> Pending<Result<Bytes, LinkError>> {
        let (from, network, address) = (self.me, self.network.clone(), address.to_owned());
        Box::pin(async move {
            let answer = async {
                let running = network.at(from, &address);
                let Running { control, ends, .. } =
                    running.ok_or_else(|| LinkError::NotSent("nothing listens there".into()))?;
                answered(ends, Box::pin(control.handle_question(&body))).await
            };
            network.carry(deadline, answer).await
        })
    }

    fn is_up(&self, store: StoreId) -> bool {
        self.peer(store).is_some()
    }

    fn round_trip_micros(&self, _: StoreId) -> u64 {
        self.network.wires.lock().round_trip.as_micros() as u64
    }

    fn set_peers(&self, peers: &[(StoreId, String)]) {
        *self.peers.lock() = peers.iter().cloned().collect();
    }

    fn set_left(&self, stores: BTreeSet<StoreId>) {
        let peers = self.peers.lock();
        assert!(stores.iter().all(|store| !peers.contains_key(store)));
    }

    fn set_cluster(&self, cluster: ClusterId, _map_version: u64) {
        assert_ne!(cluster, ClusterId::default());
    }
}
