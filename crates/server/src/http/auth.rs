//! Authentication of HTTP requests, and protection against requests that foreign web pages send.
//!
//! A browser lets any page send requests to any server it can reach, and adds the password if the
//! user once entered it. Such requests are recognised by `Sec-Fetch-Site`, by `Origin`, and, if the
//! page's host name was made to resolve to this machine (DNS rebinding), by `Host`.

use super::answer::ShortResponse;
use super::login::{ClientIdentity, Login, log_in};
use super::{console, home};
use crate::acl::tokens;
use crate::acl::{Rights, UserTable};
use crate::net::stream::Stream;
use crate::settings::{ConsoleAccess, ServerSettings};
use crate::shared::Shared;
use hyper::header::{
    AUTHORIZATION, CONTENT_RANGE, HOST, HeaderMap, HeaderName, HeaderValue, ORIGIN, WWW_AUTHENTICATE,
};
use hyper::http::request::Parts;
use hyper::http::uri::Authority;
use hyper::{Method, Request, StatusCode, Version};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::RawFd;
use std::sync::Arc;

/// The header in which a browser says whether a request comes from another site.
const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// The header in which a browser states how the response will be used. `empty` means by a script.
const FETCH_DEST: HeaderName = HeaderName::from_static("sec-fetch-dest");

/// The login that a request's token represents, or `None` if the token is no longer valid. Requests with a
/// token carry it as an extension.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct TokenLogin(pub(super) Option<tokens::Login>);

impl TokenLogin {
    /// Looks up the login for a session token. There is none if the token has expired or was revoked, or if the console
    /// is off. A read-only console makes the login read-only.
    pub(super) fn of(shared: &Shared, token: &[u8]) -> TokenLogin {
        let settings = shared.settings();
        let table = shared.acl.table();
        let passwords = |user: &[u8]| table.passwords(&settings, user);
        let login = shared.tokens.find(token, crate::base::time::now(), passwords);
        if settings.console == ConsoleAccess::Off {
            return TokenLogin(None);
        }

        TokenLogin(login.map(|login| tokens::Login {
            reads_only: login.reads_only || settings.console == ConsoleAccess::Read,
            ..login
        }))
    }
}

/// The authentication state of a connection. Each request carries it as an extension.
#[derive(Clone, Default)]
pub(super) struct ConnectionAuth {
    /// Whether only health checks are served, because the client did not present the required certificate.
    is_uncertified: bool,
    pub(super) visitor: Arc<ClientIdentity>,
    /// The descriptor and the local address, for `CLIENT LIST`. `None` on a connection that is reserved for probes.
    pub(super) socket: Option<(RawFd, SocketAddr)>,
}

impl ConnectionAuth {
    /// Derives the authentication state of a new connection from its TLS client certificate: whether a required one is
    /// missing, and which users it names.
    pub(super) fn of(stream: &Stream, shared: &Shared) -> ConnectionAuth {
        let certificates = match &shared.certificates {
            Some(known) if stream.is_secured() => Some(known.in_use()),
            _ => None,
        };
        let needs_certificate = certificates.as_ref().is_some_and(|known| known.needs_client_certificate);

        ConnectionAuth {
            is_uncertified: needs_certificate && stream.certificate().is_none(),
            visitor: Arc::new(ClientIdentity::new(certificates.and_then(|known| known.user_names(stream)))),
            socket: None,
        }
    }
}

/// An authenticated request. Only [`admit`] creates one, and the router accepts nothing else, so no
/// route can be reached without authentication.
pub(super) struct AuthenticatedRequest<B> {
    head: Parts,
    body: B,
    rights: Arc<Rights>,
    /// Whether this request is a new login on its connection.
    pub(super) is_login: bool,
    /// Whether the request has no valid credentials, and was admitted because its route needs none.
    pub(super) is_anonymous: bool,
}

