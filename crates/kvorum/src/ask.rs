//! The HTTP client with which subcommands talk to a running node.

use crate::address::split;
use crate::reach::{Trust, authorization, is_secured};
use crate::settings::Settings;
use serde_json::Value;
use std::time::Duration;
use ureq::http::Response;
use ureq::tls::TlsConfig;
use ureq::{Agent, Body, RequestBuilder};

/// The connect timeout.
const CONNECT_WITHIN: Duration = Duration::from_secs(4);

/// The response timeout. A node flushes before it sends a backup, so the first byte may take a while.
const SILENT_MAX: Duration = Duration::from_secs(300);

/// The response timeout for requests that a node serves immediately or after an election.
const SOON: Duration = Duration::from_secs(5);

/// The maximum number of bytes shown of an error response.
const REFUSAL_BYTES_MAX: u64 = 4 << 10;

/// The maximum size of a JSON response.
const JSON_BYTES_MAX: u64 = 64 << 20;

/// A client for the node at an HTTP address.
pub(crate) struct Asked<'s> {
    pub(crate) address: &'s str,
    authorization: Option<String>,
    /// The TLS configuration; `None` for plain HTTP.
    tls: Option<TlsConfig>,
    agent: Agent,
}

/// The method and body of a request.
pub(crate) enum Ask<'v> {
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
        .timeout_connect(Some(CONNECT_WITHIN))
        .timeout_recv_response(Some(silent_max))
        .http_status_as_error(false)
        .max_redirects(0)
        .proxy(None)
        .build();
    Agent::new_with_config(configuration)
}

impl Asked<'_> {
    /// Creates a client for the node in the settings. `what` names the operation in the error if HTTP is off.
    pub(crate) fn of<'s>(settings: &'s Settings, what: &str) -> Result<Asked<'s>, String> {
        let address = settings.http.as_deref();
        let address =
            address.ok_or_else(|| format!("{what} goes over HTTP, which is off: say --http ADDR"))?;
        let tls = is_secured(address, settings).then(|| Trust::of(settings)?.for_http()).transpose()?;
        let agent = agent(SILENT_MAX, tls.as_ref());
        Ok(Asked { address: split(address).1, authorization: authorization(settings), tls, agent })
    }

    /// Returns a client for another node of the same cluster.
    pub(crate) fn other<'s>(&self, address: &'s str) -> Asked<'s> {
        let (authorization, tls) = (self.authorization.clone(), self.tls.clone());
        Asked { address, authorization, tls, agent: self.agent.clone() }
    }

    /// Shortens the response timeout, for quick requests that a user is waiting for.
    pub(crate) fn soon(self) -> Self {
        Asked { agent: agent(SOON, self.tls.as_ref()), ..self }
    }

    /// Sends a request and returns the body of a 200, 201 or 202 response. Any other status becomes a
    /// one-line error.
    pub(crate) fn ask(&self, path: &str, ask: &Ask<'_>) -> Result<Body, String> {
        let response =
            self.send(path, ask).map_err(|error| format!("cannot ask {}: {error}", self.address))?;
        let (status, mut body) = (response.status(), response.into_body());
        if matches!(status.as_u16(), 200..=202) {
            return Ok(body);
        }
        let text = body.with_config().limit(REFUSAL_BYTES_MAX).read_to_string().unwrap_or_default();
        let error = serde_json::from_str::<Value>(&text).ok();
        let error = error.as_ref().and_then(|body| body["error"].as_str()).unwrap_or(text.trim());
        let remedy = match status.as_u16() {
            401 => " (--requirepass SECRET, or KVORUM_REQUIREPASS)",
            400 if error.starts_with("there is no such path") => " (a Kvorum of another version?)",
            _ => "",
        };
        Err(format!("{} refused: {status}: {error}{remedy}", self.address))
    }

    /// Like [`ask`](Asked::ask), but parses the response as JSON.
    pub(crate) fn json(&self, path: &str, ask: &Ask<'_>) -> Result<Value, String> {
        let text = self.ask(path, ask)?.with_config().limit(JSON_BYTES_MAX).read_to_vec();
        let text = text.map_err(|error| format!("the answer of {} broke off: {error}", self.address))?;
        serde_json::from_slice(&text)
            .map_err(|error| format!("{} does not answer JSON: {error}", self.address))
    }

    fn send(&self, path: &str, ask: &Ask<'_>) -> Result<Response<Body>, ureq::Error> {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{}{path}", self.address);
        match ask {
            Ask::Get => self.authorized(self.agent.get(url)).call(),
            Ask::Delete => self.authorized(self.agent.delete(url)).call(),
            Ask::Post => self.authorized(self.agent.post(url)).send_empty(),
            Ask::PostText(text) => self.authorized(self.agent.post(url)).send(text),
            Ask::Put(body, condition) => {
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
