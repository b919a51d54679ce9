//! Reads JSON Lines: either arbitrary objects with a key template, or the keys that an export has written.

use super::rows::{RowMapper, TableOptions, invalid};
use super::text::{NOT_UTF8, ROW_BYTES_MAX};
use crate::data::bloom::check_filter;
use crate::data::payload::from_payload;
use crate::data::record::{Index, Item, Record, Sink, describe_key, parse_stream_id};
use crate::data::value::{STRING_BYTES_MAX, Value};
use crate::error::{Context as _, Error, Result, fail, printable};
use crate::export_marks::{beginning_is_missing, end_is_missing};
use crate::input_limit::{self, within_memory};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kvorum_model::ValueType;
use kvorum_model::rdb::Element;
use serde::Deserialize;
use serde_json::Value as Json;
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io::{BufRead, Read as _};

/// Passes each line that is not blank to `each`, trimmed and with its number. Fails on a line that reaches `bytes_max` or
/// the memory limit, and on JSON that is not one object per line.
fn for_each_line(
    mut input: impl BufRead,
    bytes_max: usize,
    each: &mut dyn FnMut(u64, &str) -> Result<()>,
) -> Result<()> {
    if input.fill_buf()?.trim_ascii_start().starts_with(b"[") {
        fail!("this is a JSON array, not JSON Lines: convert it with `jq -c '.[]'`");
    }

    let cause = input_limit::cause(bytes_max, "see the max_value of the target");
    let bytes_max = within_memory(bytes_max);
    let mut bytes = Vec::new();
    for number in 1.. {
        bytes.clear();
        match (&mut input).take(bytes_max as u64).read_until(b'\n', &mut bytes)? {
            0 => break,
            length if length == bytes_max => {
                fail!("line {number} is longer than {bytes_max} bytes ({cause})")
            }
            _ => {}
        }
        let Ok(line) = str::from_utf8(&bytes) else { fail!("line {number} {NOT_UTF8}") };
        match line.trim_start_matches('\u{feff}').trim() {
            // DOS programs end a file with Ctrl-Z.
            "" | "\x1a" => {}
            "{" => fail!("line {number}: an object spans several lines: convert the file with `jq -c .`"),
            line if line.contains("}\r{") => fail!("line {number}: lines must end with LF or CRLF"),
            line => each(number, line)?,
        }
    }
    Ok(())
}

/// Reads arbitrary objects. Numbers and nested values keep their text, and null members are left out.
pub(crate) fn read_documents(input: impl BufRead, options: &TableOptions, sink: Sink<'_>) -> Result<()> {
    let mapper = RowMapper::new(options)?;
    let convert = |line: &str| {
        let members: BTreeMap<String, &RawValue> =
            serde_json::from_str(line).map_err(|error| error.to_string())?;
        let mut cells = Vec::new();
        for (name, raw) in members.iter().filter(|(_, raw)| raw.get() != "null") {
            let text = match raw.get() {
                quoted if quoted.starts_with('"') => {
                    Cow::Owned(serde_json::from_str(quoted).map_err(|error| error.to_string())?)
                }
                other => Cow::Borrowed(other),
            };
            cells.push((name.as_str(), text));
        }
        mapper.map(cells, Some(line))
    };
    for_each_line(input, ROW_BYTES_MAX, &mut |number, line| {
        sink(convert(line).unwrap_or_else(|why| invalid(number, &why, line.as_bytes())))
    })
}

/// A line of an export.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    namespace: Option<String>,
    #[serde(default)]
    key: Json,
    /// The name of an index.
    #[serde(default)]
    name: Json,
    r#type: String,
    value: Json,
    expires_at: Option<u64>,
    /// The number of the key's elements in earlier lines.
    #[serde(default)]
    offset: u64,
    /// Whether the next line continues the key.
    #[serde(default)]
    more: bool,
    #[serde(default)]
    state: Json,
}

/// Reads an export. Any invalid line is an error, because it may be a part of a large key.
pub(crate) fn read_keys(input: impl BufRead, value_bytes_max: usize, sink: Sink<'_>) -> Result<()> {
    let mut partial = None;
    // A file can consist of several exports, and of lines without marks around them.
    let mut awaits_end = false;
    // Escapes can lengthen a value, and a line can have many elements.
    for_each_line(input, 2 * value_bytes_max.clamp(8 << 20, STRING_BYTES_MAX), &mut |number, line| {
        let line: Line = match serde_json::from_str(line) {
            Ok(line) => line,
            Err(error) if error.is_eof() && awaits_end => fail!("the export is truncated in line {number}"),
            Err(error) => {
                let error = printable(error.to_string().as_bytes());
                fail!("line {number} is not an exported key (for other JSON, pass --key): {error}")
            }
        };

        let completed = match line.r#type.as_str() {
            "begin" if awaits_end => Err(end_is_missing()),
            "end" if !awaits_end => Err(beginning_is_missing()),
            "begin" | "end" => {
                awaits_end = !awaits_end;
                Ok(None)
            }
            _ => add_line(&line, &mut partial),
        };
        match completed.context(format_args!("line {number}"))? {
            Some(item) => sink(item),
            None => Ok(()),
        }
    })?;

    match partial {
        Some(record) => {
            fail!("the file is truncated in the {}", describe_key(&record.namespace, &record.key))
        }
        None if awaits_end => Err(end_is_missing()),
        None => Ok(()),
    }
}

