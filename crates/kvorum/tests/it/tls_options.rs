//! The options with which all subcommands verify the certificate of a node.

use crate::process::{Node, program, run};
use std::fs;

/// Regression test: only `kvorum cli` had `--sni` and `--insecure`.
#[test]
fn every_subcommand_reaches_a_node_whose_certificate_lacks_its_address() {
    let dir = tempfile::tempdir().unwrap();
    let certified = rcgen::generate_simple_self_signed(["db.example.com".to_owned()]).unwrap();
    let certificate = dir.path().join("certificate.pem");
    let key = dir.path().join("key.pem");
    fs::write(&certificate, certified.cert.pem()).unwrap();
    fs::write(&key, certified.signing_key.serialize_pem()).unwrap();

    let flags = ["--tls-certificate", certificate.to_str().unwrap(), "--tls-key", key.to_str().unwrap()];
    let node = Node::start(&dir.path().join("data"), &flags);
    let succeeds = |line: String| {
        let output = run(program().current_dir(&dir).args(line.split(' ')));
        output.status.success().then_some(()).ok_or(format!("{line}: {output:?}"))
    };

    let resp = node.resp;
    for (words, prefix, authority) in [
        (format!("namespace list --http {}", node.http), "", "tls-authority"),
        (format!("backup backup --server {resp}"), "", "tls-authority"),
        (format!("export all.jsonl --overwrite --resp {resp}"), "", "tls-authority"),
        (format!("bench --requests 10 --resp {resp}"), "", "tls-authority"),
        (format!("import rediss://{resp}/0 --scan --into 1 --insecure --resp {resp}"), "source-", "cacert"),
    ] {
        let trusting = format!("{words} --{prefix}{authority} certificate.pem");
        succeeds(format!("{words} --{prefix}insecure")).unwrap();
        succeeds(format!("{trusting} --{prefix}sni db.example.com")).unwrap();
        succeeds(format!("{trusting} --{prefix}sni other.example.com")).unwrap_err();
        succeeds(trusting).unwrap_err();
    }

    succeeds(format!("ready --server {resp} --tls-authority certificate.pem --sni db.example.com")).unwrap();

    // Regression: these flags did not imply TLS if the settings made it optional, so a password was sent in plaintext.
    let export = |flags: &str| {
        let line = format!("export all.jsonl --overwrite --resp {resp} {flags}");
        run(program().current_dir(&dir).env("KVORUM_TLS", "optional").args(line.split(' ')))
    };
    assert!(export("--insecure").status.success());

    // The certificate lacks the address, which only a handshake can find.
    let error = String::from_utf8(export("--tls-authority certificate.pem").stderr).unwrap();
    assert!(error.contains("certificate") && !error.contains("only TLS"), "{error}");

    // Regression: neither did the certificates in the settings.
    fs::write(dir.path().join("node.toml"), "tls = \"optional\"\ntls_authority = \"certificate.pem\"\n")
        .unwrap();
    for line in ["export all.jsonl --overwrite --config node.toml", "cli --config node.toml ping"] {
        let output =
            run(program().current_dir(&dir).env("KVORUM_RESP", resp.to_string()).args(line.split(' ')));
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(error.contains("certificate") && !error.contains("only TLS"), "{line}: {error}");
    }
}
