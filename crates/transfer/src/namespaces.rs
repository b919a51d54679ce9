//! Inspects and creates the namespace that a copy is written to.

use crate::error::Result;
use crate::remote::client::Client;
use crate::remote::connection::{Connection, Endpoint, REPLY_TIMEOUT, refusable};
use crate::reply::Reply;
use std::time::Duration;

/// The timeout for the login before a single command. The command itself may take minutes, but a node that is paused or
/// hung should be reported soon.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The state of a namespace on a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NamespaceState {
    /// The namespace does not exist.
    Missing,
    /// The namespace exists and has no keys.
    Empty,
    /// The namespace has at least one key.
    HasKeys,
}

/// Returns the state of a namespace.
///
/// # Errors
/// Fails if the server is unavailable or refuses the requests.
pub fn namespace_state(server: &Endpoint, name: &str) -> Result<NamespaceState> {
    let mut client = Client::connect(server)?;
    let listed = client.ask(&[b"NAMESPACE", b"LIST"])?;
    if !listed.items().iter().any(|row| row.field("name").bytes() == name.as_bytes()) {
        return Ok(NamespaceState::Missing);
    }
    Ok(if client.has_data(name)? { NamespaceState::HasKeys } else { NamespaceState::Empty })
}

/// Returns the names of the available namespaces, or none if the user may not list the namespaces.
pub(crate) fn available_namespaces(server: &Endpoint) -> Result<Vec<String>> {
    let Ok(listed) = refusable(Client::connect(server)?.ask(&[b"NAMESPACE", b"LIST"]))? else {
        return Ok(Vec::new());
    };

    let available = listed.items().iter().filter(|row| row.field("mode").bytes() == b"available");
    Ok(available.map(|row| String::from_utf8_lossy(row.field("name").bytes()).into_owned()).collect())
}

/// Creates a namespace with the given settings.
///
/// # Errors
/// Fails if the server is unavailable, or refuses the name or the settings.
pub fn create_namespace(server: &Endpoint, name: &str, settings: &[(&str, String)]) -> Result<()> {
    let settings = settings.iter().flat_map(|(setting, value)| [*setting, value.as_str()]);
    let words: Vec<_> =
        ["NAMESPACE", "CREATE", name].into_iter().chain(settings).map(str::as_bytes).collect();
    Client::connect(server)?.ask(&words).map(drop)
}

/// Returns whether a node serves reads and writes. No credentials are sent.
pub fn is_ready(server: &Endpoint, timeout: Duration) -> Result<bool> {
    let reply = Connection::without_login(server, timeout)?.call(&[b"READY"])?;
    Ok(matches!(reply, Reply::Integer(1)))
}

/// Returns the section `server` of `INFO`. `timeout` applies to each reply.
pub fn server_info(server: &Endpoint, timeout: Duration) -> Result<String> {
    let reply = Connection::with_timeout(server, timeout)?.call(&[b"INFO", b"server"])?;
    Ok(reply.text())
}

/// Sends one command to a namespace, and never repeats it.
pub fn call_once(server: &Endpoint, namespace: &str, words: &[&str]) -> Result<Reply> {
    let mut connection = Connection::with_timeout(server, LOGIN_TIMEOUT)?;
    connection.socket.set_read_timeout(Some(REPLY_TIMEOUT))?;

    connection.select(namespace)?;
    connection.call(&words.iter().map(|word| word.as_bytes()).collect::<Vec<_>>())
}
