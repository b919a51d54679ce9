//! Certificates and keys as the `openssl` program creates them.

use crate::process::{Node, command, program, run};
use std::process::Command;

const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/openssl");

fn assert_advice(command: &mut Command, cause: &str) {
    let output = run(command.current_dir(FILES));
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.code() == Some(1) && error.contains(cause) && error.contains("openssl "),
        "{error}"
    );
}

/// Regression test: the errors were those of the TLS library, such as "no items found".
#[test]
fn an_unusable_file_is_refused_with_its_cause_and_a_command() {
    let folder = tempfile::tempdir().unwrap();
    for (certificate, key, cause) in [
        ("ca.pem", "encrypted.key", "passphrase"),
        ("ca.pem", "traditional.key", "passphrase"),
        ("ca.pem", "p521.key", "P-521"),
        ("ca.der", "p256.key", "binary"),
    ] {
        assert_advice(
            &mut command(folder.path(), &["--tls-certificate", certificate, "--tls-key", key]),
            cause,
        );
    }
    for (certificate, cause) in [("v1.pem", "version 1"), ("ca.pem", "CA:TRUE")] {
        let flags = ["--peer=127.0.0.1:0", "--cluster-tls-key=p256.key", "--cluster-tls-authority=ca.pem"];
        let mut node = command(&folder.path().join(certificate), &flags);
        assert_advice(node.args(["--cluster-tls-certificate", certificate]), cause);
    }
}

/// Regression test: a node did not start with a certificate of version 1, which many clients accept.
#[test]
fn a_node_presents_certificates_that_subcommands_cannot_verify() {
    for (certificate, cause) in [("v1.pem", "version 1"), ("ca.pem", "CA:TRUE")] {
        let folder = tempfile::tempdir().unwrap();
        let flags = ["--tls-certificate", certificate, "--tls-key", "p256.key"];
        let node = Node::spawn(command(folder.path(), &flags).current_dir(FILES));
        let ping = run(program().args(["cli", "--insecure", "--resp", &node.resp.to_string(), "PING"]));
        assert_eq!(ping.stdout, b"PONG\n", "{ping:?}");
        let mut status = program();
        status.args(["cluster", "status", "--tls-authority", "ca.pem", "--http", &node.http.to_string()]);
        assert_advice(&mut status, cause);
        assert_advice(status.args(flags), cause);
    }
}