impl<B> AuthenticatedRequest<B> {
    /// The name of the user.
    pub(super) fn user(&self) -> &[u8] {
        self.rights.user()
    }

    /// Returns the head, the body and the user's permissions.
    pub(super) fn into_parts(self) -> (Parts, B, Arc<Rights>) {
        (self.head, self.body, self.rights)
    }
}

/// Authenticates a request. The error is the response to send. `generation` is the change counter of `settings` and
/// `users`, or an earlier value of it; a cached login is valid only while it stays the same. Health checks, the
/// console's files and logins are admitted without credentials, and then have no permissions.
///
/// Before that, it refuses a request without a required client certificate (unless it is a health check) or with an
/// invalid `Host`, and a write that is partial or comes from a page of another origin.
pub(super) fn admit<B>(
    settings: &ServerSettings,
    users: &UserTable,
    generation: u64,
    request: Request<B>,
) -> Result<AuthenticatedRequest<B>, ShortResponse> {
    let (head, body) = request.into_parts();
    let access = head.extensions.get::<ConnectionAuth>().cloned().unwrap_or_default();
    let is_health_check = matches!(head.uri.path(), "/healthz" | "/readyz" | "/primaryz");
    if access.is_uncertified && !is_health_check {
        let text = "a client certificate is required: curl --cert FILE --key FILE";
        return Err(ShortResponse::text(StatusCode::FORBIDDEN, text));
    }

    let host = host(&head)?;
    let headers = &head.headers;
    let token = head.extensions.get::<TokenLogin>();
    let origin =
        RequestOrigin { settings, users, access: &access, generation, headers, host: host.as_deref(), token };

    if !matches!(head.method, Method::GET | Method::HEAD) {
        origin.reject_cross_origin()?;
        if head.headers.contains_key(CONTENT_RANGE) {
            let text = "partial writes are not supported: send the whole value, without Content-Range";
            return Err(ShortResponse::text(StatusCode::BAD_REQUEST, text));
        }
    }

    let mut is_anonymous = false;
    let (rights, is_login) = match origin.authenticate() {
        Ok(login) => (login.rights, login.is_new),
        // Health probes send no password, and learn only whether the node is serving. The console's files hold no data,
        // and its login page asks for the password.
        Err(refused) if is_health_check || console::has(head.uri.path()) || home::is_asked_for(&head) => {
            is_anonymous = refused.status == StatusCode::UNAUTHORIZED;
            (Arc::default(), false)
        }
        // A login request carries its password in the body, so its route checks it.
        Err(refused)
            if head.uri.path() == "/v1/session"
                && head.method == Method::POST
                && refused.status == StatusCode::UNAUTHORIZED =>
        {
            (Arc::default(), false)
        }
        Err(refused) => return Err(refused),
    };
    Ok(AuthenticatedRequest { head, body, rights, is_login, is_anonymous })
}

/// The authority that the request is for. An absolute URI takes precedence over `Host`, of which
/// HTTP/1.1 requires exactly one (RFC 9112, section 3.2).
fn host(head: &Parts) -> Result<Option<String>, ShortResponse> {
    let bad = |text: &str| Err(ShortResponse::text(StatusCode::BAD_REQUEST, text));
    match head.headers.get_all(HOST).iter().count() {
        0 if head.version == Version::HTTP_11 => return bad("the Host header is missing"),
        0 | 1 => {}
        _ => return bad("there is more than one Host header"),
    }

    let named = text(&head.headers, &HOST)?;
    let is_host = |name: &String| name.is_empty() || !name.contains('@') && name.parse::<Authority>().is_ok();
    if !named.as_ref().is_none_or(is_host) {
        return bad("the Host header is not a valid host");
    }

    Ok(head.uri.authority().map(|name| name.as_str().to_ascii_lowercase()).or(named))
}

