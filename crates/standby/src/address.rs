//! The text that names another namespace: `rediss://host:port,host:port/name`, or within the cluster only the name.
//! A URL without a name stands for a whole cluster.

use kvorum_catalog::namespace::database_number;
use kvorum_catalog::settings::check_name;
use kvorum_model::ErrorReply;

const TEXT_BYTES_MAX: usize = 1024;
const PORT_DEFAULT: u16 = 6379;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Address {
    /// The hosts and ports of some nodes. There are none for a namespace of this cluster.
    pub(crate) nodes: Vec<(String, u16)>,
    pub(crate) uses_tls: bool,
    /// `None` for a whole cluster.
    pub(crate) namespace: Option<String>,
}

/// Returns whether a valid address names a namespace of another cluster.
pub fn is_remote(address: &str) -> bool {
    address.contains("://")
}

/// Parses `host`, `host:port` or `[IPv6]:port`. A missing port is `PORT_DEFAULT`. Returns `None` if the text is
/// malformed.
fn parse_node(text: &str) -> Option<(String, u16)> {
    let (host, port) = match text.strip_prefix('[') {
        Some(rest) => rest.split_once(']')?,
        None => text.split_at(text.find(':').unwrap_or(text.len())),
    };
    let port = if port.is_empty() { PORT_DEFAULT } else { port.strip_prefix(':')?.parse().ok()? };
    let is_host =
        !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_:".contains(&byte));
    is_host.then(|| (host.to_owned(), port))
}

impl Address {
    pub(crate) fn parse(text: &str) -> Result<Address, ErrorReply> {
        // The text is not quoted, because it may contain a password.
        Address::read(text).ok_or_else(|| {
            ErrorReply::new(
                "ERR expected the name of a namespace, or a URL such as rediss://host1:6379,host2:6379 for a cluster or \
                 rediss://host1:6379,host2:6379/shop for one of its namespaces. The login belongs in the settings standby_user and standby_password_file",
            )
        })
    }

    /// Parses a namespace name, or a `redis://` or `rediss://` URL with comma-separated nodes and an optional namespace.
    /// Returns `None` if the text is neither.
    fn read(text: &str) -> Option<Address> {
        let address = match text.split_once("://") {
            None => Address { namespace: Some(text.to_owned()), ..Address::default() },
            Some((scheme @ ("redis" | "rediss"), rest)) if text.len() <= TEXT_BYTES_MAX => {
                let (nodes, name) = rest.split_once('/').unwrap_or((rest, ""));
                let nodes = nodes.split(',').map(parse_node).collect::<Option<_>>()?;
                let namespace = (!name.is_empty()).then(|| name.to_owned());
                Address { nodes, uses_tls: scheme == "rediss", namespace }
            }
            Some(_) => return None,
        };

        let is_name = |name: &str| database_number(name).is_some() || check_name(name).is_ok();
        address.namespace.as_deref().is_none_or(is_name).then_some(address)
    }

    /// Returns the first node as `host:port`.
    pub(crate) fn first_node(&self) -> Option<String> {
        let (host, port) = self.nodes.first()?;
        Some(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
    }
}

/// Returns whether a text has the form `host:port`.
pub(crate) fn is_node_address(text: &str) -> bool {
    text.len() <= TEXT_BYTES_MAX && parse_node(text).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_several_nodes_and_no_login() {
        let nodes = vec![("a".to_owned(), 6379), ("::1".to_owned(), 7), ("b.example".to_owned(), 8)];
        let expected = Address { nodes, uses_tls: true, namespace: Some("0".to_owned()) };
        assert_eq!(Address::read("rediss://a,[::1]:7,b.example:8/0"), Some(expected));
        assert_eq!(Address::read("shop").unwrap().nodes, []);
        assert_eq!(Address::read("redis://a,b:7").unwrap().namespace, None);
        for wrong in [
            "",
            "a:1",
            "http://a/0",
            "redis://",
            "redis:///0",
            "redis://a:70000/0",
            "redis://u:secret@a/0",
            "redis://a/x\n",
        ] {
            assert!(!Address::parse(wrong).unwrap_err().text().contains("secret"), "{wrong}");
        }
    }
}
