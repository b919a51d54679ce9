//! The control plane on several nodes, with the real transport and real time.

use crate::runtime::ControlLinks;
use bytes::Bytes;
use kvorum_catalog::Mode;
use kvorum_catalog::clock::Time;
use kvorum_catalog::functions::Libraries;
use kvorum_catalog::keys::store_settings;
use kvorum_catalog::settings::NamespaceSettings;
use kvorum_catalog::system::Found;
use kvorum_catalog::users::Users;
use kvorum_catalog::version::NEWEST;
use kvorum_control::{Applied, Bootstrap, Change, Control, ControlParts, Map, NamespaceRow, NodeInfo};
use kvorum_engine::{Parts, Store};
use kvorum_sync::{Lane, StoreId};
use kvorum_transport::{Channel, Handler, Identity, Transport, TransportSettings};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

/// A timeout that only a hang can reach.
const HANG: Duration = Duration::from_secs(60);

/// Passes incoming messages to the control plane. Empty before it starts, and cleared when it stops to break
/// a reference cycle: the control plane holds the transport, which holds this handler.
#[derive(Default)]
struct Inbound(Mutex<Option<Control>>);

impl Handler for Inbound {
    fn message(&self, from: StoreId, _: Lane, _: Channel, body: Bytes) {
        if let Some(control) = &*self.0.lock() {
            control.handle_message(from, &body);
        }
    }

    fn call(
        &self,
        from: StoreId,
        _: Channel,
        body: Bytes,
    ) -> kvorum_transport::Pending<Result<Bytes, String>> {
        let control = self.0.lock().clone();
        Box::pin(async move { control.ok_or("it starts")?.handle_call(from, &body).await })
    }

    fn non_peer_call(
        &self,
        _: &Identity,
        _: Channel,
        body: Bytes,
    ) -> kvorum_transport::Pending<Result<Bytes, String>> {
        let control = self.0.lock().clone();
        Box::pin(async move { control.ok_or("it starts")?.handle_question(&body).await })
    }

    fn reachable(&self, _: StoreId, _: bool) {}
}

struct Node {
    name: String,
    store_id: StoreId,
    address: String,
    dir: TempDir,
    listener: Option<TcpListener>,
    running: Option<(Store, Transport, Arc<Inbound>, Control)>,
    boots: u64,
}

impl Node {
    fn new(name: &str, store: u64) -> Node {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        Node {
            name: name.to_owned(),
            store_id: StoreId(store),
            address: listener.local_addr().unwrap().to_string(),
            dir: tempfile::tempdir().unwrap(),
            listener: Some(listener),
            running: None,
            boots: 0,
        }
    }

    async fn start(&mut self, bootstrap: Bootstrap) {
        self.boots += 1;
        let mut settings = store_settings();
        settings.memory_bytes = 16 << 20;
        let parts = Parts::real();
        let store = Store::open(self.dir.path(), settings, parts.clone()).unwrap();
        let listener = self.listener.take().unwrap_or_else(|| TcpListener::bind(&self.address).unwrap());
        let name = self.name.clone();
        let (me, empty) = (self.store_id, self.boots == 1);
        let identity = Identity { store: me, name, cluster: None, empty, map_version: 0, life: self.boots };
        let inbound = Arc::new(Inbound::default());
        let transport =
            Transport::start(TransportSettings::default(), listener, identity.clone(), inbound.clone())
                .unwrap();
        let info = NodeInfo {
            name: self.name.clone(),
            peer: self.address.clone(),
            protocol: kvorum_control::PROTOCOL,
            founding_version: NEWEST,
            ..NodeInfo::default()
        };
        let settings = NamespaceSettings::new(Mode::Strong);
        let first = NamespaceRow { name: "0".to_owned(), settings, active: true, dropped: false };
        let control = Control::start(ControlParts {
            is_empty: empty,
            sentinel: String::new(),
            resp_replica: String::new(),
            synced_at_open: store.synced(),
            stored_version: NEWEST,
            stress: false,
            has_own_data: false,
            eager_planner: false,
            store: store.clone(),
            links: Arc::new(ControlLinks::new(transport.clone(), identity)),
            clock: parts.clock.clone(),
            time: Arc::new(Time::new(parts.clock.clone(), 500, &Found::default())),
            me: self.store_id,
            boot: self.boots,
            info,
            bootstrap,
            replaces: false,
            namespaces: BTreeMap::from([(0, first)]),
            functions: Libraries::default(),
            users: Users::default(),
        });
        let control = control.await.unwrap();
        *inbound.0.lock() = Some(control.clone());
        self.running = Some((store, transport, inbound, control));
    }

    fn control(&self) -> &Control {
        &self.running.as_ref().expect("it runs").3
    }

    async fn stop(&mut self) {
        let (store, transport, inbound, control) = self.running.take().expect("it runs");
        transport.stop();
        *inbound.0.lock() = None;
        control.shutdown().await;
        store.close().unwrap();
    }

    async fn sees(&self, what: &str, wanted: impl Fn(&Map) -> bool) -> Arc<Map> {
        let mut maps = self.control().changes();
        let waited = tokio::time::timeout(HANG, maps.wait_for(|map| wanted(map))).await;
        match waited {
            Ok(map) => map.unwrap().clone(),
            Err(_) => panic!("{} never sees {what}: {:#?}", self.name, self.control().status()),
        }
    }

    async fn creates(&self, name: &str) {
        let settings = NamespaceSettings::new(Mode::Strong);
        let done = self.control().change(Change::CreateNamespace { name: name.into(), settings }).await;
        assert!(matches!(done, Ok(Applied::Namespace(_))), "{done:?}");
    }
}

fn has(name: &'static str) -> impl Fn(&Map) -> bool {
    move |map| map.namespace(name).is_some()
}

#[tokio::test]
async fn the_control_plane_bootstraps_fails_over_grows_and_restarts_over_tcp() {
    let mut nodes = vec![Node::new("a", 30), Node::new("b", 10), Node::new("c", 20)];
    let list: Vec<_> = nodes.iter().map(|node| (node.name.clone(), node.address.clone())).collect();
    for node in &mut nodes {
        node.start(Bootstrap::Peers(list.clone())).await;
    }
    for node in &nodes {
        node.sees("three voters", |map| map.is_founded() && map.voters.len() == 3).await;
    }
    let leads = nodes[0].control().status().leader.expect("there is a leader");
    let first = nodes.iter().position(|node| node.store_id == leads).expect("one of them");
    let follower = (first + 1) % 3;
    nodes[follower].creates("jobs").await;
    for node in &nodes {
        node.sees("what was changed at a follower", has("jobs")).await;
    }
    nodes[first].stop().await;
    nodes[follower].creates("users").await;
    nodes[first].start(Bootstrap::Alone).await;
    nodes[first].sees("what it missed", has("users")).await;

    let mut fourth = Node::new("d", 40);
    fourth.start(Bootstrap::Join(nodes[0].address.clone())).await;
    fourth
        .sees("itself among four", |map| map.nodes.len() == 4 && map.nodes.contains_key(&StoreId(40)))
        .await;
    nodes.push(fourth);

    for node in &mut nodes {
        node.stop().await;
    }
    for node in &mut nodes {
        node.start(Bootstrap::Alone).await;
    }
    for node in &nodes {
        node.sees("what was there", has("users")).await;
    }
    nodes[3].creates("more").await;
    for node in &mut nodes {
        node.stop().await;
    }
}
