//! `/v1/session`: tokens that replace passwords for programs in browsers. A token is sent explicitly with
//! every request, so, unlike a cookie, it cannot be used by a page of another origin.

use crate::acl::DEFAULT;
use crate::acl::audit;
use crate::http::answer::ShortResponse;
use crate::http::auth::TokenLogin;
use crate::http::body::Body;
use crate::http::permit::Caller;
use crate::http::text::text;
use crate::http::upload::{Numbers, Upload, collect_json};
use crate::settings::ConsoleAccess;
use hyper::header::HeaderMap;
use hyper::http::request::Parts;
use hyper::{Method, Response, StatusCode};
use serde_json::{Value, json};

/// Handles `/v1/session`: `POST` logs in and issues a token, `GET` describes the login, and `DELETE` revokes the
/// request's token and ends the running requests that use it.
pub(crate) async fn answer(
    caller: &Caller<'_>,
    head: &Parts,
    body: Upload,
) -> Result<Response<Body>, ShortResponse> {
    match head.method {
        Method::POST => begin(caller, &head.headers, body).await,
        Method::DELETE => {
            let Some(token) = crate::http::auth::token(&head.headers) else {
                return Err(ShortResponse::text(
                    StatusCode::BAD_REQUEST,
                    "the request has no session token to revoke",
                ));
            };

            caller.shared.tokens.end(token);
            caller.shared.clients.end_revoked_requests();
            Ok(ShortResponse::json(StatusCode::OK, &json!({ "ended": true })).into_response())
        }
        _ => Ok(describe_session(caller, head)),
    }
}

/// Describes the request's user and the access level of the console.
fn describe_session(caller: &Caller<'_>, head: &Parts) -> Response<Body> {
    let shared = caller.shared;
    let settings = shared.settings();
    let login = head.extensions.get::<TokenLogin>().and_then(|token| token.0.as_ref());

    let response_body = json!({
        "user": text(caller.rights.user()),
        "access": access_name(caller.reads_only),
        "expires": login.map(|login| login.ends_ms),
        "console": settings.console.word(),
        "needs_password": !shared.acl.table().is_open(&settings),
    });
    ShortResponse::json(StatusCode::OK, &response_body).into_response()
}

fn access_name(reads_only: bool) -> &'static str {
    if reads_only { "read" } else { "write" }
}

/// The body of a login request.
struct LoginRequest {
    user: String,
    password: String,
    reads_only: bool,
}

impl LoginRequest {
    /// Parses the JSON body of a login. Absent fields mean the user `default`, an empty password and read-only access.
    fn of(body: &Value) -> Result<LoginRequest, ShortResponse> {
        let bad = |text: String| ShortResponse::text(StatusCode::BAD_REQUEST, text);
        let fields = body.as_object().ok_or_else(|| bad("the body must be an object".into()))?;

        let mut wanted = LoginRequest {
            user: String::from_utf8_lossy(DEFAULT).into_owned(),
            password: String::new(),
            reads_only: true,
        };
        for (name, value) in fields {
            let value = value.as_str().ok_or_else(|| bad(format!("{name} must be a string")))?;
            match name.as_str() {
                "user" => value.clone_into(&mut wanted.user),
                "password" => value.clone_into(&mut wanted.password),
                "access" if matches!(value, "read" | "write") => wanted.reads_only = value == "read",
                "access" => return Err(bad("access must be read or write".into())),
                _ => return Err(bad(format!("unknown field {name:?}; expected password, user or access"))),
            }
        }
        Ok(wanted)
    }
}

/// Checks the password in the body, and issues a token.
async fn begin(
    caller: &Caller<'_>,
    headers: &HeaderMap,
    body: Upload,
) -> Result<Response<Body>, ShortResponse> {
    let shared = caller.shared;
    let parsed = collect_json(shared, headers, body, Numbers::Parsed).await?;
    let LoginRequest { user, password, reads_only } = LoginRequest::of(&parsed)?;

    let settings = shared.settings();
    let table = shared.acl.table();
    let refused = |text: &str| ShortResponse::text(StatusCode::FORBIDDEN, text);
    match settings.console {
        ConsoleAccess::Off => return Err(refused("this server has no console (console = off)")),
        ConsoleAccess::Read if !reads_only => {
            return Err(refused("the console of this server is read-only (console = read)"));
        }
        _ => {}
    }

    let rights = table.log_in(&settings, user.as_bytes(), password.as_bytes());
    // The token is tied to the user's current passwords, and stops being valid when they change.
    let passwords = table.passwords(&settings, user.as_bytes());
    let Some((rights, passwords)) = rights.zip(passwords) else {
        return Err(ShortResponse::text(StatusCode::UNAUTHORIZED, "invalid user name or password"));
    };

    // A node that is cut off from its cluster may have missed a change to this user.
    if shared.acl.is_stale(rights.user()) {
        return Err(ShortResponse::text(StatusCode::SERVICE_UNAVAILABLE, crate::acl::STALE_USERS));
    }

    let now = (crate::base::time::now(), crate::base::time::since_epoch());
    let begun = shared.tokens.begin(rights.user().clone(), reads_only, passwords, now);
    let (token, login) = begun.map_err(|error| {
        let text = format!("cannot get random bytes from the system: {error}");
        ShortResponse::text(StatusCode::INTERNAL_SERVER_ERROR, text)
    })?;

    let event = audit::Event::new("login")
        .with("user", &login.user)
        .with("client", caller.client.address().to_string());
    shared.audit.add(event.with("protocol", "http"));

    let response_body = json!({ "token": token, "access": access_name(reads_only), "user": text(&login.user), "expires": login.ends_ms });
    Ok(ShortResponse::json(StatusCode::CREATED, &response_body).into_response())
}
