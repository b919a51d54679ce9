//! `--server`: one address from which every subcommand finds the node, whichever protocol it uses.

use crate::prompt::Url;
use crate::settings::{Settings, Sources};
use std::num::NonZeroU16;
use std::time::Duration;

/// How long a node may take to report its HTTP port. It answers at once unless its clients are paused.
const PORT_TIMEOUT: Duration = Duration::from_secs(30);

/// Loads the settings of a subcommand that uses the Redis protocol. If `server` is set, its URL gives the address and the
/// login.
pub(crate) fn over_resp(sources: &Sources) -> Result<Settings, String> {
    let settings = Settings::load(sources).map_err(|error| error.to_string())?;
    resolve_server(settings, sources)
}

/// Like [`over_resp`], for a subcommand that has been given the URL of a server in another way. The login in `server` must
/// not go there, so that setting is ignored.
pub(crate) fn without_server(sources: &Sources) -> Result<Settings, String> {
    let mut settings = Settings::load(sources).map_err(|error| error.to_string())?;
    settings.server = None;
    resolve_server(settings, sources)
}

/// Takes the address and the login from `server`, if that is set and no flag overrides it.
fn resolve_server(mut settings: Settings, sources: &Sources) -> Result<Settings, String> {
    let is_given = |names: &[&str]| sources.flags.iter().any(|(name, _)| names.contains(name));

    // Certificates on the command line are the client's, so they imply TLS even if the node also accepts plaintext.
    if is_given(&["tls_authority", "tls_certificate"]) {
        settings.tls_required = None;
    }

    // A flag takes precedence over a server from the environment or the file, whose login must not go elsewhere.
    if is_given(&["resp", "http"]) {
        let had_server = settings.server.take().is_some();
        if had_server && is_given(&["server"]) {
            return Err("--server cannot be combined with --resp or --http".to_owned());
        }
    }

    let Some(server) = &settings.server else { return Ok(settings) };
    let has_scheme = server.contains("://");
    let url = Url::parse(&format!("{}{server}", if has_scheme { "" } else { "redis://" }))
        .map_err(|why| format!("--server: {why}"))?;
    if url.namespace.is_some() {
        return Err("--server names a node: leave out the namespace".to_owned());
    }

    // An address without a scheme leaves it to the other settings whether TLS is used.
    let scheme = if url.is_secured {
        "rediss://"
    } else if has_scheme {
        "redis://"
    } else {
        ""
    };
    settings.resp = format!("{scheme}{}:{}", url.host, url.port);
    settings.user = url.user.or(settings.user);
    settings.requirepass = url.password.or(settings.requirepass);
    Ok(settings)
}

/// Loads the settings of a subcommand that uses HTTP. If `server` is set, the node there is asked for its HTTP port over
/// the Redis protocol.
pub(crate) fn over_http(sources: &Sources) -> Result<Settings, String> {
    over_http_within(sources, PORT_TIMEOUT)
}

/// Loads the settings of a subcommand that uses HTTP. If `server` is set, the node there is asked for its HTTP port over
/// the Redis protocol, waiting at most `timeout` for each reply.
pub(crate) fn over_http_within(sources: &Sources, timeout: Duration) -> Result<Settings, String> {
    let mut settings = over_resp(sources)?;
    if settings.server.is_some() {
        let node = crate::transfer::endpoint(&settings)?;
        let info = kvorum_transfer::server_info(&node, timeout).map_err(|error| {
            format!("cannot ask the node for its HTTP port (--http needs no such request): {error}")
        })?;

        let port = info.lines().find_map(|line| line.strip_prefix("http_port:")?.parse::<NonZeroU16>().ok());
        let port = port.ok_or("the node reports no HTTP port: pass --http")?;
        let host = node.address.rsplit_once(':').map_or("", |(host, _)| host);
        let scheme = if node.tls.is_some() { "https" } else { "http" };
        settings.http = Some(format!("{scheme}://{host}:{port}"));
    }
    Ok(settings)
}

/// Loads the settings of a subcommand that can use both protocols.
pub(crate) fn over_either(sources: &Sources) -> Result<Settings, String> {
    over_http(sources).or_else(|_| Ok(Settings { http: None, ..over_resp(sources)? }))
}
