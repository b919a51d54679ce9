//! `/console`: the static files of the web console. They contain no data, so they need no password; the API
//! that they call does.

use super::answer::ShortResponse;
use super::body::Body;
use super::home;
use crate::settings::{ConsoleAccess, ServerSettings};
use bytes::Bytes;
use hyper::header::{
    ALLOW, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, HeaderName, HeaderValue,
    IF_NONE_MATCH, REFERRER_POLICY,
};
use hyper::http::request::Parts;
use hyper::{Method, Response, StatusCode};
use xxhash_rust::xxh3::xxh3_64;

/// The content security policy: the console may load its own files and call its own server, and may never
/// turn text into markup or code.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; \
     base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

/// A file in the `console` directory.
struct File {
    name: &'static str,
    embedded: &'static [u8],
}

macro_rules! files {
    ($($name:literal)*) => {
        &[$(File {
            name: $name,
            embedded: include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/console/", $name)),
        }),*]
    };
}

static FILES: &[File] = files! {
    "index.html"
    "app.css"
    "icon.svg"
    "activity.js"
    "api.js"
    "bytes.js"
    "change.js"
    "chart.js"
    "connection.js"
    "consumers.js"
    "contents.js"
    "create.js"
    "data.js"
    "documents.js"
    "edit.js"
    "elements.js"
    "format.js"
    "history.js"
    "json.js"
    "keys.js"
    "latency.js"
    "live.js"
    "log.js"
    "login.js"
    "losses.js"
    "main.js"
    "namespaces.js"
    "nodes.js"
    "operations.js"
    "overview.js"
    "paging.js"
    "parts.js"
    "past.js"
    "prefix.js"
    "prompt.js"
    "reply.js"
    "route.js"
    "search.js"
    "session.js"
    "shards.js"
    "status.js"
    "text.js"
    "types.js"
    "undo.js"
    "value.js"
    "versions.js"
    "feed.js"
    "standbys.js"
    "summary.js"
    "recent.js"
    "space.js"
    "space-count.js"
    "welcome.js"
    "vendor/htm/standalone.module.js"
    "vendor/uplot/uPlot.iife.min.js"
    "vendor/uplot/uPlot.min.css"
};

/// Whether a path belongs to the console.
pub(super) fn has(path: &str) -> bool {
    path == "/console" || path.starts_with("/console/")
}

