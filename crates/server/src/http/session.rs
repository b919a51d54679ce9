//! `/v1/session`: tokens that replace passwords for programs in browsers. A token is sent explicitly with
//! every request, so, unlike a cookie, it cannot be used by a page of another origin.

use super::answer::Answer;
use super::auth::TokenLogin;
use super::body::Body;
use super::permit::Caller;
use super::text::text;
use super::upload::{Upload, collect_json};
use crate::acl::DEFAULT;
use crate::audit;
use crate::settings::ConsoleAccess;
use crate::shared::Shared;
use crate::tokens::Login;
use hyper::header::HeaderMap;
use hyper::http::request::Parts;
use hyper::{Method, Response, StatusCode};
use serde_json::{Value, json};

/// Looks up the login for a request's token, if the request has one.
pub(super) fn of_token(shared: &Shared, headers: &HeaderMap) -> Option<TokenLogin> {
    let token = super::auth::token(headers)?;
    let (settings, table) = (shared.settings(), shared.acl.table());
    let passwords = |user: &[u8]| table.passwords(&settings, user);
    let login = shared.tokens.find(token, crate::time::now(), passwords);
    Some(TokenLogin(login.filter(|_| settings.console != ConsoleAccess::Off).map(|login| Login {
        reads_only: login.reads_only || settings.console == ConsoleAccess::Read,
        ..login
    })))
}

/// `GET`, `POST`, `DELETE /v1/session`.
pub(super) async fn answer(
    caller: &Caller<'_>,
    head: &Parts,
    body: Upload,
) -> Result<Response<Body>, Answer> {
    match head.method {
        Method::POST => begin(caller, &head.headers, body).await,
        Method::DELETE => {
            let Some(token) = super::auth::token(&head.headers) else {
                return Err(Answer::text(StatusCode::BAD_REQUEST, "the request has no token that could end"));
            };
            caller.shared.tokens.end(token);
            Ok(Answer::json(StatusCode::OK, &json!({ "ended": true })).into_response())
        }
        _ => Ok(tell(caller, head)),
    }
}

/// Describes the request's user and the access level of the console.
fn tell(caller: &Caller<'_>, head: &Parts) -> Response<Body> {
    let (shared, settings) = (caller.shared, caller.shared.settings());
    let login = head.extensions.get::<TokenLogin>().and_then(|token| token.0.as_ref());
    let told = json!({
        "user": text(caller.rights.user()),
        "access": word(caller.reads_only),
        "expires": login.map(|login| login.ends_ms),
        "console": settings.console.word(),
        "needs_password": !shared.acl.table().is_open(&settings),
    });
    Answer::json(StatusCode::OK, &told).into_response()
}

fn word(reads_only: bool) -> &'static str {
    if reads_only { "read" } else { "write" }
}

/// The body of a login request.
struct Wanted {
    user: String,
    password: String,
    reads_only: bool,
}

impl Wanted {
    fn of(body: &Value) -> Result<Wanted, Answer> {
        let bad = |text: String| Answer::text(StatusCode::BAD_REQUEST, text);
        let fields = body.as_object().ok_or_else(|| bad("the body must be an object".into()))?;
        let mut wanted = Wanted {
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
                "access" => return Err(bad("access is read or write".into())),
                _ => return Err(bad(format!("unknown field {name:?}; there are password, user, access"))),
            }
        }
        Ok(wanted)
    }
}

async fn begin(caller: &Caller<'_>, headers: &HeaderMap, body: Upload) -> Result<Response<Body>, Answer> {
    let shared = caller.shared;
    let parsed = collect_json(shared, headers, body).await?;
    let Wanted { user, password, reads_only } = Wanted::of(&parsed)?;
    let (settings, table) = (shared.settings(), shared.acl.table());
    let refused = |text: &str| Answer::text(StatusCode::FORBIDDEN, text);
    match settings.console {
        ConsoleAccess::Off => return Err(refused("this server has no console (console = off)")),
        ConsoleAccess::Read if !reads_only => {
            return Err(refused("the console of this server only reads (console = read)"));
        }
        _ => {}
    }
    let rights = table.log_in(&settings, user.as_bytes(), password.as_bytes());
    let passwords = table.passwords(&settings, user.as_bytes());
    let Some((rights, passwords)) = rights.zip(passwords) else {
        return Err(Answer::text(StatusCode::UNAUTHORIZED, "the password or the user is wrong"));
    };
    let now = (crate::time::now(), crate::time::since_epoch());
    let begun = shared.tokens.begin(rights.user().clone(), reads_only, passwords, now);
    let (token, login) = begun.map_err(|error| {
        let text = format!("no random bytes from the system: {error}");
        Answer::text(StatusCode::INTERNAL_SERVER_ERROR, text)
    })?;
    let event =
        audit::Event::new("login").with("user", &login.user).with("client", caller.address.to_string());
    shared.audit.add(event.with("protocol", "http"));
    let told = json!({ "token": token, "access": word(reads_only), "user": text(&login.user), "expires": login.ends_ms });
    Ok(Answer::json(StatusCode::CREATED, &told).into_response())
}
