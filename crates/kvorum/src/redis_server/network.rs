//! Translates the directives for addresses and TLS.

use super::syntax::Configuration;
use kvorum_server::Bound;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs as _};

/// An address from `bind`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Listener {
    pub(super) address: SocketAddr,
    /// Whether the address is left out on a machine that does not have it.
    is_optional: bool,
}

impl Listener {
    /// Parses and resolves an argument of `bind`. A leading `-` marks the address as optional.
    fn parse(word: &str, port: u16) -> Option<Listener> {
        let host = match word.trim_start_matches('-') {
            "*" => "0.0.0.0",
            "::*" => "::",
            host => host,
        };
        // An IPv4 address is preferred, because Redis resolves a host name to one.
        let address = (host, port).to_socket_addrs().ok()?.min_by_key(SocketAddr::is_ipv6)?;
        Some(Listener { address, is_optional: word.starts_with('-') })
    }

    /// Listens at this address. Returns `false` if the machine lacks its protocol, or lacks an address that is optional.
    pub(super) fn bind(self, bound: &mut Bound) -> Result<bool, String> {
        let Err(error) = bound.listen_for_resp(self.address) else { return Ok(true) };
        let lacks_protocol = error.raw_os_error() == Some(libc::EAFNOSUPPORT);
        if lacks_protocol || self.is_optional && error.kind() == ErrorKind::AddrNotAvailable {
            return Ok(false);
        }
        Err(format!("cannot listen on {}: {error}", self.address))
    }
}

/// Returns the TCP addresses of the Redis protocol. There are none with `port 0`.
pub(super) fn listeners(configuration: &Configuration) -> Result<Vec<Listener>, String> {
    let port = match (configuration.number("port", 6379)?, configuration.number("tls-port", 0)?) {
        (0, 0) => return Ok(Vec::new()),
        (port, 0) | (0, port) => port,
        _ => {
            return Err(
                "tls-port needs `port 0`, because all ports of a node have the same rule for TLS".to_owned()
            );
        }
    };

    let hosts = configuration.last("bind").map_or_else(|| vec!["*", "-::*"], |bind| bind.list());
    let parse = |host| Listener::parse(host, port).ok_or_else(|| format!("bind: cannot resolve {host:?}"));
    hosts.into_iter().map(parse).collect()
}

/// Returns the settings for the reported address and for TLS.
pub(super) fn settings(
    configuration: &Configuration,
    listeners: &[Listener],
) -> Result<Vec<(&'static str, String)>, String> {
    let address = listeners.first().map_or((Ipv4Addr::LOCALHOST, 0).into(), |first| first.address);
    let mut settings = vec![("resp", address.to_string())];

    // Redis treats a mode of zero, in any spelling, as the default.
    if let Some(mode) = configuration.value("unixsocketperm")?.filter(|mode| mode.parse() != Ok(0_u32)) {
        settings.push(("unix_socket_permissions", mode.to_owned()));
    }
    if configuration.number("tls-port", 0)? == 0 {
        return Ok(settings);
    }

    let file =
        |name| configuration.value(name)?.map(str::to_owned).ok_or_else(|| format!("tls-port needs {name}"));
    settings.push(("tls", "required".to_owned()));
    settings.push(("tls_certificate", file("tls-cert-file")?));
    settings.push(("tls_key", file("tls-key-file")?));

    let clients = configuration.keyword("tls-auth-clients", &["yes", "no", "optional"])?;
    if clients != "no" {
        let user = configuration.keyword("tls-auth-clients-user", &["off", "cn", "uri"])?;
        settings.push(("tls_authority", file("tls-ca-cert-file")?));
        settings.push(("tls_clients", if clients == "yes" { "required" } else { "optional" }.to_owned()));
        settings.push(("tls_user", user.to_owned()));
    }
    Ok(settings)
}
