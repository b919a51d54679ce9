//! The settings with which subcommands verify the certificate of a node.

use super::Setting;
use super::parse::{optional, show_yes_no, yes_no};
use tokio_rustls::rustls::pki_types::ServerName;

/// The settings by which subcommands log in to a node and secure their connection.
pub(crate) const CONNECTION_SETTINGS: [&str; 8] = [
    "user",
    "requirepass",
    "requirepass_file",
    "tls_authority",
    "tls_certificate",
    "tls_key",
    "tls_server_name",
    "tls_skip_verify",
];

/// The deviations from the usual verification of a certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Verification {
    pub(crate) server_name: Option<String>,
    pub(crate) is_skipped: bool,
}

/// Parses the name in a certificate. The error describes the expected form.
pub(crate) fn server_name(text: &str) -> Result<String, String> {
    match ServerName::try_from(text) {
        Ok(_) => Ok(text.to_owned()),
        Err(_) => Err("a host name or an IP address, without a port".to_owned()),
    }
}

pub(super) const SERVER_NAME: Setting = Setting {
    name: "tls_server_name",
    value: "HOST",
    default: "",
    help: "Name that subcommands request and verify in the certificate of a node, in place of the host in its address. The flag is also called --sni.",
    set: |settings, text| {
        optional(text, server_name).map(|name| settings.tls_verification.server_name = name)
    },
    get: |settings| settings.tls_verification.server_name.clone().unwrap_or_default(),
    quoted: true,
};

pub(super) const SKIP_VERIFY: Setting = Setting {
    name: "tls_skip_verify",
    value: "yes|no",
    default: "no",
    help: "Subcommands accept any certificate from a node, so anyone who can intercept the connection gets the password. The flag is also called\n\
           --insecure.",
    set: |settings, text| yes_no(text).map(|skips| settings.tls_verification.is_skipped = skips),
    get: |settings| show_yes_no(settings.tls_verification.is_skipped),
    quoted: true,
};
