//! The API below `/v1`. Each response is checked against the server's OpenAPI document.

use crate::client::{TestServer, start, start_with};
use crate::http::ask;
use kvorum_server::ServerSettings;
use serde::de::{Deserialize, Deserializer, Error as _, MapAccess, SeqAccess, Visitor};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fmt;

/// A server and its OpenAPI document.
pub(crate) struct Api {
    pub(crate) server: TestServer,
    pub(crate) document: Value,
}

pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) head: String,
    pub(crate) body: Vec<u8>,
}

impl Answer {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap()
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| line.strip_prefix(&format!("{name}: ")))
    }
}

impl Api {
    pub(crate) fn new() -> Api {
        Api::with(|_| {})
    }

    pub(crate) fn with(change: impl FnOnce(&mut ServerSettings)) -> Api {
        let server = start_with(change);
        let document = serde_json::from_slice(&ask(&server, "GET /v1/openapi.json", "", b"").2).unwrap();
        Api { server, document }
    }

    /// Sends a request and checks that the document describes its path, method, status and
    /// response.
    pub(crate) fn ask(&self, line: &str, headers: &str, body: &[u8]) -> Answer {
        let (status, head, body) = ask(&self.server, line, headers, body);
        let (method, target) = line.split_once(' ').unwrap();
        let template = self.template(target.split('?').next().unwrap());
        let method = method.to_ascii_lowercase();
        let operation = &self.document["paths"][template][&method];
        let known = if operation.is_null() && status == 405 {
            let operations = self.document["paths"][template].as_object().unwrap();
            operations.values().find(|operation| operation["responses"].is_object()).unwrap()
        } else {
            operation
        };
        let response = self.target(&known["responses"][status.to_string()]);
        assert!(response.is_object(), "{line}: {status} is not documented for {template}");
        let answer = Answer { status, head, body };
        if let Some((kind, content)) = response["content"].as_object().and_then(|kinds| kinds.iter().next()) {
            let given = answer.header("content-type").unwrap_or_default();
            assert!(given.starts_with(kind), "{line}: {given} instead of {kind}");
            if content["schema"].is_object() {
                self.check(&content["schema"], &answer.json(), line);
            }
        }
        for (name, _) in response["headers"].as_object().into_iter().flatten() {
            let optional = name != "ETag" || status == 412;
            assert!(optional || answer.header("etag").is_some(), "{line}: no {name}");
        }
        answer
    }

    pub(crate) fn json(&self, line: &str, body: &Value) -> Answer {
        self.ask(line, "Content-Type: application/json\r\n", body.to_string().as_bytes())
    }

    pub(crate) fn status(&self, line: &str) -> u16 {
        self.ask(line, "", b"").status
    }

    /// The documented path that matches a real one.
    fn template(&self, path: &str) -> &str {
        let all = self.document["paths"].as_object().unwrap().keys();
        let is_of = |template: &&String| {
            let mut parts = path.splitn(template.split('/').count(), '/');
            let fits = |wanted: &str, part: &str| {
                part == wanted || wanted == "{key}" || wanted.starts_with('{') && !part.contains('/')
            };
            template.split('/').all(|wanted| parts.next().is_some_and(|part| fits(wanted, part)))
        };
        all.into_iter().find(is_of).unwrap_or_else(|| panic!("{path} is no path of the document"))
    }

    /// Resolves a reference; returns anything else as it is.
    pub(crate) fn target<'d>(&'d self, value: &'d Value) -> &'d Value {
        let Some(name) = value["$ref"].as_str() else { return value };
        let target = self.document.pointer(name.strip_prefix('#').unwrap());
        target.unwrap_or_else(|| panic!("{name} is not there"))
    }

