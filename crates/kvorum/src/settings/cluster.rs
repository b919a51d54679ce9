//! The settings of a node's place in its cluster.

use super::Setting;
use super::bounds::CLOCK_SKEW_MS_MAX;
use super::parse::{address, duration, node_name, optional, path, peers, show_yes_no, shown, yes_no};
use super::parse::{required, show_required};
use super::secrets::cluster_secret;

pub(super) const NAME: Setting = Setting {
    name: "name",
    value: "NAME",
    default: "",
    help: "Name of this node in its cluster. If unset, the name listed for its address in `peers`, or without `peers` the host name and peer\n\
           port. A new, empty node with the name and peer address of a lost node replaces that node if a majority of the voters runs without it,\n\
           but may need `replace` if that node had the only copy of some keys.",
    set: |settings, text| optional(text, node_name).map(|name| settings.name = name),
    get: |settings| settings.name.clone().unwrap_or_default(),
    quoted: true,
};

pub(super) const ZONE: Setting = Setting {
    name: "zone",
    value: "NAME",
    default: "",
    help: "Failure domain of this node, such as a rack or an availability zone. Replicas and voters are spread over the zones.",
    set: |settings, text| optional(text, node_name).map(|zone| settings.zone = zone),
    get: |settings| settings.zone.clone().unwrap_or_default(),
    quoted: true,
};

pub(super) const PEER: Setting = Setting {
    name: "peer",
    value: "ADDR",
    default: "",
    help: "Listen address for the other nodes of a cluster; setting it enables cluster mode. If unset, the address listed for `name` in\n\
           `peers`, or 127.0.0.1:7379 with `join`. Without `peers` or `join`, a node with data continues its cluster or founds one, and an\n\
           empty node waits for a cluster that expects it. Without all three, the node is standalone, and refuses the data directory of a cluster node.",
    set: |settings, text| optional(text, address).map(|address| settings.peer = address),
    get: |settings| settings.peer.clone().unwrap_or_default(),
    quoted: true,
};

pub(super) const PEERS: Setting = Setting {
    name: "peers",
    value: "NAME=ADDR,…",
    default: "",
    help: "All nodes of a new cluster, including this one; start each node with the same list. If it names only this node, that\n\
           founds a cluster by itself. After bootstrap the cluster tracks its own\n\
           members, and the addresses of the others only help to find them.",
    set: |settings, text| peers(text).map(|peers| settings.peers = peers),
    get: |settings| {
        let each = settings.peers.iter().map(|(name, address)| format!("{name}={address}"));
        each.collect::<Vec<_>>().join(",")
    },
    quoted: true,
};

pub(super) const JOIN: Setting = Setting {
    name: "join",
    value: "ADDR",
    default: "",
    help: "Join a running cluster through the peer address of any of its nodes. This node must be empty, unless it is already a member.",
    set: |settings, text| optional(text, address).map(|address| settings.join = address),
    get: |settings| settings.join.clone().unwrap_or_default(),
    quoted: true,
};

pub(super) const REPLACE: Setting = Setting {
    name: "replace",
    value: "yes|no",
    default: "no",
    help: "Replace a permanently lost node after it has been unreachable for a few seconds, instead of up to ten minutes. An empty node started\n\
           with `join` replaces the node of the same name at another address, if a majority of the voters runs. A node with a copied data\n\
           directory replaces the node that it was copied from, once enough other voters confirm that it is gone, or else after ten minutes.",
    set: |settings, text| yes_no(text).map(|flag| settings.replace = flag),
    get: |settings| show_yes_no(settings.replace),
    quoted: true,
};

pub(super) const SECRET_FILE: Setting = Setting {
    name: "cluster_secret_file",
    value: "FILE",
    default: "",
    help: "File with the secret shared by all nodes of the cluster, at least 16 bytes long. A node whose peer port is not on a loopback address\n\
           starts only with a secret, or with TLS that is required.",
    set: |settings, text| optional(text, path).map(|path| settings.cluster_secret_file = path),
    get: |settings| shown(settings.cluster_secret_file.as_ref()),
    quoted: true,
};

pub(super) const SECRET: Setting = Setting {
    name: "cluster_secret",
    value: "SECRET",
    default: "",
    help: "Secret of the cluster, as an alternative to `cluster_secret_file` for containers that get their settings from the environment.",
    set: |settings, text| optional(text, cluster_secret).map(|secret| settings.cluster_secret = secret),
    get: |settings| settings.cluster_secret.clone().unwrap_or_default(),
    quoted: true,
};

pub(super) const PREVIOUS_SECRET_FILE: Setting = Setting {
    name: "cluster_previous_secret_file",
    value: "FILE",
    default: "",
    help: "File with the secret that other nodes may still have while it is being changed, or `none` (in lower case) while the first secret is introduced.",
    set: |settings, text| optional(text, path).map(|path| settings.cluster_previous_secret_file = path),
    get: |settings| shown(settings.cluster_previous_secret_file.as_ref()),
    quoted: true,
};

pub(super) const TLS: Setting = Setting {
    name: "cluster_tls",
    value: "required|optional",
    default: "",
    help: "Whether other nodes must use TLS if this one has a certificate. They must unless it is `optional`, which is for turning TLS on or off.",
    set: |settings, text| optional(text, required).map(|required| settings.cluster_tls_required = required),
    get: |settings| show_required(settings.cluster_tls_required),
    quoted: true,
};

pub(super) const TLS_CERTIFICATE: Setting = Setting {
    name: "cluster_tls_certificate",
    value: "FILE",
    default: "",
    help: "Certificate of this node for mutual TLS between nodes (PEM), including any intermediate certificates. It must be valid for the\n\
           host at which other nodes reach it. Set it together with `cluster_tls_key` and `cluster_tls_authority`, or set none of them.",
    set: |settings, text| optional(text, path).map(|path| settings.cluster_tls_certificate = path),
    get: |settings| shown(settings.cluster_tls_certificate.as_ref()),
    quoted: true,
};

pub(super) const TLS_KEY: Setting = Setting {
    name: "cluster_tls_key",
    value: "FILE",
    default: "",
    help: "Private key of `cluster_tls_certificate` (PEM).",
    set: |settings, text| optional(text, path).map(|path| settings.cluster_tls_key = path),
    get: |settings| shown(settings.cluster_tls_key.as_ref()),
    quoted: true,
};

pub(super) const TLS_AUTHORITY: Setting = Setting {
    name: "cluster_tls_authority",
    value: "FILE",
    default: "",
    help: "CA certificate that signed the certificates of all nodes (PEM).",
    set: |settings, text| optional(text, path).map(|path| settings.cluster_tls_authority = path),
    get: |settings| shown(settings.cluster_tls_authority.as_ref()),
    quoted: true,
};

pub(super) const MAX_CLOCK_SKEW: Setting = Setting {
    name: "max_clock_skew",
    value: "MILLISECONDS",
    default: "500",
    help: "Maximum difference between a node's clock and the median clock of its cluster, beyond the error of measurement. If a majority\n\
           is within this limit, a node outside it transfers the leadership of the groups that another replica can lead, until its\n\
           clock is corrected. Use the same value on all nodes.",
    set: |settings, text| {
        duration(text, "ms", 10, CLOCK_SKEW_MS_MAX).map(|ms| settings.max_clock_skew_ms = ms)
    },
    get: |settings| settings.max_clock_skew_ms.to_string(),
    quoted: false,
};
