//! The HTTP client with which subcommands talk to a running node.

use crate::address::split;
use crate::reach::{ClientCertificates, authorization, is_secured};
use crate::settings::Settings;
use kvorum_node::certificates::crypto_provider;
use kvorum_node::certificates::with_advice;
use serde_json::Value;
use std::sync::Arc;
use std::time::{Duration, Instant};
use ureq::config::Config;
use ureq::http::{Response, Uri};
use ureq::tls::TlsConfig;
use ureq::unversioned::resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{DefaultConnector, NextTimeout};
use ureq::{Agent, Body, RequestBuilder};

/// The connect timeout.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);

/// The response timeout. A node flushes before it sends a backup, so the first byte may take a while.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(300);

/// The response timeout for requests that a node serves immediately or after an election.
pub(crate) const SHORT_RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The interval between the attempts of [`retry_for`].
const RETRY_EVERY: Duration = Duration::from_millis(500);

/// The maximum number of bytes shown of an error response.
const REFUSAL_BYTES_MAX: u64 = 4 << 10;

/// The maximum size of a JSON response.
const JSON_BYTES_MAX: u64 = 64 << 20;

/// A client for the node at an HTTP address.
#[derive(Clone)]
pub(crate) struct NodeClient<'s> {
    pub(crate) address: &'s str,
    authorization: Option<String>,
    /// The TLS configuration; `None` for plain HTTP.
    tls: Option<TlsConfig>,
    /// The name in the node's certificate, if it is not the host of its address.
    server_name: Option<String>,
    response_timeout: Duration,
}

/// Connects to one address, whatever the host of a URL. The HTTP client verifies that host in the certificate.
#[derive(Debug)]
struct FixedAddress(String);

impl Resolver for FixedAddress {
    fn resolve(
        &self,
        _: &Uri,
        config: &Config,
        timeout: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, ureq::Error> {
        let uri = self.0.parse().map_err(|_| ureq::Error::BadUri(self.0.clone()))?;
        DefaultResolver::default().resolve(&uri, config, timeout)
    }
}

/// The method and body of a request.
pub(crate) enum HttpRequest<'v> {
    Get,
    Post,
    /// A `POST` with a text body.
    PostText(String),
    /// A `PUT` with a JSON body and the name of a precondition header, `If-Match` or `If-None-Match`, which
    /// is set to `*`.
    Put(&'v Value, &'static str),
    Delete,
}

fn http_address<'s>(settings: &'s Settings, what: &str) -> Result<&'s str, String> {
    settings.http.as_deref().ok_or_else(|| format!("{what} needs HTTP, which is off: pass --http ADDR"))
}

/// Returns the name to expect in the node's certificate, if the settings give one and TLS is used.
fn tls_server_name(settings: &Settings, uses_tls: bool) -> Option<String> {
    if uses_tls { settings.tls_verification.server_name.clone() } else { None }
}

/// Repeats a request until it succeeds. Returns its last error after `wait`.
#[expect(clippy::disallowed_methods, reason = "a subcommand can only poll another process")]
pub(crate) fn retry_for<T>(wait: Duration, request: impl Fn() -> Result<T, String>) -> Result<T, String> {
    let deadline = Instant::now() + wait;
    loop {
        match request() {
            Err(_) if Instant::now() < deadline => std::thread::sleep(RETRY_EVERY),
            outcome => return outcome,
        }
    }
}