/// Returns the value of a header in lower case, or `None` if the header is absent.
fn text(headers: &HeaderMap, name: &HeaderName) -> Result<Option<String>, ShortResponse> {
    let Some(value) = headers.get(name) else { return Ok(None) };
    let text = value
        .to_str()
        .map_err(|_| ShortResponse::text(StatusCode::BAD_REQUEST, format!("{name} is not valid text")))?;
    Ok(Some(text.to_ascii_lowercase()))
}

/// The headers that say where a request comes from.
struct RequestOrigin<'r> {
    settings: &'r ServerSettings,
    users: &'r UserTable,
    access: &'r ConnectionAuth,
    generation: u64,
    headers: &'r HeaderMap,
    host: Option<&'r str>,
    token: Option<&'r TokenLogin>,
}

impl RequestOrigin<'_> {
    /// Refuses requests that a page of another origin has sent.
    fn reject_cross_origin(&self) -> Result<(), ShortResponse> {
        let foreign = |text: String| Err(ShortResponse::text(StatusCode::FORBIDDEN, text));
        if text(self.headers, &FETCH_SITE)?.as_deref() == Some("cross-site") {
            return foreign("cross-site requests are not allowed".into());
        }

        let Some(origin) = text(self.headers, &ORIGIN)? else { return Ok(()) };
        let origin_host = origin.split_once("://").map(|(_, authority)| authority);
        let is_listed =
            |name: &str| self.settings.http_hosts.iter().any(|host| host.eq_ignore_ascii_case(name));
        // Accept an origin that equals the request's host, or that is listed as a proxy in front of this
        // server.
        if origin_host.is_some() && (origin_host == self.host || origin_host.is_some_and(is_listed)) {
            return Ok(());
        }

        foreign(format!(
            "requests from the origin {origin} are not allowed. If a proxy serves this server under that name, add it to http_hosts (--http-hosts NAME)"
        ))
    }

    /// Identifies the user of the request. If that user needs no password, also checks that the request's
    /// host names this server, and that no page of another origin has sent it. A session token takes precedence over
    /// other credentials. A new login is cached on the connection, so that later requests need not hash the password.
    fn authenticate(&self) -> Result<Login, ShortResponse> {
        let header = self.headers.get(AUTHORIZATION).map(HeaderValue::as_bytes);
        let found = match self.token {
            Some(TokenLogin(login)) => login.as_ref().and_then(|login| self.login_of_token_user(&login.user)),
            None => log_in(self.settings, self.users, &self.access.visitor, self.generation, header),
        };
        let Some(login) = found else { return Err(self.unauthorized()) };

        // Without a password, nothing else keeps a foreign page from using the server through a visitor's browser.
        if login.is_open {
            self.reject_foreign_page()?;
        }
        if login.is_new {
            self.access.visitor.keep(self.generation, header, &login);
        }
        Ok(login)
    }

    /// Returns the login for `user`, whom a session token has identified, or `None` if that user does not
    /// exist.
    fn login_of_token_user(&self, user: &[u8]) -> Option<Login> {
        let rights = self.users.rights(user)?;
        Some(Login { rights, is_open: self.users.is_open_for(self.settings, user), is_new: false })
    }

    /// Refuses requests that a foreign page may have made a browser send to a server without a password: those for a
    /// host name that is not known to be this server's (DNS rebinding), and those from another origin.
    fn reject_foreign_page(&self) -> Result<(), ShortResponse> {
        if let Some(host) = self.host
            && !is_own_host(self.settings, name_of(host))
        {
            let text = format!(
                "Host {host} is not allowed. Without a password, HTTP accepts only localhost and IP addresses: set a password \
                 (--requirepass SECRET)"
            );
            return Err(ShortResponse::text(StatusCode::FORBIDDEN, text));
        }
        self.reject_cross_origin_read()
    }

    /// Returns a 401 response. It triggers the browser's password dialog only if a person opened the address,
    /// not if a script sent the request.
    fn unauthorized(&self) -> ShortResponse {
        let text = if self.token.is_some() {
            "this session has ended: log in again"
        } else if !self.headers.contains_key(AUTHORIZATION) && self.access.visitor.has_certificate() {
            "the client certificate names no user: a password is required, Basic, or Bearer for the user default"
        } else {
            "a password is required: Basic, or Bearer for the user default"
        };

        // Browsers send `Sec-Fetch-Dest: empty` for a script's request, and show their dialog for `Basic` only.
        let is_script = self.headers.get(FETCH_DEST).is_some_and(|destination| destination == "empty");
        let scheme = if is_script { "Bearer" } else { "Basic realm=\"kvorum\"" };

        let mut answer = ShortResponse::text(StatusCode::UNAUTHORIZED, text);
        answer.header = Some((WWW_AUTHENTICATE, HeaderValue::from_static(scheme)));
        answer
    }

    /// Refuses reads by pages of other origins, as is necessary when no password is required. Links from such
    /// pages still work, because browsers follow them without sending `Origin`.
    fn reject_cross_origin_read(&self) -> Result<(), ShortResponse> {
        if self.headers.contains_key(ORIGIN) { self.reject_cross_origin() } else { Ok(()) }
    }
}

