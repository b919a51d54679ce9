//! Turns the rows of a table, and JSON documents, into keys.

use crate::data::record::{Item, Namespace, Record};
use crate::data::value::Value;
use crate::error::{Result, escaped, fail};
use kvorum_model::ValueType;
use kvorum_model::rdb::Element;
use std::borrow::Cow;

/// The options for tables and JSON documents.
#[derive(Debug, Clone, Default)]
pub struct TableOptions {
    /// The template of the keys, with column names in braces.
    pub key: Option<String>,
    /// The column to store as a string, instead of the row as a hash.
    pub value: Option<String>,
    /// Whether to store each row as a JSON string.
    pub as_json: bool,
    /// The columns whose numbers are normalized.
    pub numbers: Vec<String>,
    /// Whether those numbers have a decimal comma.
    pub decimal_comma: bool,
    /// The encoding of a file without a byte-order mark.
    pub encoding: Option<String>,
    /// The field separator, if it is not to be detected.
    pub separator: Option<u8>,
    /// Whether quotes enclose fields. If this is not known, they do, unless that joins rows of tab-separated text.
    pub has_quotes: Option<bool>,
    /// The line of the header, if it is not to be detected.
    pub header_line: Option<u64>,
    /// Whether the table has no header. Its columns are then numbered from 1.
    pub no_header: bool,
    /// Whether to import rows that look like totals.
    pub keep_totals: bool,
}

/// A column's name and the row's text in it.
pub(super) type Cell<'r> = (&'r str, Cow<'r, str>);

enum KeyPart {
    Text(String),
    Column(String),
}

pub(super) struct RowMapper<'o> {
    options: &'o TableOptions,
    key: Vec<KeyPart>,
    namespace: Namespace,
}

/// Returns the item for a line that cannot be imported.
pub(super) fn invalid(line: u64, why: &str, text: &[u8]) -> Item {
    Item::Invalid(format!("line {line}: {}: {}", escaped(why.as_bytes()), escaped(text.trim_ascii_end())))
}

