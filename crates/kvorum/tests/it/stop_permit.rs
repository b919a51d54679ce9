//! The permission to stop a node.

use crate::administration::{kvorum, stop, wait_healthy};
use crate::cluster::{Cluster, write_all};
use crate::process::Node;
use kvorum_testkit::{until, until_some};

fn request(node: &Node, words: &str) -> Result<String, String> {
    kvorum(node, &format!("cluster request-stop {words}"))
}

/// Regression test: two nodes that asked at the same time were both told that they could stop.
#[test]
fn of_simultaneous_requests_one_is_granted_until_its_node_is_back_or_cancels() {
    let cluster = Cluster::new(3);
    let mut nodes = cluster.start_all();
    write_all(nodes[0].resp);
    wait_healthy(&nodes);

    let granted = until_some("a request is granted", || {
        let outcomes = std::thread::scope(|scope| {
            let nodes = &nodes;
            let requests =
                [0, 1, 2].map(|number| scope.spawn(move || request(&nodes[number], &format!("n{number}"))));
            requests.map(|request| request.join().expect("an outcome"))
        });
        Some(Vec::from_iter((0..3).filter(|number| outcomes[*number].is_ok())))
            .filter(|granted| !granted.is_empty())
    });
    let [holder] = granted[..] else { panic!("{granted:?} may stop at once") };
    let other = (holder + 1) % 3;

    request(&nodes[other], &format!("n{holder}")).expect("a renewal");
    let refusal = kvorum(&nodes[other], &format!("cluster may-stop n{other}")).expect_err("a refusal");
    assert!(refusal.contains(&format!("n{holder} has the permission to stop")), "{refusal}");

    stop(nodes.remove(holder));
    nodes.insert(holder, cluster.start(holder));
    assert!(
        request(&nodes[other], &format!("n{other} --wait 120"))
            .expect("a permission")
            .contains("within 30 s")
    );

    request(&nodes[other], &format!("n{other} --cancel")).expect("a cancellation");
    request(&nodes[other], &format!("n{holder} --wait 120")).expect("a permission");
}

#[test]
fn a_permission_that_is_not_used_expires() {
    let cluster = Cluster::new(3);
    let nodes = cluster.start_all();
    request(&nodes[0], "n0 --wait 120").expect("a permission");
    request(&nodes[0], "n1").expect_err("a refusal");
    request(&nodes[1], "n1 --wait 180").expect("a permission");
}

/// Regression test: the hook of a pod with a wrong cluster secret waited for a cluster that it could not reach.
#[test]
fn a_node_that_has_not_reached_its_cluster_may_stop() {
    let cluster = Cluster::new(3);
    let alone = cluster.start(2);
    kvorum(&alone, "cluster may-stop n2").expect("a permission");
    drop(alone);

    let mut nodes = cluster.start_all();
    wait_healthy(&nodes);
    stop(nodes.remove(2));
    let mistaken = cluster
        .start_with(2, &["--peers", &cluster.list(), "--cluster-secret", "the-secret-of-another-cluster"]);
    let permission = request(&mistaken, "n2 --terminating --wait 120").expect("a permission");
    assert!(permission.contains("has not reached its cluster"), "{permission}");
}

/// Regression test: after `helm uninstall`, the pods waited for each other.
#[test]
fn terminating_nodes_stop_together_only_if_none_is_staying() {
    let cluster = Cluster::new(3);
    let mut nodes = cluster.start_all();
    wait_healthy(&nodes);
    nodes.remove(2).kill();
    until("the loss is noticed", || kvorum(&nodes[0], "cluster may-stop n0").is_err());
    request(&nodes[0], "n0 --terminating --wait 12").expect_err("a refusal");

    std::thread::scope(|scope| {
        for (number, node) in nodes.into_iter().enumerate() {
            scope.spawn(move || {
                request(&node, &format!("n{number} --terminating --wait 120")).expect("a permission");
                stop(node);
            });
        }
    });
}