/// The token of a session in the headers of a request.
pub(super) fn token(headers: &HeaderMap) -> Option<&[u8]> {
    let (scheme, rest) = headers.get(AUTHORIZATION)?.as_bytes().split_at_checked(6)?;
    let token = rest.trim_ascii();
    (scheme.eq_ignore_ascii_case(b"bearer") && token.starts_with(tokens::PREFIX)).then_some(token)
}

/// The host name without the port.
fn name_of(authority: &str) -> &str {
    if let Some(rest) = authority.strip_prefix('[') {
        return rest.split_once(']').map_or(authority, |(address, _)| address);
    }
    authority.split_once(':').map_or(authority, |(name, _)| name)
}

/// Returns whether a host name is known to refer to this server, so that it cannot be an attacker's name used
/// for DNS rebinding.
fn is_own_host(settings: &ServerSettings, name: &str) -> bool {
    name == "localhost"
        || name.ends_with(".localhost")
        || name.parse::<IpAddr>().is_ok()
        || settings.http_hosts.iter().any(|host| host.eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status_of(settings: &ServerSettings, request: &str, headers: &[(&str, &str)]) -> u16 {
        let (method, path) = request.split_once(' ').unwrap();
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        match admit(settings, &UserTable::default(), 0, request.body(()).unwrap()) {
            Ok(_) => 200,
            Err(answer) => answer.status.as_u16(),
        }
    }

    #[test]
    fn foreign_hosts_and_pages_are_refused_without_a_password() {
        let open = ServerSettings { http_hosts: vec!["db.internal".into()], ..ServerSettings::default() };
        let host = |host| status_of(&open, "GET /get", &[("host", host)]);
        for own in
            ["localhost", "LOCALHOST:8379", "127.0.0.1:8379", "[::1]:8379", "10.0.0.7", "db.internal:80"]
        {
            assert_eq!(host(own), 200, "{own}");
        }
        for foreign in ["evil.example", "localhost.evil.example", "", "127.0.0.1.evil.example:8379"] {
            assert_eq!(host(foreign), 403, "{foreign}");
        }
        let origin = |origin| status_of(&open, "GET /get", &[("host", "localhost:8379"), ("origin", origin)]);
        assert_eq!(origin("http://localhost:8379"), 200);
        for foreign in ["http://localhost:3000", "https://evil.example", "null"] {
            assert_eq!(origin(foreign), 403, "{foreign}");
        }
        let link = [("host", "localhost:8379"), ("sec-fetch-site", "cross-site")];
        assert_eq!(status_of(&open, "GET /", &link), 200, "a link from another site");
    }

    // A browser adds the stored password even to a POST from a foreign page's form.
    #[test]
    fn a_password_does_not_let_foreign_pages_write() {
        let guarded = ServerSettings {
            requirepass: Some("secret".into()),
            http_hosts: vec!["db.example".into()],
            ..ServerSettings::default()
        };
        let ask = |request: &str, site: &str, origin: &str| {
            let headers = [
                ("host", "n1.internal:8379"),
                ("authorization", "Bearer secret"),
                ("sec-fetch-site", site),
                ("origin", origin),
            ];
            status_of(&guarded, request, &headers)
        };
        for method in ["POST", "PUT", "DELETE", "PATCH", "OPTIONS"] {
            let request = format!("{method} /v1/backup");
            assert_eq!(ask(&request, "same-origin", "http://n1.internal:8379"), 200, "{method}");
            assert_eq!(ask(&request, "same-origin", "https://db.example"), 200, "{method}: through a proxy");
            assert_eq!(ask(&request, "cross-site", "http://n1.internal:8379"), 403, "{method}");
            assert_eq!(ask(&request, "same-site", "https://db.example:3000"), 403, "{method}");
            assert_eq!(ask(&request, "none", "null"), 403, "{method}");
        }
        assert_eq!(
            ask("GET /get", "cross-site", "https://evil.example"),
            200,
            "reads need the password alone"
        );
    }

    #[test]
    fn the_password_is_required_except_for_health_checks() {
        let guarded = ServerSettings { requirepass: Some("secret".into()), ..ServerSettings::default() };
        assert_eq!(status_of(&guarded, "GET /get", &[("host", "localhost")]), 401);
        assert_eq!(status_of(&guarded, "GET /metrics", &[("host", "localhost")]), 401);
        assert_eq!(status_of(&guarded, "GET /healthz", &[("host", "evil.example")]), 200);
        let with = |header: &str| {
            status_of(&guarded, "GET /get", &[("host", "localhost"), ("authorization", header)])
        };
        // The `Basic` values encode `default:secret` and `:secret`.
        for fits in ["Bearer secret", "bearer secret", "Basic ZGVmYXVsdDpzZWNyZXQ=", "Basic OnNlY3JldA=="] {
            assert_eq!(with(fits), 200, "{fits}");
        }
        // The last `Basic` value encodes `admin:secret`.
        for wrong in
            ["Bearer secre", "Bearer secrets", "Basic !!", "Basic", "Digest secret", "Basic YWRtaW46c2VjcmV0"]
        {
            assert_eq!(with(wrong), 401, "{wrong}");
        }
    }

    #[test]
    fn an_invalid_host_header_and_partial_writes_are_rejected() {
        let open = ServerSettings::default();
        assert_eq!(status_of(&open, "GET /get", &[]), 400);
        assert_eq!(status_of(&open, "GET /healthz", &[]), 400);
        assert_eq!(status_of(&open, "GET /get", &[("host", "localhost"), ("host", "localhost")]), 400);
        for odd in ["local host", "user@localhost", "localhost/get", "[::1"] {
            assert_eq!(status_of(&open, "GET /get", &[("host", odd)]), 400, "{odd}");
        }
        assert_eq!(status_of(&open, "GET http://localhost/get", &[("host", "evil.example")]), 200);
        assert_eq!(status_of(&open, "GET http://evil.example/get", &[("host", "localhost")]), 403);
        let mut old = Request::get("/get").body(()).unwrap();
        *old.version_mut() = Version::HTTP_10;
        assert!(admit(&open, &UserTable::default(), 0, old).is_ok(), "HTTP/1.0 knows no Host");
        // `curl -C` sends the rest of a file, which must not replace the whole value.
        let part = [("host", "localhost"), ("content-range", "bytes 5-9/10")];
        assert_eq!(status_of(&open, "PUT /v0/entity?id=a", &part), 400);
        assert_eq!(status_of(&open, "GET /v0/entity?id=a", &part), 200);
    }
}
