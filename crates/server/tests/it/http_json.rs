//! JSON request bodies: their encodings and numbers.

use crate::openapi::Api;
use serde_json::json;

const JSON: &str = "Content-Type: application/json\r\n";
const COMMANDS: &str = "POST /v1/ns/0/commands";

// Regression: numbers went through a 64-bit float, so `19.90` was stored as `19.9`.
#[test]
fn numeric_arguments_keep_their_digits() {
    let api = Api::new();
    for number in ["5", "19.90", "12345678901234567890123", "-0", "1E+3", "-2.50e-7", "1e999"] {
        let body = format!(r#"[["ECHO",{number}], ["ECHO", "\",1,\\"], ["ECHO", {number} ]]"#);
        let replies = api.ask(COMMANDS, JSON, body.as_bytes()).json();
        assert_eq!(replies, json!({ "replies": [number, "\",1,\\", number] }));
    }
    for bad in ["01", "1.", "-", "1e", "1-2", "1 2", "true", r#"{"base64":1234}"#, "[1]"] {
        assert_eq!(api.ask(COMMANDS, JSON, format!(r#"[["ECHO",{bad}]]"#).as_bytes()).status, 400, "{bad}");
    }
}

/// Returns a text in UTF-8 and both kinds of UTF-16, each with and without a byte-order mark.
fn encodings(text: &str) -> Vec<Vec<u8>> {
    let encode = |text: String| {
        let little: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
        [little, big, text.into_bytes()]
    };
    [format!("\r\n{text}\r\n"), format!("\u{feff}{text}\r\n")].into_iter().flat_map(encode).collect()
}

// Regression: UTF-16, which Windows PowerShell writes by default, was refused.
#[test]
fn every_json_route_accepts_byte_order_marks_crlf_and_utf_16() {
    let api = Api::new();
    for (line, text) in [
        ("POST /set", r#"{"k": "é東🙂"}"#),
        (COMMANDS, r#"[["SET", "k", "é東🙂", "EX", 9000]]"#),
        ("POST /v1/ns/0/batch", r#"{"operations": [{"op": "put", "key": "k", "value": "é東🙂"}]}"#),
    ] {
        for body in encodings(text) {
            assert_eq!(api.ask(line, JSON, &body).status, 200, "{line}: {body:?}");
            assert_eq!(api.json(COMMANDS, &json!([["GETDEL", "k"]])).json()["replies"][0], "é東🙂");
        }
    }
    for (line, text, status) in
        [("PUT /v1/ns/0", r#"{"history": "1h"}"#, 200), ("POST /v1/session", r#"{"access": "read"}"#, 201)]
    {
        for body in encodings(text) {
            assert_eq!(api.ask(line, JSON, &body).status, status, "{line}: {body:?}");
        }
    }
}

#[test]
fn an_unreadable_encoding_is_named_in_the_error() {
    let api = Api::new();
    for (body, cause) in [
        (&b"{\"k\":\"\xe9\"}"[..], "not UTF-8 at byte 6"),
        (b"\xff\xfe\0\0{\0\0\0}\0\0\0", "UTF-32"),
        (b"\xff\xfe{}", "--data-binary"),
        (b"{\0}\0\n", "not valid UTF-16"),
        (b"{\0\x01\xd8}\0", "not valid UTF-16"),
    ] {
        for line in ["POST /set", COMMANDS] {
            let answer = api.ask(line, JSON, body);
            assert!(
                answer.status == 400 && answer.json()["error"].as_str().unwrap().contains(cause),
                "{cause}"
            );
        }
    }
}
