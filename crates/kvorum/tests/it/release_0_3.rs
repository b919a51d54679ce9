//! Data that release 0.3.0 wrote gives the replies that it gave then: a standalone node, a cluster with several
//! replica groups, and its backup. `tests/fixtures/0.3.0/generate` describes the data.

use crate::backup::{restore, succeeded};
use crate::format_2::unpack_from;
use crate::process::Client;
use crate::recorded::{
    Release, Running, assert_adapted_replies, assert_replies, assert_writes_work, with_recorded_cursors,
};
use tempfile::TempDir;

pub(crate) const RELEASE: Release = Release { name: "0.3.0", network: "127.91.9" };

/// New cursors differ from the recorded ones, because they stay valid if the node founds a cluster.
fn assert_node_is_whole(running: &Running) {
    assert_adapted_replies(
        &mut Client::connect(running.resp),
        &RELEASE.fixture("node.tsv"),
        with_recorded_cursors,
    );
}

#[test]
fn a_standalone_node_opens_before_and_after_finalizing() {
    let (dir, clock) = (TempDir::new().expect("a directory"), RELEASE.clock());
    unpack_from(&RELEASE.fixture("node"), dir.path());
    let running = Running::start(dir.path(), &clock, None);
    assert_node_is_whole(&running);
    running.finalize();
    drop(running);
    let running = Running::start(dir.path(), &clock, None);
    assert_node_is_whole(&running);
    assert_writes_work(&mut Client::connect(running.resp));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs several loopback addresses")]
fn a_cluster_opens_before_and_after_finalizing() {
    let _turn = RELEASE.take_turn("cluster");
    let dir = TempDir::new().expect("a directory");
    let nodes = RELEASE.start_cluster(dir.path());
    nodes
        .iter()
        .for_each(|node| assert_replies(&mut Client::connect(node.resp), &RELEASE.fixture("cluster.tsv")));
    nodes[0].finalize();
    assert_replies(&mut Client::connect(nodes[1].resp), &RELEASE.fixture("cluster.tsv"));
    assert_writes_work(&mut Client::connect(nodes[2].resp));
    let groups = nodes[0].node.cluster_status().expect("a cluster").groups;
    assert_eq!(groups.iter().filter(|group| group.namespace == "shop").count(), 2);
}

#[test]
fn a_backup_of_the_cluster_is_restored() {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data");
    succeeded(&restore(&RELEASE.fixture("backup"), &data));
    let running = Running::start(&data, &RELEASE.clock(), None);
    assert_replies(&mut Client::connect(running.resp), &RELEASE.fixture("backup.tsv"));
    running.finalize();
}
