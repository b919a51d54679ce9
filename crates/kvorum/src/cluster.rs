//! Converts the cluster settings into a node's configuration, with all names and addresses resolved.

use crate::allocator;
use crate::settings::{Settings, secrets};
use kvorum_node::{Bootstrap, ClusterSettings, PeerListener, PeerTls};
use kvorum_server::Bound;
use std::net::SocketAddr;

/// The default peer address of a joining node.
const PEER_ADDRESS: &str = "127.0.0.1:7379";

/// Binds the peer port and returns the node's cluster settings; `None` for a standalone node. `bound` holds
/// the client listeners.
pub(crate) fn cluster(settings: &Settings, bound: &Bound) -> Result<Option<ClusterSettings>, String> {
    if !settings.is_clustered() {
        return Ok(None);
    }
    if !settings.peers.is_empty() && settings.join.is_some() {
        return Err("--peers creates a cluster and --join joins one: pass only one of them".to_owned());
    }

    let listed_entry = own_entry(settings)?;
    let address = match (&settings.peer, listed_entry) {
        (Some(address), _) => address,
        (None, Some((_, address))) => address,
        (None, None) => PEER_ADDRESS,
    };
    let address = crate::serve::resolve(address)?;
    require_credentials(settings, address)?;
    let listener = PeerListener::bind(address).map_err(|error| explain(address, &error))?;
    let peer = listener.address();

    let name = settings.name.clone().or_else(|| listed_entry.map(|(name, _)| name.clone()));
    let mut cluster = ClusterSettings::new(name.unwrap_or_else(|| machine_name(peer)), listener);
    // The network threads call this regularly, to release the memory that the allocator caches for them.
    cluster.tidy = Some(allocator::collect);
    cluster.threads = bound.threads();

    let host = settings
        .advertise
        .as_deref()
        .or_else(|| listed_entry.and_then(|(_, address)| address.rsplit_once(':').map(|(host, _)| host)));
    cluster.advertise = Some(match listed_entry {
        Some((_, address)) => address.clone(),
        None => advertised_address(settings, host, peer, "--peer")?,
    });
    cluster.resp = advertised_address(settings, host, bound.resp_address(), "--resp")?;

    let optional = |listener: Option<SocketAddr>, flag: &str| {
        listener
            .map_or_else(|| Ok(String::new()), |listener| advertised_address(settings, host, listener, flag))
    };
    cluster.http = optional(bound.http_address(), "--http")?;
    cluster.resp_cluster = optional(bound.resp_cluster_address(), "--resp-cluster")?;
    cluster.resp_replica = optional(bound.resp_replica_address(), "--resp-replica")?;
    cluster.sentinel = optional(bound.sentinel_address(), "--sentinel")?;

    cluster.bootstrap = match &settings.join {
        Some(address) => Bootstrap::Join(address.clone()),
        None if settings.peers.is_empty() => Bootstrap::FromStore,
        // A node that `peers` does not list is a later addition, and joins through the first listed node.
        None if listed_entry.is_none() => {
            let (_, address) = &settings.peers[0];
            Bootstrap::Join(address.clone())
        }
        None if settings.peers.len() == 1 => Bootstrap::Alone,
        None => Bootstrap::Peers(settings.peers.clone()),
    };
    cluster.zone = settings.zone.clone().unwrap_or_default();
    cluster.replaces = settings.replace;
    cluster.tls = tls(settings)?;

    cluster.secret = match &settings.cluster_secret_file {
        Some(file) => Some(secrets::read_cluster_secret(file)?),
        None => settings.cluster_secret.clone().map(String::into_bytes),
    };
    cluster.is_tls_optional = settings.cluster_tls_required == Some(false);
    if settings.cluster_tls_required.is_some() && cluster.tls.is_none() {
        return Err("--cluster-tls needs --cluster-tls-certificate".to_owned());
    }
    cluster.previous_secret = match &settings.cluster_previous_secret_file {
        // An empty previous secret stands for other nodes that have no secret yet.
        Some(file) if file.as_os_str() == "none" => Some(Vec::new()),
        file => file.as_deref().map(secrets::read_cluster_secret).transpose()?,
    };
    Ok(Some(cluster))
}

/// Fails if other machines could reach the peer port at `address` without credentials. A node that is accepted there can
/// read and change all data and all users, whatever the passwords of clients are.
fn require_credentials(settings: &Settings, address: SocketAddr) -> Result<(), String> {
    let has_secret = settings.cluster_secret.is_some() || settings.cluster_secret_file.is_some();
    let requires_tls =
        settings.cluster_tls_certificate.is_some() && settings.cluster_tls_required != Some(false);
    if has_secret || requires_tls || address.ip().to_canonical().is_loopback() {
        return Ok(());
    }

    Err(format!(
        "the peer port {address} needs a cluster secret, or anyone who reaches it could read and change all data. \
         Create one with `openssl rand -hex 32 > FILE`, and start every node with --cluster-secret-file FILE. \
         While other nodes still run without it, also pass --cluster-previous-secret-file none"
    ))
}

