//! One machine that can run a node.

use crate::clients::http::{self, Response};
use kvorum_sim_machines::{Machine, Process, World};
use serde_json::Value;
use std::cell::{Cell, RefCell};
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::PathBuf;

pub(crate) const RESP_PORT: u16 = 6379;
pub(crate) const HTTP_PORT: u16 = 8379;
const PEER_PORT: u16 = 7379;
pub(crate) const ZONES: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// The machine runs nothing.
    Spare,
    Member,
    /// A member whose removal has been requested.
    Leaving,
    /// A standalone node that serves a restored backup.
    Restored,
}

pub(crate) struct Node {
    pub(crate) number: usize,
    pub(crate) name: String,
    pub(crate) machine: Machine,
    world: World,
    pub(crate) role: Cell<Role>,
    /// The flags by which it finds its cluster.
    pub(crate) bootstrap: RefCell<Vec<String>>,
    /// The supervised process. A fault takes it away before it ends it.
    pub(crate) process: RefCell<Option<Process>>,
    /// When its latest process was started.
    pub(crate) started_at: Cell<std::time::Duration>,
    /// Whether a fault has stopped or paused the process, so that other faults leave it alone.
    pub(crate) is_reserved: Cell<bool>,
    pub(crate) is_paused: Cell<bool>,
    /// Whether its bandwidth is limited.
    pub(crate) has_narrow_link: Cell<bool>,
    /// Whether its packets are delayed.
    pub(crate) has_slow_link: Cell<bool>,
    /// Whether it was restarted after its removal, and has logged that it cannot start for that reason.
    pub(crate) refuses_to_start: Cell<bool>,
    /// The number of faults under which the process may fail to start. It is then started again.
    pub(crate) broken_disks: Cell<usize>,
}

impl PartialEq for Node {
    fn eq(&self, other: &Node) -> bool {
        self.number == other.number
    }
}

/// Returns the names of nodes, for a message.
pub(crate) fn names(nodes: &[&Node]) -> String {
    Vec::from_iter(nodes.iter().map(|node| node.name.as_str())).join(",")
}

impl Node {
    pub(crate) fn new(world: &World, number: usize) -> io::Result<Node> {
        let name = format!("n{number}");
        Ok(Node {
            machine: Machine::new(world, &name, Ipv4Addr::new(10, 0, 0, number as u8))?,
            number,
            name,
            world: world.clone(),
            role: Cell::new(Role::Spare),
            bootstrap: RefCell::default(),
            started_at: Cell::default(),
            process: RefCell::default(),
            is_reserved: Cell::default(),
            is_paused: Cell::default(),
            has_narrow_link: Cell::default(),
            has_slow_link: Cell::default(),
            refuses_to_start: Cell::default(),
            broken_disks: Cell::default(),
        })
    }

    pub(crate) fn address(&self, port: u16) -> SocketAddrV4 {
        SocketAddrV4::new(self.machine.address(), port)
    }

    pub(crate) fn peer_address(&self) -> SocketAddrV4 {
        self.address(PEER_PORT)
    }

    pub(crate) fn set_bandwidth(&self, bytes_per_second: Option<u32>) {
        self.has_narrow_link.set(bytes_per_second.is_some());
        self.machine.set_bandwidth(bytes_per_second);
    }

    pub(crate) fn zone(&self) -> usize {
        self.number % ZONES
    }

    pub(crate) fn is_member(&self) -> bool {
        matches!(self.role.get(), Role::Member | Role::Leaving)
    }

    /// Returns its data directory as the programs name it.
    pub(crate) fn data_flag(&self) -> String {
        format!("{}/data", self.name)
    }

    /// Returns its real data directory, in which everything is then durable.
    pub(crate) fn synced_data(&self) -> PathBuf {
        self.machine.synced_disk().join("data")
    }

    /// Returns the size of its tables and blobs.
    pub(crate) fn data_bytes(&self) -> u64 {
        let data = self.synced_data();
        let files = ["tables", "blobs"]
            .into_iter()
            .flat_map(|directory| std::fs::read_dir(data.join(directory)))
            .flatten();
        files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len())).sum()
    }

    pub(crate) fn erase(&self) {
        let data = self.synced_data();
        if data.exists() {
            std::fs::remove_dir_all(data).expect("the directory belongs to the simulation");
        }
    }

    pub(crate) fn kill(&self) {
        self.process.take().inspect(|process| process.kill());
    }

    pub(crate) fn set_paused(&self, is_paused: bool) {
        self.is_paused.set(is_paused);
        self.process.borrow().iter().for_each(|process| process.set_paused(is_paused));
    }

    pub(crate) async fn request(&self, method: &str, path: &str) -> Response {
        http::request(&self.world, self.address(HTTP_PORT), method, path, "", http::TIMEOUT).await
    }

    /// Returns the JSON at a path, or what went wrong.
    pub(crate) async fn get(&self, path: &str) -> Result<Value, String> {
        self.request("GET", path).await.json().map_err(|failure| format!("{}: {path}: {failure}", self.name))
    }

    /// Fails with the reason unless the node is ready.
    pub(crate) async fn check_ready(&self) -> Result<(), String> {
        let response = self.request("GET", "/readyz").await;
        if response.status == 200 { Ok(()) } else { Err(format!("{}: /readyz: {response}", self.name)) }
    }
}
