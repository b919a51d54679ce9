//! Sends the requests of `object_store` with the HTTP client that the program has anyway, and classifies their failures.

use super::dialect::Dialect;
use async_trait::async_trait;
use http_body_util::BodyExt as _;
use kvorum_node::certificates::crypto_provider;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use ureq::http::{HeaderMap, Method, Request};
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::{Agent, Proxy};

/// The limit of a response, which has room for the largest manifest and its index.
const RESPONSE_BYTES_MAX: u64 = 130 << 20;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The time limits of one attempt, without and with a part of a file.
const SHORT_TIMEOUT: Duration = Duration::from_secs(75);
const LONG_TIMEOUT: Duration = Duration::from_secs(200);

/// The error codes after which a request is repeated whatever its status. Most are those that the providers' clients retry.
const TRANSIENT_CODES: [&str; 22] = [
    "BadDigest",
    "BandwidthLimitExceeded",
    "ConditionalRequestConflict",
    "ExpiredToken",
    "IncompleteBody",
    "InternalError",
    "LimitExceededException",
    "OperationAborted",
    "OperationTimedOut",
    "PriorRequestNotComplete",
    "RequestLimitExceeded",
    "RequestThrottled",
    "RequestThrottledException",
    "RequestTimeout",
    "RequestTimeoutException",
    "SlowDown",
    "ThrottledException",
    "Throttling",
    "ThrottlingException",
    "TokenRefreshRequired",
    "TooManyRequestsException",
    "XAmzContentSHA256Mismatch",
];

/// Why a request has failed. The storage's own message is left out, because it may quote the signed request.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum Failure {
    #[error("was refused with status {status} ({code}){}", advice(*status, code))]
    Refused { status: u16, code: String },
    #[error("failed: {0}")]
    Broken(String),
    #[error("was interrupted")]
    Cancelled,
}

fn advice(status: u16, code: &str) -> &'static str {
    match (status, code) {
        (_, "NoSuchBucket" | "ContainerNotFound") => "; create the bucket first",
        (301 | 307, _) | (_, "AuthorizationHeaderMalformed") => "; check s3_region and s3_endpoint",
        (_, "SecondLevelDomainForbidden" | "PathStyleDomainForbidden") => "; set s3_addressing to host",
        (401 | 403, _) => "; check the keys, their permissions and this machine's clock",
        _ => "",
    }
}

impl Failure {
    /// Classifies an error of the storage library. If a failure of Kvorum's own HTTP client has caused it, that is
    /// returned.
    pub(super) fn of(error: &object_store::Error) -> Failure {
        let mut causes = std::iter::successors(Some(error as &dyn std::error::Error), |cause| cause.source());
        causes.find_map(|cause| cause.downcast_ref().cloned()).unwrap_or_else(|| match error {
            object_store::Error::NotFound { .. } => {
                Failure::Refused { status: 404, code: "NotFound".to_owned() }
            }
            object_store::Error::NotImplemented { .. } => {
                Failure::Refused { status: 501, code: "NotImplemented".to_owned() }
            }
            error => Failure::Broken(error.to_string().escape_debug().take(300).collect()),
        })
    }

    /// Returns whether the object does not exist although its bucket does.
    pub(super) fn is_missing(&self) -> bool {
        matches!(self, Failure::Refused { status: 404, code } if advice(404, code).is_empty())
    }

    /// Returns whether the storage has refused the request, and would do so again.
    pub(super) fn is_final_refusal(&self) -> bool {
        matches!(self, Failure::Refused { .. }) && !self.is_transient()
    }

    /// Returns whether repeating the request may succeed. A refusal with the status 200 is an error in the body of a
    /// response.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Failure::Refused { status: 501 | 505, .. } => false,
            Failure::Refused { status, code } => {
                matches!(status, 200 | 408 | 429 | 500..) || TRANSIENT_CODES.contains(&&**code)
            }
            Failure::Broken(_) => true,
            Failure::Cancelled => false,
        }
    }
}

/// The time of a response by the storage's clock, in Unix milliseconds.
#[derive(Clone, Copy)]
pub(super) struct StorageTime(pub(super) i64);

#[derive(Debug, Clone)]
pub(super) struct Connector {
    direct: Agent,
    proxied: Agent,
    dialect: Arc<Mutex<Dialect>>,
}

/// Parses the URL of a proxy through which all requests go with `CONNECT`. If the proxy forwarded plain HTTP itself, it could
/// change signed headers, and its own errors would look like those of the storage.
fn tunnelling_proxy(url: &str) -> Result<Proxy, ureq::Error> {
    let parsed = Proxy::new(url)?;

    // Only the builder has the option.
    let mut builder = Proxy::builder(parsed.protocol()).host(parsed.host()).port(parsed.port());
    if let Some(username) = parsed.username() {
        builder = builder.username(username);
    }
    if let Some(password) = parsed.password() {
        builder = builder.password(password);
    }
    builder.force_tunnel(true).build()
}

