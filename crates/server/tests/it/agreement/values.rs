//! Replies in a form that is the same for RESP and JSON: their values as text, without the nesting.

use super::grammar::Words;
use crate::client::{Client, TestServer, encode};
use crate::http::ask;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

pub(super) type Values = Vec<String>;

const ERROR: &str = "error: ";

pub(super) fn is_error(reply: &Values) -> bool {
    reply.first().is_some_and(|value| value.starts_with(ERROR))
}

/// Sends commands at once over RESP2, and returns their replies.
pub(super) fn pipeline(client: &mut Client, commands: &[Words]) -> Vec<Values> {
    let encoded = commands.iter().flat_map(|words| encode(&Vec::from_iter(words.iter().map(Vec::as_slice))));
    client.send(&Vec::from_iter(encoded));
    commands.iter().map(|_| receive(client)).collect()
}

pub(super) fn receive(client: &mut Client) -> Values {
    match client.line().split_at(1) {
        ("$" | "*", "-1") => vec!["nil".to_owned()],
        ("*", count) => (0..count.parse().unwrap()).flat_map(|_: usize| receive(client)).collect(),
        ("$", length) => vec![text(&client.bulk_content(length.parse().unwrap()))],
        ("-", error) => vec![format!("{ERROR}{error}")],
        (_, value) => vec![text(value.as_bytes())],
    }
}

/// Sends commands in one HTTP request, and returns their replies.
pub(super) fn post(server: &TestServer, namespace: &str, commands: &[Words]) -> Vec<Values> {
    let command = |words: &Words| {
        Value::from_iter(words.iter().map(|word| json!({"base64": BASE64_STANDARD.encode(word)})))
    };
    let body = Value::from_iter(commands.iter().map(command)).to_string();
    let line = format!("POST /v1/ns/{namespace}/commands");
    let (status, _, body) = ask(server, &line, "Content-Type: application/json\r\n", body.as_bytes());
    assert_eq!(status, 200, "{}", body.escape_ascii());
    let body: Value = serde_json::from_slice(&body).unwrap();
    body["replies"].as_array().unwrap().iter().map(from_json).collect()
}

fn from_json(reply: &Value) -> Values {
    vec![match reply {
        Value::Array(items) => return items.iter().flat_map(from_json).collect(),
        Value::Null => "nil".to_owned(),
        Value::Bool(truth) => u8::from(*truth).to_string(),
        Value::String(value) => text(value.as_bytes()),
        Value::Number(number) => text(number.to_string().as_bytes()),
        Value::Object(fields) => {
            match fields.iter().map(|(name, value)| (name.as_str(), value.as_str())).next() {
                Some(("error", Some(error))) => format!("{ERROR}{error}"),
                Some(("base64", Some(encoded))) => text(&BASE64_STANDARD.decode(encoded).unwrap()),
                Some(("integer", Some(digits))) => digits.to_owned(),
                _ => panic!("{reply}"),
            }
        }
    }]
}

/// Returns a value as text. Floating-point numbers are rounded, because RESP and JSON format them differently.
fn text(bytes: &[u8]) -> String {
    let text = bytes.escape_ascii().to_string();
    match text.parse::<f64>() {
        Ok(number) if text.contains('.') => {
            format!("{number:.9}").trim_end_matches('0').trim_end_matches('.').to_owned()
        }
        _ => text,
    }
}
