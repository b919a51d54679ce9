//! The HTTP client with which subcommands talk to a running node.

use crate::address::split;
use crate::reach::{ClientCertificates, authorization, is_secured};
use crate::settings::Settings;
use kvorum_node::certificates::with_advice;
use serde_json::Value;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_rustls::rustls::crypto::ring::default_provider;
use ureq::http::Response;
use ureq::tls::TlsConfig;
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
pub(crate) struct NodeClient<'s> {
    pub(crate) address: &'s str,
    authorization: Option<String>,
    /// The TLS configuration; `None` for plain HTTP.
    tls: Option<TlsConfig>,
    agent: Agent,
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

fn agent(silent_max: Duration, tls: Option<&TlsConfig>) -> Agent {
    let configuration = Agent::config_builder()
        .tls_config(tls.cloned().unwrap_or_default())
        .timeout_connect(Some(CONNECT_TIMEOUT))
        .timeout_recv_response(Some(silent_max))
        .http_status_as_error(false)
        .max_redirects(0)
        .proxy(None)
        .build();
    Agent::new_with_config(configuration)
}

fn http_address<'s>(settings: &'s Settings, what: &str) -> Result<&'s str, String> {
    settings.http.as_deref().ok_or_else(|| format!("{what} needs HTTP, which is off: pass --http ADDR"))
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
        let tls = is_secured(address, settings)
            .then(|| ClientCertificates::of(settings)?.for_http())
            .transpose()?;
        let agent = agent(RESPONSE_TIMEOUT, tls.as_ref());
        Ok(NodeClient { address: split(address).1, authorization: authorization(settings), tls, agent })
    }

    /// Creates a client for health probes. It sends no credentials, so it can accept any certificate: that of
    /// a node is rarely valid for its listen address.
    pub(crate) fn for_probes(settings: &Settings) -> Result<NodeClient<'_>, String> {
        let address = http_address(settings, "this command")?;
        let tls = is_secured(address, settings).then(|| {
            let provider = Arc::new(default_provider());
            TlsConfig::builder()
                .disable_verification(true)
                .unversioned_rustls_crypto_provider(provider)
                .build()
        });
        let agent = agent(SHORT_RESPONSE_TIMEOUT, tls.as_ref());
        Ok(NodeClient { address: split(address).1, authorization: None, tls, agent })
    }

    /// Returns a client for another node of the same cluster.
    pub(crate) fn other<'s>(&self, address: &'s str) -> NodeClient<'s> {
        let (authorization, tls) = (self.authorization.clone(), self.tls.clone());
        NodeClient { address, authorization, tls, agent: self.agent.clone() }
    }

    /// Lengthens the response timeout, for a request that reads all data.
    pub(crate) fn with_long_timeout(self) -> Self {
        NodeClient { agent: agent(Duration::from_secs(7 * 24 * 3600), self.tls.as_ref()), ..self }
    }

    /// Shortens the response timeout, for quick requests that a user is waiting for.
    pub(crate) fn with_short_timeout(self) -> Self {
        NodeClient { agent: agent(SHORT_RESPONSE_TIMEOUT, self.tls.as_ref()), ..self }
    }

    /// Sends a request and returns the body of a 200, 201 or 202 response. Any other status becomes a
    /// one-line error.
    pub(crate) fn ask(&self, path: &str, ask: &HttpRequest<'_>) -> Result<Body, String> {
        let response = self
            .send(path, ask)
            .map_err(|error| format!("request to {} failed: {}", self.address, with_advice(&error)))?;
        let (status, mut body) = (response.status(), response.into_body());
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

    /// Like [`ask`](NodeClient::ask), but parses the response as JSON.
    pub(crate) fn json(&self, path: &str, ask: &HttpRequest<'_>) -> Result<Value, String> {
        let text = self.ask(path, ask)?.with_config().limit(JSON_BYTES_MAX).read_to_vec();
        let text =
            text.map_err(|error| format!("cannot read the response from {}: {error}", self.address))?;
        serde_json::from_slice(&text)
            .map_err(|error| format!("the response from {} is not JSON: {error}", self.address))
    }

    fn send(&self, path: &str, ask: &HttpRequest<'_>) -> Result<Response<Body>, ureq::Error> {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{}{path}", self.address);
        match ask {
            HttpRequest::Get => self.authorized(self.agent.get(url)).call(),
            HttpRequest::Delete => self.authorized(self.agent.delete(url)).call(),
            HttpRequest::Post => self.authorized(self.agent.post(url)).send_empty(),
            HttpRequest::PostText(text) => self.authorized(self.agent.post(url)).send(text),
            HttpRequest::Put(body, condition) => {
                let request = self.authorized(self.agent.put(url)).header(*condition, "*");
                request.header("Content-Type", "application/json").send(body.to_string())
            }
        }
    }

    fn authorized<B>(&self, request: RequestBuilder<B>) -> RequestBuilder<B> {
        match &self.authorization {
            Some(authorization) => request.header("Authorization", authorization),
            None => request,
        }
    }
}

/// Percent-encodes a path segment.
pub(crate) fn part(text: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~');
    let each = |byte| if plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") };
    text.bytes().map(each).collect()
}

/// Formats rows as a table whose columns are as wide as their contents.
pub(crate) fn table(heads: &[&str], rows: &[Vec<String>]) -> String {
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count());
        cells.chain(heads.get(column).map(|head| head.len())).max().unwrap_or(0)
    };
    let line = |cells: &mut dyn Iterator<Item = &str>| {
        let padded: Vec<_> = cells.enumerate().map(|(at, cell)| format!("{cell:<0$}", width(at))).collect();
        padded.join("  ").trim_end().to_owned() + "\n"
    };
    let mut text = line(&mut heads.iter().copied());
    rows.iter().for_each(|row| text.push_str(&line(&mut row.iter().map(String::as_str))));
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