    /// Validates a value, for the part of JSON Schema that the document uses.
    fn check(&self, schema: &Value, value: &Value, at: &str) {
        let schema = self.target(schema);
        let kinds: Vec<&str> = match &schema["type"] {
            Value::String(kind) => vec![kind],
            Value::Array(kinds) => kinds.iter().map(|kind| kind.as_str().unwrap()).collect(),
            _ => panic!("{at}: a schema without a type"),
        };
        let kind = match value {
            Value::Null => "null",
            Value::Bool(_) => "boolean",
            Value::Number(number) if number.is_i64() || number.is_u64() => "integer",
            Value::Number(_) => "number",
            Value::String(_) => "string",
            Value::Array(_) => "array",
            Value::Object(_) => "object",
        };
        assert!(kinds.contains(&kind), "{at}: {value} is {kind}, not {kinds:?}");
        if let Some(choices) = schema["enum"].as_array() {
            assert!(choices.contains(value), "{at}: {value} is none of {choices:?}");
        }
        if schema["pattern"] == "^[0-9]+$" {
            let text = value.as_str().unwrap();
            assert!(!text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()), "{at}: {text}");
        }
        for element in value.as_array().into_iter().flatten() {
            self.check(&schema["items"], element, at);
        }
        let Some(fields) = value.as_object() else { return };
        for required in schema["required"].as_array().into_iter().flatten() {
            assert!(fields.contains_key(required.as_str().unwrap()), "{at}: no {required} in {value}");
        }
        for (name, field) in fields {
            let named = &schema["properties"][name];
            let known = if named.is_object() { named } else { &schema["additionalProperties"] };
            assert!(known.is_object(), "{at}: {name} is not documented");
            self.check(known, field, &format!("{at} {name}"));
        }
    }
}

#[test]
fn namespaces_are_created_changed_and_dropped() {
    let api = Api::new();
    let all = api.ask("GET /v1/ns", "", b"").json();
    assert_eq!(all["namespaces"].as_array().unwrap().len(), 17);
    assert_eq!(all["namespaces"][16]["name"], "entity");
    let made = api.json("PUT /v1/ns/users", &json!({"shards": 4, "durability": "written"}));
    assert_eq!((made.status, &made.json()["shards"]), (201, &json!(4)));
    let changed = api.json("PUT /v1/ns/users", &json!({"history": "1h", "replication": 5}));
    assert_eq!((changed.status, &changed.json()["history"]), (200, &json!("1h")));
    assert_eq!(api.ask("GET /v1/ns/users", "", b"").json()["durability"], "written");
    let again = api.json("PUT /v1/ns/users", &changed.json());
    assert_eq!((again.status, again.json()), (200, changed.json()), "what GET gives can be put");
    assert_eq!(api.json("PUT /v1/ns/users", &json!({"events": "KEg$"})).json()["events"], "g$KE");
    assert_eq!(api.json("PUT /v1/ns/users", &json!({"events": "off"})).json()["events"], Value::Null);
    assert_eq!(api.json("PUT /v1/ns/users", &json!({"shards": 8})).status, 409);
    assert_eq!(api.json("PUT /v1/ns/users", &json!({"mode": "available"})).status, 409);
    for bad in [json!({"colour": "red"}), json!({"shards": 0}), json!({"history": true}), json!([])] {
        assert_eq!(api.json("PUT /v1/ns/others", &bad).status, 400, "{bad}");
    }
    assert_eq!(api.json("PUT /v1/ns/256", &json!({})).status, 400);
    assert_eq!(api.ask("PUT /v1/ns/plain", "", b"").status, 201, "no body: the defaults");
    assert_eq!(api.ask("PUT /v1/ns/plain", "", b"{}").status, 415);
    assert_eq!(api.status("GET /v1/ns/missing"), 404);
    assert_eq!(api.ask("PUT /v1/ns/plain", "If-None-Match: *\r\n", b"").status, 412);
    assert_eq!(api.ask("PUT /v1/ns/missing", "If-Match: *\r\n", b"").status, 412);
    assert_eq!(api.status("POST /v1/ns/users"), 405);
    assert_eq!(api.status("DELETE /v1/ns/entity"), 400);
    let mut client = api.server.connect();
    assert_eq!(client.call("SELECT users"), "+OK|");
    assert_eq!(client.call("SET a 1"), "+OK|");
    assert_eq!(api.status("DELETE /v1/ns/users"), 200);
    assert_eq!(api.status("DELETE /v1/ns/users"), 404);
    assert_eq!(client.call("GET a"), "-ERR there is no namespace users any more: it was dropped|");
}

