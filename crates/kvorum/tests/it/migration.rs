//! The first start on the data of a release below cluster version 6: without some nodes, with a loss of power, and
//! beside a node that still runs that release.
//!
//! The nodes run in this process, on simulated disks. There a directory does not count as a copy, which could only
//! start with the consent of both other nodes.

use crate::format_2::{self, unpack_from};
use crate::process::Client;
use crate::recorded::{Release, Running, assert_replies, assert_writes_work};
use crate::{release_0_3, release_0_4, release_0_5, released};
use kvorum_engine::Clock;
use kvorum_engine::fs::Fs;
use kvorum_engine::fs::sim::SimFs;
use kvorum_node::{Node, NodeParts, NodeSettings};
use kvorum_testkit::{sampled, sized, until};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::sync::Arc;

/// The data directory on each simulated disk.
const DATA: &str = "/simulated/data";

/// An answer to a greeting, and a hello in the form of release 0.4.0, which ends after the identity.
const HANDSHAKE_OF_0_4: &[u8] = b"KVRMPEER\x01\0\x01\0\0\0\0\0\
    \x5a\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x02\0\x02\0\0\0\0\0\
    \0\0\0\0\x02\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02\0\x6e\x32\x01\0\0\0\0\0\0\0\
    \x7b\xd3\x9c\x28\xbe\x7d\x4d\x7a";

/// Returns a disk with the directory `name` of a release.
fn disk_with(release: &Release, name: &str, seed: u64) -> SimFs {
    let dir = tempfile::tempdir().expect("a directory");
    unpack_from(&release.fixture(name), dir.path());

    let disk = SimFs::new(seed);
    copy_onto(&disk, dir.path(), Path::new(DATA));
    for parent in Path::new(DATA).ancestors().skip(1) {
        disk.sync_dir(parent).expect("a sync");
    }
    disk
}

fn copy_onto(disk: &SimFs, from: &Path, to: &Path) {
    disk.create_dir_all(to).expect("a directory");
    for entry in std::fs::read_dir(from).expect("a listing") {
        let entry = entry.expect("an entry");
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_onto(disk, &entry.path(), &target);
        } else {
            let file = disk.create(&target).expect("a file");
            file.write_at(&std::fs::read(entry.path()).expect("a file"), 0).expect("a write");
            file.sync().expect("a sync");
        }
    }
    disk.sync_dir(to).expect("a sync");
}

fn format_of(disk: &SimFs) -> Vec<u8> {
    disk.bytes(&Path::new(DATA).join("FORMAT")).expect("a file")
}

/// Starts nodes on the data of one release.
struct Site {
    release: Release,
    clock: Arc<dyn Clock>,
}

impl Site {
    fn new(release: Release) -> Site {
        let clock = release.clock();
        Site { release, clock }
    }

    fn disk(&self, number: u64) -> SimFs {
        disk_with(&self.release, &format!("n{number}"), number)
    }

    /// Opens the member `number` of the cluster, or else the standalone node.
    fn open(&self, disk: &SimFs, number: Option<u64>) -> kvorum_node::Result<Node> {
        let mut settings = NodeSettings::new(DATA);
        settings.memory_bytes = 16 << 20;
        settings.cluster = number.map(|number| self.release.cluster_settings(number));
        // The settings file of the earlier release is still in use.
        settings.initial_version = 5;

        let mut parts = NodeParts::real().expect("a seed");
        parts.storage.fs = Arc::new(disk.clone());
        parts.storage.clock = Arc::clone(&self.clock);
        Node::open_with(settings, parts)
    }

    fn start(&self, disk: &SimFs, number: Option<u64>) -> Running {
        Running::serve((Ipv4Addr::LOCALHOST, 0).into(), self.open(disk, number).expect("a node"))
    }

    /// Waits until a member serves, and compares its data with what the release has recorded.
    fn assert_whole(&self, member: &Running) {
        until("the node is ready", || member.node.unready().is_none());
        assert_eq!(member.node.upgrade().version, 6);

        let mut client = Client::connect(member.resp);
        match self.release.name {
            "released" => released::has_all(&mut client, "cluster.tsv"),
            "format-2" => format_2::has_everything(&mut client),
            _ => assert_replies(&mut client, &self.release.fixture("cluster.tsv")),
        }
    }
}