/// Finds this node's entry in `peers`, by its name or by its address. A node that advertises a host which is not
/// listed, and has its own `peer` address, is a later addition and has none. Any other node that is not listed is an error.
fn own_entry(settings: &Settings) -> Result<Option<&(String, String)>, String> {
    let peers = &settings.peers;
    if peers.is_empty() {
        return Ok(None);
    }

    let found = match (&settings.name, &settings.peer) {
        (Some(name), _) => peers.iter().find(|(known, _)| known == name),
        (None, Some(address)) => peers.iter().find(|(_, known)| known == address),
        (None, None) => None,
    };

    let is_listed = |host: &str| {
        peers
            .iter()
            .filter_map(|(_, address)| address.rsplit_once(':'))
            .any(|(listed, _)| listed.trim_matches(['[', ']']) == host)
    };
    let advertises_unlisted_host = || settings.advertise.as_ref().is_some_and(|host| !is_listed(host));

    match found {
        Some(entry) => Ok(Some(entry)),
        None if advertises_unlisted_host() && settings.peer.is_some() => Ok(None),
        None => Err("cannot find this node in --peers: pass --name with one of the listed names".to_owned()),
    }
}

/// Returns the `host:port` at which others reach a listener, with its port mapped by `advertise_ports`. `host` replaces
/// the bound address if that is a wildcard or `advertise` is set. A wildcard without a host is an error, which names
/// `flag`.
fn advertised_address(
    settings: &Settings,
    host: Option<&str>,
    mut bound: SocketAddr,
    flag: &str,
) -> Result<String, String> {
    let port = settings.advertise_ports.get(&bound.port()).copied().unwrap_or(bound.port());
    bound.set_port(port);

    let is_wildcard = bound.ip().is_unspecified();
    match host {
        Some(host) if is_wildcard || settings.advertise.is_some() => {
            let host = if host.contains(':') && !host.starts_with('[') {
                format!("[{host}]")
            } else {
                host.to_owned()
            };
            Ok(format!("{host}:{}", bound.port()))
        }
        None if is_wildcard => Err(format!(
            "{flag} listens on all addresses: pass --advertise HOST with the address at which others reach it"
        )),
        _ => Ok(bound.to_string()),
    }
}

/// Returns the default name of a node: the host name of the machine, and the peer port.
fn machine_name(peer: SocketAddr) -> String {
    let host = kvorum_server::host_name().unwrap_or_default();
    let is_allowed = |letter: &char| letter.is_ascii_alphanumeric() || matches!(letter, '.' | '-' | '_');
    let host: String = host.chars().filter(is_allowed).take(48).collect();
    format!("{}:{}", if host.is_empty() { "node" } else { &host }, peer.port())
}

fn tls(settings: &Settings) -> Result<Option<PeerTls>, String> {
    let files =
        (&settings.cluster_tls_certificate, &settings.cluster_tls_key, &settings.cluster_tls_authority);
    match files {
        (None, None, None) => Ok(None),
        (Some(certificate), Some(key), Some(authority)) => Ok(Some(PeerTls {
            certificate_file: certificate.clone(),
            key_file: key.clone(),
            authority_file: authority.clone(),
        })),
        _ => Err("TLS between nodes needs --cluster-tls-certificate, --cluster-tls-key and --cluster-tls-authority".to_owned()),
    }
}

fn explain(address: SocketAddr, error: &std::io::Error) -> String {
    if error.kind() != std::io::ErrorKind::AddrInUse {
        return format!("cannot listen on {address} for other nodes: {error}");
    }
    let free = crate::probe::next_free_address(address);
    format!("cannot listen on {address} for other nodes: in use. Start with: kvorum --peer {free}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_port_outside_loopback_needs_a_secret_or_required_tls() {
        let accepts = |address: &str, change: fn(&mut Settings)| {
            let mut settings = Settings::defaults();
            change(&mut settings);
            require_credentials(&settings, address.parse().unwrap()).is_ok()
        };

        for address in ["127.0.0.2:7379", "[::1]:7379", "[::ffff:127.0.0.1]:7379"] {
            assert!(accepts(address, |_| {}), "{address}");
        }
        for address in ["0.0.0.0:7379", "[::]:7379", "10.0.0.1:7379"] {
            assert!(!accepts(address, |_| {}), "{address}");
            assert!(accepts(address, |settings| settings.cluster_secret_file = Some("secret".into())));
            assert!(accepts(address, |settings| settings.cluster_secret = Some("secret".into())));
            assert!(accepts(address, |settings| settings.cluster_tls_certificate = Some("node.pem".into())));
            assert!(!accepts(address, |settings| {
                settings.cluster_tls_certificate = Some("node.pem".into());
                settings.cluster_tls_required = Some(false);
            }));
        }
    }
}