#[test]
fn versions_are_used_as_etags() {
    let api = Api::new();
    let key = "/v1/ns/0/keys/a%2Fb%00c";
    assert_eq!(api.status(&format!("GET {key}")), 404);
    let put = api.ask(&format!("PUT {key}"), "If-None-Match: *\r\n", &[0, 255]);
    let version = put.json()["version"].as_str().unwrap().to_owned();
    assert_eq!(put.header("etag").unwrap(), format!("\"{version}\""));
    let conflict = api.ask(&format!("PUT {key}"), "If-None-Match: *\r\n", b"x");
    assert_eq!((conflict.status, conflict.json()["version"].as_str()), (412, Some(version.as_str())));
    let got = api.ask(&format!("GET {key}"), "", b"");
    assert_eq!((got.body.as_slice(), got.header("kvorum-label")), (&[0, 255][..], Some("stable")));
    let tag = format!("If-None-Match: W/\"7\", \"{version}\"\r\n");
    let same = api.ask(&format!("GET {key}"), &tag, b"");
    assert_eq!((same.status, same.body.len()), (304, 0));
    assert_eq!(api.ask(&format!("GET {key}"), "If-Match: \"7\"\r\n", b"").status, 412);
    let matching = format!("If-Match: \"{version}\"\r\nKvorum-TTL-Ms: 100000\r\n");
    let next = api.ask(&format!("PUT {key}"), &matching, b"two");
    assert_eq!(next.status, 200);
    let left: u64 = api.ask(&format!("GET {key}"), "", b"").header("kvorum-ttl-ms").unwrap().parse().unwrap();
    assert!((1..=100_000).contains(&left));
    assert_eq!(api.ask(&format!("PUT {key}"), &matching, b"three").status, 412);
    assert_eq!(api.ask(&format!("DELETE {key}"), &matching, b"").status, 412);
    let now = format!("If-Match: {}\r\n", next.header("etag").unwrap());
    assert_eq!(api.ask(&format!("DELETE {key}"), &now, b"").json()["deleted"], 1);
    assert_eq!(api.ask(&format!("DELETE {key}"), "", b"").json()["deleted"], 0);
    assert_eq!(api.ask(&format!("DELETE {key}"), "If-Match: *\r\n", b"").status, 412);
    assert_eq!(api.ask(&format!("PUT {key}"), "If-Match: *\r\n", b"x").status, 412);
    for bad in [
        "If-Match: 7\r\n",
        "If-None-Match: \"7\r\n",
        "Kvorum-TTL-Ms: 0\r\n",
        "If-Match: \"1\", \"2\"\r\nIdempotency-Key: i\r\n",
    ] {
        assert_eq!(api.ask(&format!("PUT {key}"), bad, b"x").status, 400, "{bad}");
    }
    assert_eq!(api.ask(&format!("PUT {key}"), "If-Match: *\r\nIf-None-Match: *\r\n", b"x").status, 412);
    for bad in ["ttl=5", "read=never", "durability=x", "ack=0", "ack=x"] {
        assert_eq!(api.status(&format!("GET {key}?{bad}")), 400, "{bad}");
    }
    assert_eq!(api.ask(&format!("PUT {key}?durability=synced&read=follower"), "", b"x").status, 200);
    assert_eq!(api.status("GET /v1/ns/missing/keys/a"), 404);
    assert_eq!(api.status(&format!("POST {key}")), 405);
}

#[test]
fn an_available_namespace_has_etags_too() {
    let api = Api::new();
    assert_eq!(api.json("PUT /v1/ns/free", &json!({"mode": "available", "conflicts": "keep"})).status, 201);
    let put = api.ask("PUT /v1/ns/free/keys/a?ack=1&from=1", "Kvorum-TTL-Ms: 100000\r\n", b"1");
    let tag = format!("If-Match: {}\r\n", put.header("etag").unwrap());
    let got = api.ask("GET /v1/ns/free/keys/a", "", b"");
    assert!(got.body == b"1" && got.header("kvorum-ttl-ms").is_some());
    assert_eq!(api.ask("PUT /v1/ns/free/keys/a", &tag, b"2").status, 200);
    assert_eq!(api.ask("PUT /v1/ns/free/keys/a", &tag, b"3").status, 412);
    assert_eq!(
        api.ask("PUT /v1/ns/free/keys/a", "If-Match: *\r\n", b"3").status,
        400,
        "reads before it writes"
    );
    let batch = json!({"operations": [{"op": "put", "key": "a", "value": "1"}]});
    assert_eq!(api.json("POST /v1/ns/free/batch", &batch).status, 400);
}

