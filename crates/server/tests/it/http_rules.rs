//! Tests of the rules that apply to all HTTP routes: cross-origin requests, methods, conditional requests,
//! parameters and bodies.

use crate::client::{TestServer, start_with};
use crate::http::ask;
use crate::openapi::Api;
use serde_json::{Value, json};

/// Replaces the variable segments of a documented path.
fn real(path: &str) -> String {
    path.replace("{namespace}", "0").replace("{key}", "k").replace("{name}", "n1")
}

fn status(server: &TestServer, line: &str, headers: &str) -> u16 {
    ask(server, line, headers, b"").0
}

// Regression: a browser adds the stored password to a form submitted from another origin, so any web page
// could drain a node or take a backup.
#[test]
fn every_route_rejects_cross_origin_writes() {
    let document = Api::new().document;
    let paths = document["paths"].as_object().unwrap().keys();
    // The paths of the OpenAPI document cover all routes; a unit test of the router checks that.
    let paths: Vec<String> = paths.map(|path| real(path)).chain(["/".into(), "/nowhere".into()]).collect();
    for password in [None, Some("secret")] {
        let server = start_with(|settings| settings.requirepass = password.map(str::to_owned));
        for path in &paths {
            for method in ["POST", "PUT", "DELETE", "PATCH"] {
                for sign in ["Origin: https://evil.example", "Origin: null", "Sec-Fetch-Site: cross-site"] {
                    let headers = format!("Authorization: Bearer secret\r\n{sign}\r\n");
                    let line = format!("{method} {path}");
                    assert_eq!(status(&server, &line, &headers), 403, "{line}, {sign}, {password:?}");
                }
            }
            let strange = status(&server, &format!("GET {path}"), "");
            let is_open = ["/healthz", "/readyz", "/primaryz"].contains(&path.as_str());
            assert_eq!(strange == 401, password.is_some() && !is_open, "GET {path}, {password:?}");
        }
        let own =
            "Authorization: Bearer secret\r\nOrigin: http://localhost\r\nSec-Fetch-Site: same-origin\r\n";
        assert_eq!(status(&server, "PUT /v1/ns/0/keys/k", own), 200);
    }
}

#[test]
fn head_is_get_without_the_body() {
    let api = Api::new();
    assert_eq!(api.ask("PUT /v1/ns/0/keys/k", "", b"value").status, 200);
    for path in ["/v1/ns/0/keys/k", "/get?key=k", "/v1/ns", "/v1/openapi.json", "/healthz", "/get?key=none"] {
        let (code, head, body) = ask(&api.server, &format!("GET {path}"), "", b"");
        let (head_code, its_head, nothing) = ask(&api.server, &format!("HEAD {path}"), "", b"");
        assert_eq!((head_code, nothing.len()), (code, 0), "{path}");
        let length = format!("content-length: {}", body.len());
        assert!(head.contains(&length) && its_head.contains(&length), "{path}: {its_head}");
    }
    let (code, head, _) = ask(&api.server, "PUT /v1/ns", "", b"");
    assert!(code == 405 && head.contains("allow: get, head"), "{head}");
}

#[test]
fn conditions_take_lists_and_foreign_tags() {
    let api = Api::new();
    let key = "/v1/ns/0/keys/k";
    let put = |headers: &str| api.ask(&format!("PUT {key}"), headers, b"v");
    let first = put("If-None-Match: \"abc\"\r\n");
    assert_eq!(first.status, 200);
    let tag = first.header("etag").unwrap().to_owned();
    assert_eq!(put("If-Match: \"abc\"\r\n").status, 412);
    assert_eq!(put(&format!("If-None-Match: \"1\", {tag}\r\n")).status, 412);
    assert_eq!(put(&format!("If-Match: W/{tag}\r\n")).status, 412);
    let second = put(&format!("If-Match: \"1\", {tag}\r\n"));
    let now = second.header("etag").unwrap().to_owned();
    assert!(second.status == 200 && now != tag);
    let get = |headers: &str| api.ask(&format!("GET {key}"), headers, b"").status;
    assert_eq!(get("If-None-Match: \"abc\"\r\n"), 200);
    assert_eq!(get(&format!("If-None-Match: \"abc\", W/{now}\r\n")), 304);
    assert_eq!(get(&format!("If-Match: \"abc\", {now}\r\n")), 200);
    let delete = |headers: &str| api.ask(&format!("DELETE {key}"), headers, b"").status;
    assert_eq!((delete("If-None-Match: *\r\n"), delete(&format!("If-Match: {tag}, \"x\"\r\n"))), (412, 412));
    assert_eq!((delete(&format!("If-Match: {now}, \"x\"\r\n")), get("")), (200, 404));
}