fn position(cells: &[Cell<'_>], name: &str) -> Result<usize, String> {
    let exact = cells.iter().position(|(column, _)| *column == name);
    exact
        .or_else(|| cells.iter().position(|(column, _)| column.eq_ignore_ascii_case(name)))
        .ok_or_else(|| format!("{name} is missing"))
}

/// Returns the text in the column `name`, or the message that the column is missing.
fn text_in<'c>(cells: &'c [Cell<'_>], name: &str) -> Result<&'c str, String> {
    let (_, text) = &cells[position(cells, name)?];
    Ok(text.as_ref())
}

impl<'o> RowMapper<'o> {
    /// Parses the key template, such as `user:{id}`, into text and column names. Fails if it names no column.
    pub(super) fn new(options: &'o TableOptions) -> Result<RowMapper<'o>> {
        let mut rest = options.key.as_deref().unwrap_or_default();
        let mut key = Vec::new();
        // Only the innermost braces name a column, so `{{id}}` gives a hash tag.
        while let Some((before, after)) = rest.split_once('}') {
            match before.rsplit_once('{') {
                Some((text, column)) => {
                    key.extend([KeyPart::Text(text.to_owned()), KeyPart::Column(column.to_owned())]);
                }
                None => key.push(KeyPart::Text(format!("{before}}}"))),
            }
            rest = after;
        }
        key.push(KeyPart::Text(rest.to_owned()));

        if !key.iter().any(|part| matches!(part, KeyPart::Column(_))) {
            fail!("--key must name a column in braces, as in --key 'user:{{id}}'");
        }
        Ok(RowMapper { options, key, namespace: "0".into() })
    }

    /// Returns the columns that the options name.
    pub(super) fn columns(&self) -> Vec<&str> {
        let in_key = self
            .key
            .iter()
            .filter_map(|part| if let KeyPart::Column(name) = part { Some(name) } else { None });
        in_key.chain(&self.options.value).chain(&self.options.numbers).map(String::as_str).collect()
    }

    /// Converts a row to a key that is named by the key template, or returns why the row is invalid. The value is one
    /// column, the row as JSON text, or by default a hash of all columns. `document` is the row's original JSON text,
    /// if it has one.
    pub(super) fn map(&self, mut cells: Vec<Cell<'_>>, document: Option<&str>) -> Result<Item, String> {
        // Numbers are normalized first, so that the key gets that form too. `numeric` lists the cells that JSON must
        // not quote.
        let mut numeric = Vec::new();
        for name in &self.options.numbers {
            let index = position(&cells, name)?;
            let (_, text) = &mut cells[index];
            if !text.trim().is_empty() && !numeric.contains(&index) {
                let number = normalize_number(text, self.options.decimal_comma);
                *text = number.ok_or_else(|| format!("{name} is not a number (see --decimal)"))?.into();
                numeric.push(index);
            }
        }

        let mut key = Vec::new();
        for part in &self.key {
            key.extend_from_slice(match part {
                KeyPart::Text(text) => text.as_bytes(),
                KeyPart::Column(name) => match text_in(&cells, name)?.trim() {
                    "" => return Err(format!("the key column {name} is empty")),
                    text => text.as_bytes(),
                },
            });
        }

        let value = if let Some(name) = &self.options.value {
            Value::string(text_in(&cells, name)?.as_bytes())
        } else if self.options.as_json {
            Value::string(document.map_or_else(|| json_object(&cells, &numeric), str::to_owned).as_bytes())
        } else {
            let mut hash = Value::new(ValueType::Hash);
            for (name, text) in &cells {
                hash.push(Element::Field(name.as_bytes(), text.as_bytes(), None))
                    .map_err(|error| error.to_string())?;
            }
            hash
        };
        Ok(Item::Record(Record { namespace: self.namespace.clone(), key, expires_at: None, value }))
    }
}

/// Formats a row as a JSON object, in which the cells with the indexes in `numeric` are not quoted. This keeps the
/// order of the columns and the digits of numbers, which `serde_json::Value` would not.
fn json_object(cells: &[Cell<'_>], numeric: &[usize]) -> String {
    let quote = |text: &str| serde_json::Value::from(text).to_string();
    let members = cells.iter().enumerate().map(|(index, (name, text))| {
        format!("{}:{}", quote(name), if numeric.contains(&index) { text.to_string() } else { quote(text) })
    });
    format!("{{{}}}", members.collect::<Vec<_>>().join(","))
}

/// Rewrites a number in the syntax of JSON. Separators of thousands must be in their places, so that the wrong decimal
/// mark is noticed. Returns `None` if the text is not such a number.
fn normalize_number(text: &str, decimal_comma: bool) -> Option<String> {
    let (mark, thousands) = if decimal_comma { (',', '.') } else { ('.', ',') };
    let text = text.trim();
    let (sign, text) = match text.strip_prefix(['-', '−']) {
        Some(rest) => ("-", rest),
        None => ("", text.strip_prefix('+').unwrap_or(text)),
    };
    let (text, exponent) = match text.split_once(['e', 'E']) {
        Some((text, exponent)) => (text, format!("e{}", exponent.parse::<i16>().ok()?)),
        None => (text, String::new()),
    };

    let (whole, fraction) = text.split_once(mark).unwrap_or((text, ""));
    let groups: Vec<&str> = whole.split([thousands, ' ', '\u{a0}', '\u{202f}', '\'', '’']).collect();
    let is_grouped = (1..=3).contains(&groups[0].len())
        && !whole.starts_with('0')
        && groups[1..].iter().all(|group| group.len() == 3);

    let whole = groups.concat();
    let are_digits = whole.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit());
    let is_valid = are_digits && whole.len() + fraction.len() > 0 && (groups.len() == 1 || is_grouped);

    // JSON forbids leading zeros, but requires one digit before the point.
    let point = if fraction.is_empty() { "" } else { "." };
    is_valid.then(|| format!("{sign}{:0>1}{point}{fraction}{exponent}", whole.trim_start_matches('0')))
}

#[cfg(test)]
mod tests {
    use super::normalize_number;

    #[test]
    fn numbers_with_the_other_decimal_mark_are_refused() {
        for (text, expected) in
            [("1.234,56", "1234.56"), ("−3,14", "-3.14"), (",5", "0.5"), ("007", "7"), ("1,5E+03", "1.5e3")]
        {
            assert_eq!(normalize_number(text, true).as_deref(), Some(expected));
        }
        for text in ["3,14", "0,125", "1.234,56", "-", "12%", "1,2345"] {
            assert_eq!(normalize_number(text, false), None, "{text}");
        }
    }
}