#[test]
fn listings_have_a_prefix_and_a_cursor() {
    let api = Api::new();
    let mut client = api.server.connect();
    for number in 0..50 {
        assert_eq!(client.call(&format!("SET user:{number} x")), "+OK|");
        assert_eq!(client.call(&format!("SET use*:{number} x")), "+OK|");
    }
    client.send(b"SET \"user\\xff\" x\r\n");
    assert_eq!(client.reply(), "+OK|");
    let (mut keys, mut cursor, mut pages) = (BTreeSet::new(), String::new(), 0);
    loop {
        let page = api.ask(&format!("GET /v1/ns/0/keys?prefix=user&limit=7{cursor}"), "", b"").json();
        for key in page["keys"].as_array().unwrap() {
            assert!(keys.insert(key.to_string()), "{key} came twice");
        }
        pages += 1;
        let Some(next) = page["cursor"].as_str() else { break };
        cursor = format!("&cursor={next}");
    }
    assert!(keys.len() == 51 && keys.contains("{\"key_base64\":\"dXNlcv8=\"}"), "{keys:?}");
    assert!(pages >= 51 / 7);
    let starred = api.ask("GET /v1/ns/0/keys?prefix=use*", "", b"").json();
    assert_eq!(starred["keys"].as_array().unwrap().len(), 50);
    assert_eq!(api.ask("GET /v1/ns/1/keys", "", b"").json(), json!({"keys": [], "cursor": null}));
    for bad in ["limit=0", "limit=x", "limit=10001", "cursor=x", "cursor=18446744073709551616"] {
        assert_eq!(api.status(&format!("GET /v1/ns/0/keys?{bad}")), 400, "{bad}");
    }
    assert_eq!(api.status("GET /v1/ns/missing/keys"), 404);
    assert_eq!(api.status("PUT /v1/ns/0/keys"), 405);
}

#[test]
fn a_batch_is_all_or_nothing() {
    let api = Api::new();
    let batch = |operations: Value| api.json("POST /v1/ns/0/batch", &json!({ "operations": operations }));
    let done = batch(json!([
        {"op": "put", "key": "a", "value": "1"},
        {"op": "put", "key_base64": "/w==", "value_base64": "/g==", "ttl_ms": 100_000},
        {"op": "get", "key_base64": "/w=="},
        {"op": "get", "key": "none"},
        {"op": "delete", "key": "none"},
    ]));
    let results = done.json()["results"].clone();
    assert_eq!(results[2]["value_base64"], "/g==");
    assert_eq!((&results[3]["version"], results[3].get("value")), (&json!("0"), None));
    assert_eq!(results[4]["deleted"], 0);
    let version = results[0]["version"].clone();
    let refused = batch(json!([
        {"op": "put", "key": "b", "value": "1", "if_version": "0"},
        {"op": "delete", "key": "a", "if_version": "7"},
    ]));
    assert_eq!(refused.status, 412);
    assert_eq!(refused.json()["conflicts"], json!([{"index": 1, "version": version}]));
    assert_eq!(api.status("GET /v1/ns/0/keys/b"), 404, "nothing of it happened");
    let done = batch(json!([
        {"op": "put", "key": "b", "value": "1", "if_version": "0"},
        {"op": "delete", "key": "a", "if_version": version},
    ]));
    assert_eq!((done.status, &done.json()["results"][1]["deleted"]), (200, &json!(1)));
    for bad in [
        json!([{"op": "move", "key": "a"}]),
        json!([{"op": "put", "key": "a"}]),
        json!([{"op": "get", "key": "a", "value": "1"}]),
        json!([{"op": "get"}]),
        json!([{"op": "get", "key": 7}]),
        json!([{"op": "get", "key": "a", "key_base64": "YQ=="}]),
        json!([{"op": "get", "key_base64": "?"}]),
        json!([{"op": "get", "key": "a", "if_version": 7}]),
        json!([{"op": "get", "key": "a", "colour": "red"}]),
        json!(7),
    ] {
        assert_eq!(batch(bad.clone()).status, 400, "{bad}");
    }
    assert_eq!(api.ask("POST /v1/ns/0/batch", "", b"{}").status, 415);
    assert_eq!(api.json("POST /v1/ns/missing/batch", &json!({})).status, 404);
    assert_eq!(api.status("GET /v1/ns/0/batch"), 405);
}

