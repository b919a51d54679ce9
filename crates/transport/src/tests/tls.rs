use super::*;
use crate::certificates::FromFiles;
use crate::tls::Tls;
use kvorum_testkit::until;
use rcgen::{
    BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};
use std::path::Path;
use tempfile::TempDir;

/// Creates a CA, and a certificate for 127.0.0.1 signed by it.
fn certificates(dir: &Path) -> TlsSettings {
    certificates_until(dir, 4096)
}

/// Like `certificates`, but the certificate expires at the end of `year`.
fn certificates_until(dir: &Path, year: i32) -> TlsSettings {
    let mut authority = CertificateParams::new(Vec::new()).unwrap();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let authority_key = KeyPair::generate().unwrap();
    let root = authority.self_signed(&authority_key).unwrap();
    let mut node = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
    node.not_after = rcgen::date_time_ymd(year, 12, 31);
    node.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let key = KeyPair::generate().unwrap();
    let certificate = node.signed_by(&key, &Issuer::new(authority, authority_key)).unwrap();
    let settings = TlsSettings {
        certificate_file: dir.join("node.pem"),
        key_file: dir.join("node.key"),
        authority_file: dir.join("authority.pem"),
    };
    std::fs::write(&settings.certificate_file, certificate.pem()).unwrap();
    std::fs::write(&settings.key_file, key.serialize_pem()).unwrap();
    std::fs::write(&settings.authority_file, root.pem()).unwrap();
    settings
}

fn node(store: u64, tls: Option<&TlsSettings>) -> Node {
    Node::with(identity(store), TransportSettings { tls: tls.cloned(), ..settings() }, "127.0.0.1:0")
}

fn ask(from: &Node, to: &Node) -> Result<(Identity, Bytes), CallError> {
    run(from.transport.ask(&to.address, Channel::Control, "x".into(), HANG))
}

#[test]
fn nodes_with_certificates_from_the_same_ca_connect() {
    let dir = TempDir::new().unwrap();
    let tls = certificates(dir.path());
    let (one, two) = (node(1, Some(&tls)), node(2, Some(&tls)));
    one.knows(&[&two]);
    one.sees_up(&two);
    two.sees_up(&one);
    for lane in [Lane::Control, Lane::Data(0), Lane::Data(1)] {
        two.send(&one, lane, "over TLS").unwrap();
        one.sees(&two.message(lane, "over TLS"));
    }
    let body: Bytes = vec![5; 700_000].into();
    let call = one.transport.call(two.store, Lane::Data(0), Channel::Forward, body.clone(), HANG);
    assert_eq!(run(call), Ok(body));
    assert!(ask(&one, &two).is_ok());
}

#[test]
fn nodes_without_a_trusted_certificate_are_refused() {
    let (dir, other_dir) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let (tls, other) = (certificates(dir.path()), certificates(other_dir.path()));
    // This node trusts the cluster's CA, but presents a certificate that the cluster does not trust.
    let half = TlsSettings { authority_file: tls.authority_file.clone(), ..other.clone() };
    let (inside, plain) = (node(1, Some(&tls)), node(2, None));
    for (from, reason) in [
        (node(3, Some(&other)), "TLS failed: invalid peer certificate"),
        (node(4, Some(&half)), "TLS failed: received fatal alert"),
    ] {
        let refused = ask(&from, &inside);
        assert!(matches!(&refused, Err(CallError::NotSent(text)) if text.contains(reason)), "{refused:?}");
    }
    let refused = ask(&plain, &inside);
    assert!(
        matches!(&refused, Err(CallError::NotSent(text)) if text.contains("requires TLS")),
        "{refused:?}"
    );
    let refused = ask(&inside, &plain);
    assert!(
        matches!(&refused, Err(CallError::NotSent(text)) if text.contains("requests TLS")),
        "{refused:?}"
    );
}

/// Regression test: certificates were read only at startup, so after they expired, nodes that lost a
/// connection could never reconnect.
#[test]
fn renewed_certificates_are_used_and_broken_ones_are_not() {
    const END_OF_2500: i64 = 16_756_675_200;
    let dir = TempDir::new().unwrap();
    let tls = certificates(dir.path());
    let (one, two) = (node(1, Some(&tls)), node(2, Some(&tls)));
    one.knows(&[&two]);
    one.sees_up(&two);
    two.sees_up(&one);
    let waits = |wanted: &dyn Fn(CertificateStatus) -> bool| {
        for node in [&one, &two] {
            until("the certificates are loaded", || wanted(node.transport.certificates().unwrap()));
        }
    };
    std::fs::write(&tls.certificate_file, "nothing").unwrap();
    waits(&|status| status.refused.is_some_and(|why| why.contains("node.pem")));
    assert!(ask(&one, &two).is_ok(), "those before are in use");
    // The new files use a different CA, so a node with the old files would be refused.
    certificates_until(dir.path(), 2500);
    waits(&|status| status.refused.is_none() && status.ends_unix_seconds == END_OF_2500);
    assert!(ask(&one, &two).is_ok());
    let late = node(3, Some(&tls));
    assert!(ask(&late, &one).is_ok());
    two.send(&one, Lane::Data(0), "still the first session").unwrap();
    one.sees(&two.message(Lane::Data(0), "still the first session"));
    assert_eq!(one.transport.stats().peers[0].sessions, 1);
}

#[test]
fn errors_name_the_invalid_certificate_file() {
    let dir = TempDir::new().unwrap();
    let tls = certificates(dir.path());
    for file in [&tls.certificate_file, &tls.key_file, &tls.authority_file] {
        let whole = std::fs::read(file).unwrap();
        for content in [Some(&b"nothing"[..]), None] {
            let _ = std::fs::remove_file(file);
            content.iter().for_each(|content| std::fs::write(file, content).unwrap());
            let reason = <Tls as FromFiles>::load(&tls).err().expect("it can't be used");
            assert!(reason.contains(&file.display().to_string()), "{reason}");
        }
        std::fs::write(file, whole).unwrap();
    }
    assert!(<Tls as FromFiles>::load(&tls).is_ok());
}

#[test]
fn a_node_that_accepts_previous_credentials_reaches_nodes_with_either() {
    let dir = TempDir::new().unwrap();
    let (tls, secret) = (Some(certificates(dir.path())), Secret::of(b"new"));
    let start = |store, settings| Node::with(identity(store), settings, "127.0.0.1:0");
    let new = TransportSettings { tls, secret, ..settings() };
    for previous in [Secret::of(b"old"), None] {
        let old = start(1, TransportSettings { secret: previous.clone(), ..settings() });
        let both = start(
            2,
            TransportSettings { previous_secret: Some(previous), is_tls_optional: true, ..new.clone() },
        );
        let foreign = start(3, TransportSettings { secret: Secret::of(b"other"), ..new.clone() });
        let new = start(4, new.clone());
        for (one, other, connects) in
            [(&old, &both, true), (&both, &new, true), (&old, &new, false), (&both, &foreign, false)]
        {
            assert_eq!([ask(one, other).is_ok(), ask(other, one).is_ok()], [connects; 2]);
        }
    }
}
