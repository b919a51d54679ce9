//! Writes keys as a table for spreadsheets, with one row for each element.

use crate::data::record::{Record, stream_id_text};
use crate::error::{Result, escaped};
use kvorum_model::double_text;
use kvorum_model::rdb::Element;
use std::io::Write;

/// Without the byte-order mark, Excel would read the file in a legacy encoding.
pub(crate) const HEADER: &[u8] = "\u{feff}namespace,key,type,id,field,value,expires_at\r\n".as_bytes();

/// Quotes a cell, and puts an apostrophe before it if a spreadsheet could evaluate it. Different values give different cells.
fn cell(bytes: &[u8]) -> String {
    let text = Vec::from_iter(bytes.split(|byte| *byte == b'\\').map(escaped)).join("\\\\");
    let is_number = text
        .strip_prefix('-')
        .is_some_and(|rest| rest.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.'));
    let start = text.trim_start_matches(|char: char| char.is_whitespace() || char == '"');
    let needs_guard = start.starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠', '\'']) && !is_number;
    format!("\"{}{}\"", if needs_guard { "'" } else { "" }, text.replace('"', "\"\""))
}

/// Writes a key as one row for each element, or for each field of a stream entry. An empty stream gets one row without a
/// value. The last column is the earlier of the expiry times of the key and the field.
pub(crate) fn write_record(record: &Record, to: &mut dyn Write) -> Result<()> {
    let start = format!(
        "{},{},{}",
        cell(record.namespace.as_bytes()),
        cell(&record.key),
        record.value.value_type.name()
    );
    let mut row = |id: &str, field: &[u8], value: &[u8], time: Option<u64>| {
        let time =
            time.into_iter().chain(record.expires_at).min().map(|at| at.to_string()).unwrap_or_default();
        write!(to, "{start},{id},{},{},{time}\r\n", cell(field), cell(value))
    };

    record.value.for_each_piece(&mut |elements| {
        if elements.is_empty() {
            row("", b"", b"", None)?;
        }
        for element in elements {
            match *element {
                Element::Item(word) => row("", b"", word, None)?,
                Element::Scored(member, score) => row("", member, double_text(score).as_bytes(), None)?,
                Element::Field(field, value, time) => row("", field, value, time)?,
                Element::Entry(id, words) => {
                    for [field, value] in words.as_chunks().0 {
                        row(&stream_id_text(id), field, value, None)?;
                    }
                }
            }
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn text_never_becomes_a_formula() {
        for (text, expected) in [
            ("=1+1", "'=1+1"),
            (" @x", "' @x"),
            ("-1+1", "'-1+1"),
            ("-1.5", "-1.5"),
            ("a; -b", "a; -b"),
            ("'=1", "''=1"),
            ("\\n", "\\\\n"),
            ("\t=1\n", "\\t=1\\n"),
            ("a\"", "a\"\""),
        ] {
            assert_eq!(super::cell(text.as_bytes()), format!("\"{expected}\""));
        }
    }
}
