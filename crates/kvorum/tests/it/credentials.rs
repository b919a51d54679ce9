//! Credentials that change or expire while a cluster runs.

use crate::administration::{kvorum, problem, stop};
use crate::cluster::{Cluster, call_with_retry, wait_formed};
use crate::process::Reply;
use kvorum_testkit::until;
use rcgen::{CertificateParams, KeyPair, date_time_ymd};

fn write_file(cluster: &Cluster, name: &str, text: &str) -> String {
    let path = cluster.data(0).with_file_name(name);
    std::fs::write(&path, text).expect("a writable directory");
    path.display().to_string()
}

/// Writes a self-signed certificate and its key, and returns their paths.
fn write_certificate(cluster: &Cluster, last_year: i32) -> [String; 2] {
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).expect("a name");
    params.not_after = date_time_ymd(last_year, 1, 1);
    let key = KeyPair::generate().expect("a key");
    let certificate = params.self_signed(&key).expect("a certificate");
    [write_file(cluster, "certificate", &certificate.pem()), write_file(cluster, "key", &key.serialize_pem())]
}

#[test]
fn the_secret_is_changed_and_tls_is_turned_on_one_node_at_a_time() {
    let mut cluster = Cluster::new(3);
    let [old, new] = ["old", "new"].map(|name| write_file(&cluster, name, &name.repeat(8)));
    let [certificate, key] = write_certificate(&cluster, 2999);
    cluster.flags = vec![format!("--cluster-secret-file={old}")];
    let mut nodes = cluster.start_all();
    let lasting = [
        format!("--cluster-secret-file={new}"),
        format!("--cluster-tls-certificate={certificate}"),
        format!("--cluster-tls-authority={certificate}"),
        format!("--cluster-tls-key={key}"),
    ];
    let transitional = [format!("--cluster-previous-secret-file={old}"), "--cluster-tls=optional".to_owned()];
    for extra in [&transitional[..], &[]] {
        cluster.flags = [&lasting[..], extra].concat();
        for number in 0..3 {
            stop(nodes.remove(number));
            nodes.insert(number, cluster.start(number));
            wait_formed(&nodes);
            assert_eq!(call_with_retry(&mut nodes[number].connect(), &["SET", "a", "1"]), Reply::ok());
        }
        until("the warning is right", || {
            problem(&nodes[0], "old_credentials_accepted").is_none() == extra.is_empty()
        });
    }
}

#[test]
fn an_expired_certificate_for_clients_is_listed_and_an_unusable_one_forbids_a_stop() {
    let mut cluster = Cluster::new(3);
    let [certificate, key] = write_certificate(&cluster, 2001);
    cluster.flags = vec![
        format!("--tls-certificate={certificate}"),
        format!("--tls-key={key}"),
        "--tls=optional".to_owned(),
    ];
    let nodes = cluster.start_all();
    until("the expiry is listed", || problem(&nodes[0], "client_certificate_expires").is_some());
    kvorum(&nodes[0], "cluster may-stop n1 --wait 120").unwrap();
    write_file(&cluster, "key", "damaged");
    until("the stop is refused", || {
        kvorum(&nodes[0], "cluster may-stop n1").is_err_and(|text| text.contains("could not come back"))
    });
}