// Regression: `/set` created three keys from the object that `/get` returns.
#[test]
fn a_get_response_can_be_modified_and_written_back() {
    let api = Api::new();
    assert_eq!(api.json("POST /set", &json!({"name": "Ada"})).status, 200);
    let mut entry = api.ask("GET /get?key=name", "", b"").json();
    entry["value"] = "Grace".into();
    let done = api.json("POST /set", &entry);
    assert_eq!(done.status, 200, "{}", done.json());
    let now = api.ask("GET /get?key=name", "", b"").json();
    assert_eq!((&now["value"], &now["version"]), (&json!("Grace"), &done.json()["versions"]["name"]));
    let late = api.json("POST /set", &entry);
    assert_eq!((late.status, &late.json()["version"]), (412, &now["version"]));
    assert_eq!(api.status("GET /get?key=value"), 404);
    assert_eq!(api.ask("DELETE /del?key=name", "", b"").json(), json!({"deleted": 1}));
}

#[test]
fn errors_of_the_json_api_are_json() {
    let guarded = start_with(|settings| settings.requirepass = Some("secret".to_owned()));
    for path in ["/get?key=a", "/v1/ns"] {
        let (code, head, body) = ask(&guarded, &format!("GET {path}"), "", b"");
        assert!(code == 401 && head.contains("www-authenticate: basic"), "{head}");
        assert!(serde_json::from_slice::<Value>(&body).unwrap()["error"].is_string());
    }
    let api = Api::new();
    for line in ["GET /get", "GET /get?kye=a", "PUT /get", "DELETE /del", "POST /set?ttl=5", "POST /set"] {
        assert!(api.ask(line, "", b"").json()["error"].is_string(), "{line}");
    }
    let many: Value =
        (0..10_001).map(|key| (key.to_string(), "".into())).collect::<serde_json::Map<_, _>>().into();
    assert_eq!(api.json("POST /set", &many).status, 413);
}

// Regression: `?ttl=5` was ignored, and the value never expired.
#[test]
fn unknown_parameters_are_refused_and_an_empty_cursor_is_the_first_page() {
    let api = Api::new();
    for line in ["PUT /v0/entity?id=a&ttl=5", "GET /v0/entities?start=a&limit=5", "POST /v1/backup?full=1"] {
        assert_eq!(status(&api.server, line, ""), 400, "{line}");
    }
    let (_, _, text) = ask(&api.server, "GET /v0/entities?strat=a", "", b"");
    assert!(String::from_utf8(text).unwrap().contains("did you mean \"start\"?"));
    assert_eq!(api.status("GET /v1/ns/0/keys?cursor="), 200);
    assert_eq!(status(&api.server, "GET /metrics?name=x", ""), 200, "scrapers have parameters of their own");
    // All documented parameters are accepted.
    for (path, item) in api.document["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap().iter().filter(|(name, _)| *name != "parameters")
        {
            let all = [&item["parameters"], &operation["parameters"]]
                .into_iter()
                .filter_map(Value::as_array)
                .flatten();
            for parameter in all.map(|parameter| api.target(parameter)).filter(|one| one["in"] == "query") {
                let (name, path) = (parameter["name"].as_str().unwrap(), real(path));
                let line = format!("{} {path}?{name}=", method.to_uppercase());
                let (_, _, answer) = ask(&api.server, &line, "", b"");
                assert!(!String::from_utf8_lossy(&answer).contains("unknown parameter"), "{line}");
            }
        }
    }
}

#[test]
fn browsers_get_the_console_and_other_clients_the_list_of_paths() {
    // The console's files are served without a password, while all other paths still require it.
    for password in [None, Some("secret")] {
        let server = start_with(|settings| settings.requirepass = password.map(str::to_owned));
        let (code, head, _) = ask(&server, "GET /", "Accept: text/html,*/*;q=0.8\r\n", b"");
        assert!(code == 302 && head.contains("location: console\r\n"), "{head}");
        let (code, head, page) = ask(&server, "GET /console", "", b"");
        let page = String::from_utf8(page).unwrap();
        assert!(code == 200 && head.contains("content-type: text/html") && page.contains("console/main.js"));
        for guard in
            ["default-src 'none'", "frame-ancestors 'none'", "require-trusted-types-for 'script'", "nosniff"]
        {
            assert!(head.contains(guard), "{guard}: {head}");
        }
        let tag = head.lines().find_map(|line| line.strip_prefix("etag: ")).unwrap();
        let (code, _, nothing) = ask(&server, "GET /console", &format!("If-None-Match: {tag}\r\n"), b"");
        assert_eq!((code, nothing.len()), (304, 0));
        assert_eq!(status(&server, "GET /console/main.js", ""), 200);
        assert_eq!(status(&server, "GET /console/", ""), 302);
        assert_eq!(status(&server, "POST /console", ""), 405);
        for none in ["/console/other.js", "/console/../Cargo.toml", "/console/%2e%2e/Cargo.toml"] {
            assert_eq!(status(&server, &format!("GET {none}"), ""), 404, "{none}");
        }
        let off = start_with(|settings| {
            settings.requirepass = password.map(str::to_owned);
            settings.console = kvorum_server::ConsoleAccess::Off;
        });
        for path in ["/console", "/console/main.js"] {
            assert_eq!(status(&off, &format!("GET {path}"), ""), 404, "{path}");
        }
        let (code, _, list) = ask(&server, "GET /", "Accept: */*\r\n", b"");
        let list = String::from_utf8(list).unwrap();
        assert!(if password.is_some() { code == 401 } else { code == 404 && list.contains("/v0/entities") });
    }
}