/// Serves one of the console's files. `/` redirects browsers to the console.
pub(super) fn answer(settings: &ServerSettings, head: &Parts) -> Result<Response<Body>, ShortResponse> {
    if settings.console == ConsoleAccess::Off {
        let text = "this server has no console (console = off); /v1/openapi.json describes its API";
        return Err(ShortResponse::text(StatusCode::NOT_FOUND, text));
    }
    // The router has already turned `HEAD` into `GET`.
    if head.method != Method::GET {
        let mut answer =
            ShortResponse::text(StatusCode::METHOD_NOT_ALLOWED, "method not allowed; use GET, HEAD");
        answer.header = Some((ALLOW, HeaderValue::from_static("GET, HEAD")));
        return Err(answer);
    }

    let name = match head.uri.path() {
        "/" => return Ok(home::moved("console")),
        "/console" => "index.html",
        // The page refers to its files by relative URLs, which resolve correctly only without the slash.
        "/console/" => return Ok(home::moved("../console")),
        path => path.strip_prefix("/console/").unwrap_or_default(),
    };
    let file = FILES.iter().find(|file| file.name == name);
    let file =
        file.ok_or_else(|| ShortResponse::text(StatusCode::NOT_FOUND, "the console has no such file"))?;

    let bytes = file.bytes();
    let tag = format!("\"{:016x}\"", xxh3_64(&bytes));
    let is_known = |tags: &HeaderValue| tags.to_str().is_ok_and(|tags| tags.contains(&tag));
    let mut response = if head.headers.get_all(IF_NONE_MATCH).iter().any(is_known) {
        let mut response = Response::new(Body::full(""));
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        response
    } else {
        Response::new(Body::full(bytes))
    };

    let headers = response.headers_mut();
    for (header, value) in [
        (CONTENT_TYPE, file.content_type()),
        (CONTENT_SECURITY_POLICY, POLICY),
        (REFERRER_POLICY, "no-referrer"),
        (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
        (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
        // The same address may serve a different release later, so browsers must revalidate the ETag.
        (CACHE_CONTROL, "no-cache"),
    ] {
        headers.insert(header, HeaderValue::from_static(value));
    }
    if let Ok(tag) = HeaderValue::from_str(&tag) {
        headers.insert(ETAG, tag);
    }
    Ok(response)
}

impl File {
    /// The embedded file; in debug builds the one on disk, so that an edit shows at the next reload.
    fn bytes(&self) -> Bytes {
        if cfg!(debug_assertions)
            && let Ok(bytes) = std::fs::read(format!("{}/console/{}", env!("CARGO_MANIFEST_DIR"), self.name))
        {
            return bytes.into();
        }
        Bytes::from_static(self.embedded)
    }

    fn content_type(&self) -> &'static str {
        match self.name.rsplit('.').next() {
            Some("html") => "text/html; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            Some("svg") => "image/svg+xml",
            _ => "text/javascript; charset=utf-8",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sha2::{Digest as _, Sha512};
    use std::collections::BTreeSet;
    use std::path::Path;

    /// The size limit for all files together, because a browser loads them all at once, even on a slow
    /// connection.
    const BYTES_MAX: usize = 320 << 10;

    /// The hashes of the libraries as published on npm (htm 3.1.1 with Preact, uPlot 1.6.32), to detect
    /// modifications.
    const VENDORED: &[(&str, &str)] = &[
        (
            "vendor/htm/standalone.module.js",
            "023016453045a09419cc89c26a5daaca0116171baf7d0b4991b92f14065a66ff72202c30c7191fa2ced3ecbe039d1eaabc8b2083ed67b23ca8722e4d48ac8fdc",
        ),
        (
            "vendor/uplot/uPlot.iife.min.js",
            "8df9b8c2bc60abbdd95c5cf260f46681f41def2623b6c1f9ed2cdf823a62797e2b8277c700c01926043560b4ec73a1ce5fed6d9c68e7905b9eadb73ca08da626",
        ),
        (
            "vendor/uplot/uPlot.min.css",
            "c57618bc6a0fa8e8e13309299315930efec7be5cab93212acdce14485aff66d0580bb7a4944dc33410dc72a88c8f657344a49f7d9cdea9545c91d633271f6a7d",
        ),
    ];

    fn names_in(folder: &Path, prefix: &str, names: &mut BTreeSet<String>) {
        for entry in std::fs::read_dir(folder).unwrap() {
            let entry = entry.unwrap();
            let name = format!("{prefix}{}", entry.file_name().to_str().unwrap());
            if entry.path().is_dir() {
                names_in(&entry.path(), &format!("{name}/"), names);
            } else {
                names.insert(name);
            }
        }
    }

    #[test]
    fn all_files_are_served_and_small() {
        let mut there = BTreeSet::new();
        names_in(&Path::new(env!("CARGO_MANIFEST_DIR")).join("console"), "", &mut there);
        // Type declarations and licences are not served: they are only for people who read the source.
        there
            .retain(|name| !name.ends_with(".d.ts") && !name.ends_with(".json") && !name.contains("LICENSE"));
        assert_eq!(FILES.iter().map(|file| file.name.to_owned()).collect::<BTreeSet<_>>(), there);
        let bytes: usize = FILES.iter().map(|file| file.embedded.len()).sum();
        assert!(bytes <= BYTES_MAX, "{bytes} bytes");
    }

    /// Without preloading, the browser discovers a module only from its importer, which costs one round trip
    /// after another.
    #[test]
    fn the_page_preloads_all_modules() {
        let page = FILES.iter().find(|file| file.name == "index.html").map(|file| file.embedded).unwrap();
        let page = std::str::from_utf8(page).unwrap();
        let named: BTreeSet<&str> = page
            .lines()
            .filter_map(|line| {
                line.strip_prefix(r#"<link rel="modulepreload" href="console/"#)?.strip_suffix(r#"">"#)
            })
            .chain(["main.js", "vendor/uplot/uPlot.iife.min.js"])
            .collect();
        let modules = FILES.iter().map(|file| file.name).filter(|name| name.ends_with(".js"));
        assert_eq!(named, modules.collect());
    }

    #[test]
    fn vendored_libraries_are_unmodified() {
        let vendored = FILES.iter().filter(|file| file.name.starts_with("vendor/"));
        for file in vendored {
            let hash: String =
                Sha512::digest(file.embedded).iter().map(|byte| format!("{byte:02x}")).collect();
            assert!(VENDORED.contains(&(file.name, &hash)), "{}: {hash}", file.name);
        }
    }
}