#[test]
fn the_openapi_document_is_consistent() {
    let api = Api::new();
    let text = api.document.to_string();
    for name in text.split("\"#").skip(1).map(|rest| rest.split('"').next().unwrap()) {
        assert!(api.document.pointer(name).is_some(), "{name} is not there");
    }
    for (path, item) in api.document["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap().iter().filter(|(name, _)| *name != "parameters")
        {
            assert!(operation["summary"].as_str().unwrap().ends_with('.'), "{method} {path}");
        }
    }
    let status = api.ask("GET /v1/status?scope=cluster", "", b"").json();
    assert_eq!((&status["mode"], &status["ready"]), (&json!("standalone"), &json!(true)), "{status}");
    assert_eq!((&status["problems"], status.get("cluster")), (&json!([]), None), "{status}");
    assert_eq!((api.status("GET /v1/status?scope=world"), api.status("PUT /v1/status")), (400, 405));
    assert_eq!(api.status("GET /v1/cluster"), 404, "a node alone");
    assert_eq!(api.status("PUT /v1/cluster"), 405);
    assert_eq!(api.status("GET /v1/cluster/verify"), 404, "a node alone");
    assert_eq!(api.status("PUT /v1/cluster/verify"), 405);
    assert_eq!(api.status("POST /v1/cluster/nodes/n1/drain"), 404, "a node alone");
    assert_eq!(api.status("DELETE /v1/cluster/nodes/n1/drain"), 404, "a node alone");
    assert_eq!(api.status("PUT /v1/cluster/nodes/n1/drain"), 405);
    assert_eq!(api.status("DELETE /v1/cluster/nodes/n1"), 404, "a node alone");
    assert_eq!(api.status("PUT /v1/cluster/nodes/n1"), 405);
    assert_eq!(ask(&api.server, "GET /v1/cluster/nothing", "", b"").0, 404);
    assert_eq!(api.status("PUT /v1/openapi.json"), 405);
    assert_eq!(api.status("GET /v1/openapi.json"), 200);
    assert_eq!(ask(&api.server, "GET /v1/ns/0/nothing", "", b"").0, 404);
    assert_eq!(ask(&api.server, "GET /v1/nsx", "", b"").0, 404);
}