impl Connector {
    /// Creates two HTTP clients: one that uses `proxy` if there is one, and a direct one for metadata services.
    ///
    /// Both trust the system's authorities. The TLS settings of the node do not apply, because they concern its
    /// clients.
    pub(super) fn new(proxy: Option<&str>) -> Result<Connector, String> {
        let authorities = rustls_native_certs::load_native_certs().certs;
        let roots = RootCerts::from(authorities.iter().map(|der| Certificate::from_der(der).to_owned()));
        let tls = TlsConfig::builder()
            .root_certs(roots)
            .unversioned_rustls_crypto_provider(Arc::new(crypto_provider()))
            .build();
        let agent = |proxy| {
            let configuration =
                Agent::config_builder().tls_config(tls.clone()).timeout_connect(Some(CONNECT_TIMEOUT));
            configuration.http_status_as_error(false).max_redirects(0).proxy(proxy).build().into()
        };

        let proxy = proxy.map(tunnelling_proxy).transpose().map_err(|_| "backup_proxy is not valid")?;
        Ok(Connector { direct: agent(None), proxied: agent(proxy), dialect: Arc::default() })
    }

    /// Sends a request with each choice of the optional headers on which storages disagree, until one is not refused for
    /// its form, and keeps a choice that succeeds for later requests. If all are refused, returns the first refusal.
    fn negotiate(&self, request: &Request<&[u8]>) -> Result<HttpResponse, Failure> {
        let current = || self.dialect.lock().unwrap_or_else(PoisonError::into_inner);
        let choices = current().choices(request);

        let mut first_objection = None;
        for (position, dialect) in choices.into_iter().enumerate() {
            let mut request = request.clone();
            dialect.apply(&mut request);
            match self.exchange(request) {
                Err(failure @ Failure::Refused { status: 400 | 401 | 403 | 501, .. })
                    if !failure.is_transient() =>
                {
                    first_objection.get_or_insert(failure);
                }
                outcome => {
                    if position > 0 && outcome.is_ok() {
                        *current() = dialect;
                    }
                    return outcome;
                }
            }
        }

        // There is at least one choice, so there always is an objection here.
        Err(first_objection.unwrap_or(Failure::Cancelled))
    }

    /// Sends one request and reads the whole response, to which it attaches the storage's time. An error status, or an
    /// error document even with the status 200, becomes a refusal. Metadata services are never asked through the proxy.
    fn exchange(&self, request: Request<&[u8]>) -> Result<HttpResponse, Failure> {
        let host = request.uri().authority().map(ToString::to_string).unwrap_or_default();
        let agent = if is_metadata_service(&host) { &self.direct } else { &self.proxied };
        let broken = |error| match error {
            ureq::Error::BadUri(_) => Failure::Broken("the URL is not valid".to_owned()),
            error => Failure::Broken(format!("{host}: {error}")),
        };

        let is_range = request.headers().contains_key("range");
        let is_long = is_range || request.body().len() > 64 << 10;
        let timeout = if is_long { LONG_TIMEOUT } else { SHORT_TIMEOUT };
        let request = agent.configure_request(request).timeout_global(Some(timeout)).build();

        let has_body = matches!(*request.method(), Method::PUT | Method::POST);
        let response = if has_body { agent.run(request) } else { agent.run(request.map(|_| ())) };
        let (mut head, body) = response.map_err(broken)?.into_parts();
        let body = body.into_with_config().limit(RESPONSE_BYTES_MAX).read_to_vec().map_err(broken)?;

        // An error can have the status 200. A range, which could contain any text, has 206.
        let code = if head.status == 206 { None } else { error_code(&body) };
        if !head.status.is_success() || code.is_some() {
            return Err(Failure::Refused {
                status: head.status.as_u16(),
                code: code.unwrap_or("no error code").to_owned(),
            });
        }

        if let Some(time) = storage_time(&head.headers) {
            head.extensions.insert(time);
        }
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

/// Through a proxy, such a service would return the credentials of the proxy's machine.
fn is_metadata_service(host: &str) -> bool {
    ["169.254.", "[fd00:ec2:", "metadata.google.internal"].iter().any(|start| host.starts_with(start))
}

/// Returns the code of an XML document whose root is `Error`.
fn error_code(body: &[u8]) -> Option<&str> {
    let text = str::from_utf8(body).ok()?.trim_start_matches('\u{feff}').trim_start();
    let root =
        text.strip_prefix("<?xml").and_then(|rest| rest.split_once("?>")).map_or(text, |(_, root)| root);
    let (_, after_tag) = root.trim_start().strip_prefix("<Error")?.split_once("<Code>")?;
    let (code, _) = after_tag.split_once("</Code>")?;
    (code.len() <= 64 && code.bytes().all(|byte| byte.is_ascii_alphanumeric())).then_some(code)
}

fn storage_time(headers: &HeaderMap) -> Option<StorageTime> {
    let time = jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(headers.get("date")?);
    Some(StorageTime(time.ok()?.as_millisecond()))
}

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Connector {
    /// Sends a request of the storage library with the blocking HTTP client, on a thread that may block.
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let connector = self.clone();
        let (head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let sent =
            tokio::task::spawn_blocking(move || connector.negotiate(&Request::from_parts(head, &body))).await;
        let response = sent.unwrap_or_else(|error| Err(Failure::Broken(error.to_string())));
        // The library repeats no request after an error of this kind. `Client` does, with a new signature.
        response.map_err(|failure| HttpError::new(HttpErrorKind::Unknown, failure))
    }
}