fn bytes_of(json: &Json) -> Result<Vec<u8>> {
    match (json.as_str(), json["base64"].as_str()) {
        (Some(text), _) => Ok(text.into()),
        (_, Some(encoded)) => STANDARD.decode(encoded).context("invalid Base64"),
        _ => fail!("expected a string, or an object with the member base64"),
    }
}

/// Converts a line of an export to a key, an index or a function library. Returns `None` if the key continues in the next
/// line, and keeps it in `partial` until then.
fn add_line(line: &Line, partial: &mut Option<Record>) -> Result<Option<Item>> {
    let content = &line.value;
    if line.r#type == "library" {
        return Ok(Some(Item::Library(bytes_of(content)?)));
    }

    let namespace = printable(line.namespace.as_deref().unwrap_or("0").as_bytes());
    if line.r#type == "index" {
        let name = bytes_of(&line.name).context("name")?;
        let arguments = Vec::deserialize(content).context("the value of an index is an array of strings")?;
        return Ok(Some(Item::Index(Index { namespace: namespace.into(), name, arguments })));
    }

    let Some(value_type) = ValueType::from_name(line.r#type.as_bytes()) else {
        fail!("unknown type {:?}", line.r#type)
    };
    let key = bytes_of(&line.key).context("key")?;
    let new = || Record {
        namespace: namespace.as_str().into(),
        key: key.clone(),
        expires_at: line.expires_at,
        value: Value::new(value_type),
    };
    let mut record = partial.take().unwrap_or_else(new);
    // The line must belong to the same key, and its offset must be the number of elements read so far.
    if (&*record.namespace, &record.key, record.value.value_type, record.value.count())
        != (&*namespace, &key, value_type, line.offset)
    {
        fail!("a part of the {} is missing or out of order", describe_key(&record.namespace, &record.key));
    }

    // A string or a document is one value on one line. A collection is an array, which only a stream may leave empty.
    match content.as_array() {
        None if value_type == ValueType::String && !line.more => {
            record.value = Value::string(&bytes_of(content)?);
        }
        None if value_type == ValueType::Json && !line.more => {
            record.value = Value::document(&bytes_of(content)?)?;
        }
        Some(all)
            if value_type == ValueType::Stream || value_type != ValueType::String && !all.is_empty() =>
        {
            all.iter().try_for_each(|json| add_element(&mut record.value, json))?;
        }
        _ => fail!("the value does not fit the type {}", line.r#type),
    }

    if line.more {
        *partial = Some(record);
        return Ok(None);
    }

    if value_type == ValueType::Bloom {
        check_filter(&record.value)?;
    }
    if value_type == ValueType::Stream {
        // The ids and consumer groups are stored as the `DUMP` payload of a stream without entries.
        let state = bytes_of(&line.state).and_then(|payload| from_payload(&payload)).context("state")?;
        let Some(state) = state.ok().and_then(|value| value.stream) else {
            fail!("the state is not that of a stream")
        };
        record.value.stream = Some(state);
    }
    Ok(Some(Item::Record(record)))
}

/// Appends an element in the JSON form of an export to a collection: a string, `[member, score]`, `[field, value]` with
/// an optional expiry time, or `[id, field, value, …]`.
fn add_element(value: &mut Value, json: &Json) -> Result<()> {
    let invalid = || Error::Failed(format!("invalid element {}", printable(json.to_string().as_bytes())));
    match (value.value_type, json.as_array().map_or(&[][..], Vec::as_slice)) {
        (ValueType::List | ValueType::Set | ValueType::Bloom, _) => {
            value.push(Element::Item(&bytes_of(json)?))
        }
        (ValueType::SortedSet, [member, score]) => {
            let score =
                score.as_f64().or_else(|| score.as_str()?.parse().ok()).filter(|score| !score.is_nan());
            value.push(Element::Scored(&bytes_of(member)?, score.ok_or_else(invalid)?))
        }
        (ValueType::Hash, [field, text, time @ ..]) if time.len() <= 1 => {
            // `Value` reserves `u64::MAX` for a field without an expiry time.
            let time = time
                .first()
                .map(|time| time.as_u64().filter(|at| *at < u64::MAX).ok_or_else(invalid))
                .transpose()?;
            value.push(Element::Field(&bytes_of(field)?, &bytes_of(text)?, time))
        }
        (ValueType::Stream, [id, words @ ..]) if !words.is_empty() && words.len().is_multiple_of(2) => {
            let id = id.as_str().and_then(parse_stream_id).ok_or_else(invalid)?;
            value.push(Element::Entry(id, &words.iter().map(bytes_of).collect::<Result<Vec<_>>>()?))
        }
        _ => Err(invalid()),
    }
}