#[test]
fn a_request_with_an_idempotency_key_is_executed_once() {
    let api = Api::new();
    let twice = |line: &str, headers: &str, body: &[u8]| {
        let one = api.ask(line, headers, body);
        let other = api.ask(line, headers, body);
        assert_eq!((one.status, &one.body), (other.status, &other.body), "{line}");
        one
    };
    let put = twice("PUT /v1/ns/0/keys/k", "Idempotency-Key: put-1\r\n", b"v");
    let tag = format!("If-Match: {}\r\n", put.header("etag").unwrap());
    // Without the idempotency key, the repeated request would fail `If-Match`, because the first one has
    // changed the version.
    let next = twice("PUT /v1/ns/0/keys/k", &format!("{tag}Idempotency-Key: put-2\r\n"), b"w");
    assert_eq!(next.status, 200);
    assert_eq!(api.ask("PUT /v1/ns/0/keys/k", &tag, b"w").status, 412);
    assert_eq!(api.ask("PUT /v1/ns/0/keys/k", "Idempotency-Key: put-1\r\n", b"other").status, 400);
    // Reusing an idempotency key for a different request is refused even if that request goes to another
    // shard.
    for other in 0..20 {
        let key = format!("PUT /v1/ns/0/keys/other{other}");
        assert_eq!(api.ask(&key, "Idempotency-Key: put-1\r\n", b"v").status, 400);
        assert_eq!(api.status(&format!("GET /v1/ns/0/keys/other{other}")), 404);
    }
    assert_eq!(api.ask("PUT /v1/ns/1/keys/k", "Idempotency-Key: put-1\r\n", b"v").status, 400);
    let listed = api.ask("GET /v1/ns/0/keys", "", b"").json();
    assert_eq!(listed["keys"].as_array().unwrap().len(), 1, "an id leaves no key: {listed}");
    let deleted = twice("DELETE /v1/ns/0/keys/k", "Idempotency-Key: delete\r\n", b"");
    assert_eq!(deleted.json()["deleted"], 1);
    let batch = json!({"operations": [
        {"op": "put", "key": "a", "value": "1", "if_version": "0"},
        {"op": "put", "key": "b", "value": "2", "if_version": "0"},
    ]});
    let headers = "Content-Type: application/json\r\nIdempotency-Key: batch\r\n";
    assert_eq!(twice("POST /v1/ns/0/batch", headers, batch.to_string().as_bytes()).status, 200);
    let headers = "Content-Type: application/json\r\nIdempotency-Key: set\r\n";
    assert_eq!(twice("POST /set", headers, br#"{"a": "3", "b": "4"}"#).status, 200);
    assert_eq!(api.ask("POST /set", headers, br#"{"a": "3", "b": "5"}"#).status, 400, "another request");
    let entry = api.ask("GET /get?key=a", "", b"").body;
    // Without the idempotency key, the repeated request would fail its version check, because the first one
    // has changed the version.
    assert_eq!(twice("POST /set", &headers.replace("set", "back"), &entry).status, 200);
    assert_eq!(twice("DELETE /del?key=a", "Idempotency-Key: gone\r\n", b"").json()["deleted"], 1);
    let long = format!("Idempotency-Key: {}\r\n", "x".repeat(129));
    assert_eq!(api.ask("PUT /v1/ns/0/keys/k", &long, b"v").status, 400);
}

/// JSON without duplicate names in any object.
struct Unique;

impl<'de> Deserialize<'de> for Unique {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Unique, D::Error> {
        from.deserialize_any(Unique)
    }
}

impl<'de> Visitor<'de> for Unique {
    type Value = Unique;

    fn expecting(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str("JSON with each name once")
    }

    fn visit_str<E>(self, _: &str) -> Result<Unique, E> {
        Ok(Unique)
    }

    fn visit_bool<E>(self, _: bool) -> Result<Unique, E> {
        Ok(Unique)
    }

    fn visit_u64<E>(self, _: u64) -> Result<Unique, E> {
        Ok(Unique)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Unique, A::Error> {
        while items.next_element::<Unique>()?.is_some() {}
        Ok(Unique)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Unique, A::Error> {
        let mut names = BTreeSet::new();
        while let Some(name) = fields.next_key::<String>()? {
            fields.next_value::<Unique>()?;
            if let Some(twice) = names.replace(name) {
                return Err(A::Error::custom(format!("{twice} is there twice")));
            }
        }
        Ok(Unique)
    }
}

/// Regression: two responses had the same name, and parsers used the second description for both.
#[test]
fn the_openapi_document_has_no_duplicate_names() {
    assert!(serde_json::from_str::<Unique>(r#"{"a": 1, "b": [{"c": 1, "c": 2}]}"#).is_err());
    let text = ask(&start(), "GET /v1/openapi.json", "", b"").2;
    serde_json::from_slice::<Unique>(&text).unwrap();
}

#[test]
fn any_command_is_executed_over_http() {
    let api = Api::new();
    let path = "POST /v1/ns/0/commands";
    let replies = |commands: Value| api.json(path, &commands).json()["replies"].clone();
    let commands = json!([
        ["SET", "a", 5], ["INCR", "a"], ["GET", "none"], ["LPUSH", "a", "x"], ["NOSUCH"],
        ["SET", {"base64": "/w=="}, {"base64": "/w=="}], ["GET", {"base64": "/w=="}], ["SET", "big", "9007199254740993"], ["INCR", "big"],
        ["HSET", "h", "f", "v"], ["HGETALL", "h"],
    ]);
    let wrong_type = "WRONGTYPE Operation against a key holding the wrong kind of value";
    let unknown = "ERR unknown command 'NOSUCH', with args beginning with: ";
    let wanted = json!([
        "OK", 6, null, {"error": wrong_type}, {"error": unknown},
        "OK", {"base64": "/w=="}, "OK", {"integer": "9007199254740994"}, 1, [["f", "v"]],
    ]);
    assert_eq!(replies(commands), wanted);
    let commands = json!([
        ["SELECT", 3],
        ["SET", "a", 1],
        ["MULTI"],
        ["INCR", "a"],
        ["PING"],
        ["EXEC"],
        ["SELECT", 0],
        ["GET", "a"],
        ["CONFIG", "GET", "port"],
        ["SUBSCRIBE", "c"],
        ["WATCH", "a"],
        ["PUBLISH", "c", "x"],
        ["MULTI"],
        ["NOSUCH"],
        ["EXEC"],
    ]);
    let answered = replies(commands);
    assert_eq!(answered[5], json!([2, "PONG"]));
    assert_eq!(answered[7], json!("6"));
    assert_eq!(answered[8], json!([["port", api.server.resp.port().to_string()]]));
    assert_eq!(answered[9], json!({"error": "ERR SUBSCRIBE requires a Redis protocol connection"}));
    assert_eq!(answered[11], json!(0));
    assert!(answered[14]["error"].as_str().unwrap().starts_with("EXECABORT"));
    assert_eq!(api.json(path, &json!([[]])).status, 400);
    assert_eq!(api.json("POST /v1/ns/none/commands", &json!([["PING"]])).status, 404);
    assert_eq!(api.server.connect().call("CLIENT LIST").matches("id=").count(), 1, "no client is left");
}
