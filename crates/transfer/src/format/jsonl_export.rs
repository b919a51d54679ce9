//! Writes keys as JSON Lines, with one line for each piece of a value.

use crate::data::record::{Index, Record, stream_id_text};
use crate::error::Result;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kvorum_model::double_text;
use kvorum_model::rdb::{Element, save_stream};
use serde_json::{Value as Json, json};
use std::io::Write;

/// Uses Base64 for binary data, and for unusual control characters, some of which JSON would not escape.
fn text(bytes: &[u8]) -> Json {
    match str::from_utf8(bytes) {
        Ok(text) if !text.contains(|char: char| char.is_control() && !char.is_ascii_whitespace()) => {
            text.into()
        }
        _ => json!({ "base64": STANDARD.encode(bytes) }),
    }
}

fn element(element: &Element<'_>) -> Json {
    match *element {
        Element::Item(word) => text(word),
        Element::Scored(member, score) => json!([text(member), double_text(score)]),
        Element::Field(field, value, time) => {
            [text(field), text(value)].into_iter().chain(time.map(Json::from)).collect()
        }
        Element::Entry(id, words) => {
            [stream_id_text(id).into()].into_iter().chain(words.iter().map(|word| text(word))).collect()
        }
    }
}

pub(crate) fn write_library(code: &[u8], to: &mut dyn Write) -> Result<()> {
    Ok(writeln!(to, r#"{{"type":"library","value":{}}}"#, text(code))?)
}

pub(crate) fn write_index(Index { namespace, name, arguments }: &Index, to: &mut dyn Write) -> Result<()> {
    let (namespace, name, arguments) = (text(namespace.as_bytes()), text(name), json!(arguments));
    Ok(writeln!(to, r#"{{"namespace":{namespace},"name":{name},"type":"index","value":{arguments}}}"#)?)
}

/// Writes a line for a key that was deleted, or for a flush.
pub(crate) fn write_deletion(namespace: &str, key: Option<&[u8]>, to: &mut dyn Write) -> Result<()> {
    Ok(writeln!(to, "{}", json!({ "namespace": namespace, "key": key.map(text), "type": "none" }))?)
}

/// Writes a key as one line for each piece of its value. `offset` counts the elements of earlier lines, `more` marks all
/// lines but the last, and the last line of a stream has its ids and consumer groups as `state`.
pub(crate) fn write_record(
    Record { namespace, key, expires_at, value }: &Record,
    to: &mut dyn Write,
) -> Result<()> {
    let mut offset = 0;
    value.for_each_piece(&mut |elements| {
        let content = value
            .as_string()
            .or(value.as_document())
            .map_or_else(|| elements.iter().map(element).collect(), text);
        write!(
            to,
            r#"{{"namespace":{},"key":{},"type":"{}","value":{content}"#,
            text(namespace.as_bytes()),
            text(key),
            value.value_type.name()
        )?;
        if let Some(at) = expires_at {
            write!(to, r#","expires_at":{at}"#)?;
        }
        if offset > 0 {
            write!(to, r#","offset":{offset}"#)?;
        }
        offset += elements.len() as u64;
        if offset < value.count() {
            write!(to, r#","more":true"#)?;
        } else if let Some(state) = &value.stream {
            write!(to, r#","state":{}"#, text(&save_stream(state)))?;
        }
        Ok(writeln!(to, "}}")?)
    })
}