fn assert_two_nodes_suffice(release: Release) {
    let _turn = release.take_turn("cluster");
    let site = Site::new(release);
    let disks = [1, 2, 3].map(|number| site.disk(number));
    let old_format = format_of(&disks[0]);

    let first = site.start(&disks[0], Some(1));
    assert_eq!(first.node.unready().expect("a problem").code, "no_cluster");
    assert_eq!(format_of(&disks[0]), old_format, "one node does not migrate");

    let second = site.start(&disks[1], Some(2));
    site.assert_whole(&first);
    site.assert_whole(&second);
    assert_ne!(format_of(&disks[0]), old_format);

    site.assert_whole(&site.start(&disks[2], Some(3)));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs several loopback addresses")]
fn the_first_two_releases_open_without_one_node_which_can_return_later() {
    assert_two_nodes_suffice(released::RELEASE);
    assert_two_nodes_suffice(format_2::RELEASE);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs several loopback addresses")]
fn the_later_releases_open_without_one_node_which_can_return_later() {
    for release in [release_0_3::RELEASE, release_0_4::RELEASE, release_0_5::UNFINALIZED] {
        assert_two_nodes_suffice(release);
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs several loopback addresses")]
fn a_cluster_without_its_majority_is_migrated_by_a_recovery() {
    let _turn = release_0_3::RELEASE.take_turn("cluster");
    let site = Site::new(release_0_3::RELEASE);
    let survivor = site.start(&site.disk(1), Some(1));
    until("the absent nodes are named", || {
        survivor.node.unready().is_some_and(|problem| problem.text.contains("cannot reach n2, n3"))
    });

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let lost = ["n2".to_owned(), "n3".to_owned()];
    until("it is recovered", || runtime.block_on(survivor.node.nodes().recover(&lost)).is_ok());
    site.assert_whole(&survivor);
}

#[test]
fn a_standalone_node_survives_a_loss_of_power_at_each_operation_of_its_first_start() {
    let site = Site::new(release_0_4::RELEASE);
    let old = disk_with(&site.release, "node", 1);

    let undisturbed = old.copy();
    let node = site.open(&undisturbed, None).unwrap();
    let operations = undisturbed.operations();
    let new_format = format_of(&undisturbed);
    assert_ne!(new_format, format_of(&old));
    drop(node);

    // The migration is the last step of the start.
    for operation in sampled(5, (1..=operations).rev().take(sized(40, usize::MAX))) {
        let disk = old.copy();
        disk.off_at(operation);
        drop(site.open(&disk, None));

        let disk = disk.after_power_loss();
        let running = site.start(&disk, None);
        assert_eq!((running.node.upgrade().version, &format_of(&disk)), (6, &new_format), "{operation}");
        assert_replies(&mut Client::connect(running.resp), &site.release.fixture("node.tsv"));
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs several loopback addresses")]
fn a_cluster_survives_a_loss_of_power_at_each_operation_of_its_migration() {
    let _turn = release_0_3::RELEASE.take_turn("cluster");
    let site = Site::new(release_0_3::RELEASE);
    let mut disks = [1, 2].map(|number| site.disk(number));
    let old_format = format_of(&disks[0]);

    // Each start gets a little further than the one before, until the first node has completed the last step.
    for operations in (1..).step_by(sized(9, 1)) {
        let first = site.open(&disks[0], Some(1)).unwrap();
        disks[0].off_at(disks[0].operations() + operations);
        let second = site.open(&disks[1], Some(2)).unwrap();
        until("the power fails", || disks[0].is_off() || format_of(&disks[0]) != old_format);

        disks = disks.map(|disk| disk.after_power_loss());
        for node in [first, second] {
            // This only stops the threads, because the disk is gone.
            drop(node.shutdown());
        }
        if format_of(&disks[0]) != old_format {
            break;
        }
    }

    let members = [site.start(&disks[0], Some(1)), site.start(&disks[1], Some(2))];
    for member in &members {
        site.assert_whole(member);
    }
    assert_writes_work(&mut Client::connect(members[1].resp));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs several loopback addresses")]
fn a_node_that_meets_release_0_4_stops_without_migrating() {
    let _turn = release_0_4::RELEASE.take_turn("cluster");
    let site = Site::new(release_0_4::RELEASE);
    let disk = site.disk(1);
    let old_format = format_of(&disk);

    let old_peer = TcpListener::bind(site.release.peer_address(2)).unwrap();
    old_peer.set_nonblocking(true).unwrap();
    let node = std::thread::scope(|scope| {
        let stopping = scope.spawn(|| {
            let node = site.open(&disk, Some(1)).unwrap();
            until("the node gives up", || node.migration_obstacle().is_some());
            node
        });

        until("the node has been refused", || {
            while let Ok((mut caller, _)) = old_peer.accept() {
                // The caller hangs up once it has read the hello, or has given up waiting.
                drop(caller.write_all(HANDSHAKE_OF_0_4));
                drop(caller.read_to_end(&mut Vec::new()));
            }
            stopping.is_finished()
        });
        stopping.join().unwrap()
    });

    let why = node.migration_obstacle().unwrap();
    assert!(why.contains("through release 0.5.0, or stop all nodes"), "{why}");
    node.shutdown().unwrap();
    assert_eq!(format_of(&disk), old_format);
}