impl NodeClient<'_> {
    /// Creates a client for the node in the settings. `what` names the operation in the error if HTTP is off.
    pub(crate) fn of<'s>(settings: &'s Settings, what: &str) -> Result<NodeClient<'s>, String> {
        let address = http_address(settings, what)?;
        let (_, without_scheme) = split(address);
        let tls = if is_secured(address, settings) {
            Some(ClientCertificates::of(settings)?.for_http()?)
        } else {
            None
        };

        Ok(NodeClient {
            address: without_scheme,
            authorization: authorization(settings),
            server_name: tls_server_name(settings, tls.is_some()),
            tls,
            response_timeout: RESPONSE_TIMEOUT,
        })
    }

    /// Creates a client for health probes. It sends no credentials, so it can accept any certificate: that of
    /// a node is rarely valid for its listen address.
    pub(crate) fn for_probes(settings: &Settings) -> Result<NodeClient<'_>, String> {
        let address = http_address(settings, "this command")?;
        let (_, without_scheme) = split(address);
        let tls = is_secured(address, settings).then(|| {
            let provider = Arc::new(crypto_provider());
            TlsConfig::builder()
                .disable_verification(true)
                .unversioned_rustls_crypto_provider(provider)
                .build()
        });

        Ok(NodeClient {
            address: without_scheme,
            authorization: None,
            server_name: tls_server_name(settings, tls.is_some()),
            tls,
            response_timeout: SHORT_RESPONSE_TIMEOUT,
        })
    }

    /// Returns a client for another node of the same cluster.
    pub(crate) fn other<'s>(&self, address: &'s str) -> NodeClient<'s> {
        let NodeClient { authorization, tls, server_name, response_timeout, .. } = self.clone();
        NodeClient { address, authorization, tls, server_name, response_timeout }
    }

    /// Lengthens the response timeout, for a request that reads all data.
    pub(crate) fn with_long_timeout(self) -> Self {
        NodeClient { response_timeout: Duration::from_secs(7 * 24 * 3600), ..self }
    }

    /// Shortens the response timeout, for quick requests that a user is waiting for.
    pub(crate) fn with_short_timeout(self) -> Self {
        NodeClient { response_timeout: SHORT_RESPONSE_TIMEOUT, ..self }
    }

    /// Sends a request and returns the body of a 200, 201 or 202 response. Any other status becomes a
    /// one-line error.
    pub(crate) fn ask(&self, path: &str, request: &HttpRequest<'_>) -> Result<Body, String> {
        let response = self
            .send(path, request)
            .map_err(|error| format!("request to {} failed: {}", self.address, with_advice(&error)))?;
        let status = response.status();
        let mut body = response.into_body();
        if matches!(status.as_u16(), 200..=202) {
            return Ok(body);
        }

        let text = body.with_config().limit(REFUSAL_BYTES_MAX).read_to_string().unwrap_or_default();
        let error = serde_json::from_str::<Value>(&text).ok();
        let error = error.as_ref().and_then(|body| body["error"].as_str()).unwrap_or(text.trim());
        let remedy = match status.as_u16() {
            401 => " (--requirepass SECRET, or KVORUM_REQUIREPASS)",
            400 | 404 if error.starts_with("there is no such path") => " (a Kvorum of another version?)",
            _ => "",
        };
        Err(format!("{} refused: {status}: {error}{remedy}", self.address))
    }

    /// Returns whether a health probe is refused or times out. Other errors, such as those of TLS, come from a running node.
    pub(crate) fn is_unresponsive(&self) -> bool {
        match self.send("/healthz", &HttpRequest::Get) {
            Err(ureq::Error::Io(error)) => error.kind() == std::io::ErrorKind::ConnectionRefused,
            Err(error) => matches!(error, ureq::Error::Timeout(_) | ureq::Error::ConnectionFailed),
            Ok(_) => false,
        }
    }

    /// Like [`ask`](NodeClient::ask), but parses the response as JSON.
    pub(crate) fn json(&self, path: &str, request: &HttpRequest<'_>) -> Result<Value, String> {
        let text = self.ask(path, request)?.with_config().limit(JSON_BYTES_MAX).read_to_vec();
        let text =
            text.map_err(|error| format!("cannot read the response from {}: {error}", self.address))?;
        serde_json::from_slice(&text)
            .map_err(|error| format!("the response from {} is not JSON: {error}", self.address))
    }

    /// Sends a request and returns the response, whatever its status. It always connects to the node's address; a
    /// configured server name is only the host of the URL, so that TLS verifies that name.
    fn send(&self, path: &str, ask: &HttpRequest<'_>) -> Result<Response<Body>, ureq::Error> {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let agent = self.agent(FixedAddress(format!("{scheme}://{}", self.address)));
        let url = match &self.server_name {
            Some(ipv6) if ipv6.contains(':') => format!("{scheme}://[{ipv6}]{path}"),
            Some(name) => format!("{scheme}://{name}{path}"),
            None => format!("{scheme}://{}{path}", self.address),
        };

        match ask {
            HttpRequest::Get => self.authorized(agent.get(url)).call(),
            HttpRequest::Delete => self.authorized(agent.delete(url)).call(),
            HttpRequest::Post => self.authorized(agent.post(url)).send_empty(),
            HttpRequest::PostText(text) => self.authorized(agent.post(url)).send(text),
            HttpRequest::Put(body, condition) => {
                let request = self.authorized(agent.put(url)).header(*condition, "*");
                request.header("Content-Type", "application/json").send(body.to_string())
            }
        }
    }

    /// Builds an HTTP client that connects only to `address`, without proxies or redirects. It returns a response with an
    /// error status like any other, so that its body can be shown.
    fn agent(&self, address: FixedAddress) -> Agent {
        let configuration = Agent::config_builder()
            .tls_config(self.tls.clone().unwrap_or_default())
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .timeout_recv_response(Some(self.response_timeout))
            .http_status_as_error(false)
            .max_redirects(0)
            .proxy(None)
            .build();
        Agent::with_parts(configuration, DefaultConnector::default(), address)
    }

    fn authorized<B>(&self, request: RequestBuilder<B>) -> RequestBuilder<B> {
        // A node may accept only the hosts that it knows.
        let request = request.header("Host", self.address);
        match &self.authorization {
            Some(authorization) => request.header("Authorization", authorization),
            None => request,
        }
    }
}

/// Percent-encodes a path segment.
pub(crate) fn part(text: &str) -> String {
    let is_unreserved = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~');
    let encode =
        |byte| if is_unreserved(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") };
    text.bytes().map(encode).collect()
}

/// Formats rows as a table whose columns are as wide as their contents.
pub(crate) fn table(heads: &[&str], rows: &[Vec<String>]) -> String {
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count());
        cells.chain(heads.get(column).map(|head| head.len())).max().unwrap_or(0)
    };
    let line = |cells: &mut dyn Iterator<Item = &str>| {
        let padded: Vec<_> =
            cells.enumerate().map(|(column, cell)| format!("{cell:<0$}", width(column))).collect();
        padded.join("  ").trim_end().to_owned() + "\n"
    };

    let mut text = line(&mut heads.iter().copied());
    for row in rows {
        text.push_str(&line(&mut row.iter().map(String::as_str)));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_are_aligned() {
        let rows = [vec!["a".to_owned(), "long one".to_owned()], vec!["bcd".to_owned(), String::new()]];
        assert_eq!(table(&["NAME", "X"], &rows), "NAME  X\na     long one\nbcd\n");
        assert_eq!(part("a b/ü"), "a%20b%2F%C3%BC");
    }
}
