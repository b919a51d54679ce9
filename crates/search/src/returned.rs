//! The fields that a reply has for a document.

use crate::Result;
use crate::document::Content;
use crate::ranking::{Hit, SortValue, too_large};
use crate::request::{Search, SortBy};
use crate::schema::KeyType;
use bytes::Bytes;
use kvorum_model::{JsonDocument, JsonKind, Reply, double_text};
use std::cell::OnceCell;

/// The number of significant digits of a distance, as in Redis.
const DISTANCE_DIGITS: usize = 12;

/// The space for the results of a search.
pub(crate) struct Room {
    pub(crate) left: usize,
    pub(crate) bytes_max: usize,
}

impl Room {
    pub(crate) fn take(&mut self, bytes: usize) -> Result<()> {
        self.left = self.left.checked_sub(bytes).ok_or_else(|| too_large(self.bytes_max))?;
        Ok(())
    }

    /// Appends a name and its value to `fields`, or fails if there is no room left for them.
    fn push_field(&mut self, fields: &mut Vec<(Reply, Reply)>, name: &[u8], value: Reply) -> Result<()> {
        let value_bytes = if let Reply::Bulk(value) = &value { value.len() } else { 0 };
        self.take(2 * size_of::<Reply>() + name.len() + value_bytes)?;
        fields.push((Reply::bulk(name), value));
        Ok(())
    }
}

impl Search<'_> {
    /// Returns the fields of a hash that the reply needs, or `None` for all of them.
    pub(crate) fn needed_fields(&self) -> Option<Vec<&[u8]>> {
        let returned = self.options.returned.as_ref()?;
        Some(returned.iter().map(|(name, _)| self.identifier_of(name)).collect())
    }

    /// Returns the hash field or JSON path that a name of the schema stands for. Any other name is taken to be such a
    /// field or path itself.
    fn identifier_of<'n>(&'n self, name: &'n [u8]) -> &'n [u8] {
        self.schema.field(name).map_or(name, |field| &self.schema.fields[field].identifier)
    }

    /// Returns the names and values that the reply has for a hit.
    ///
    /// These are the fields that `RETURN` lists and the document has, or all of them without that option. A name can
    /// also be that of a vector distance. Fails if they exceed `room`, or if parsing a JSON document takes more than
    /// `parse_bytes_max`.
    pub(crate) fn returned_fields(
        &self,
        hit: &Hit,
        content: &Content,
        parse_bytes_max: u64,
        room: &mut Room,
    ) -> Result<Vec<(Reply, Reply)>> {
        let Some(returned) = &self.options.returned else { return self.all_fields(hit, content, room) };

        let mut fields = Vec::new();
        // A JSON document is parsed at most once, and only if a path other than `$` is returned.
        let parsed = OnceCell::new();
        for (source, name) in returned {
            let probe = self.query.probes.iter().position(|probe| probe.name.as_ref() == Some(source));
            let identifier = self.identifier_of(source);

            let value = match (probe, content) {
                (Some(probe), _) => hit.distance(probe).map(distance_reply),
                (None, Content::Hash(pairs)) => {
                    pairs.iter().find(|(field, _)| field == identifier).map(|(_, value)| Reply::bulk(value))
                }
                (None, Content::Json(text)) if identifier == b"$" => Some(self.whole_document(text)),
                (None, Content::Json(text))
                    if identifier.starts_with(b"$") || self.schema.field(source).is_some() =>
                {
                    let json = parsed.get_or_init(|| JsonDocument::parse(text, parse_bytes_max));
                    self.selected(json.as_ref().map_err(Clone::clone)?, identifier)?
                }
                (None, Content::Json(_)) => None,
            };
            if let Some(value) = value {
                room.push_field(&mut fields, name, value)?;
            }
        }
        Ok(fields)
    }

    /// Returns the names and values that the reply has for a hit if the search has no `RETURN`: the named vector
    /// distances, the value of the `SORTBY` field, and the whole content. Fails if they exceed `room`.
    fn all_fields(&self, hit: &Hit, content: &Content, room: &mut Room) -> Result<Vec<(Reply, Reply)>> {
        let mut fields = Vec::new();
        for (position, probe) in self.query.probes.iter().enumerate() {
            if let Some((name, distance)) = probe.name.as_ref().zip(hit.distance(position)) {
                room.push_field(&mut fields, name, distance_reply(distance))?;
            }
        }

        if let SortBy::Field(field) = self.order.by
            && let Some(value) = &hit.sort_value
        {
            let field = &self.schema.fields[field];
            // Otherwise the fields of the hash, which follow, include the value under this name.
            if self.schema.key_type == KeyType::Json || field.name != field.identifier {
                room.push_field(&mut fields, &field.name, Reply::Bulk(value.text()))?;
            }
        }

        match content {
            Content::Json(text) => room.push_field(&mut fields, b"$", self.whole_document(text))?,
            Content::Hash(pairs) => {
                for (name, value) in pairs {
                    room.push_field(&mut fields, name, Reply::bulk(value))?;
                }
            }
        }
        Ok(fields)
    }

    /// Returns the text of a JSON document as the result of the path `$`, which from dialect 3 is an array.
    fn whole_document(&self, text: &[u8]) -> Reply {
        if self.options.returns_arrays {
            Reply::Bulk([b"[", text, b"]"].concat().into())
        } else {
            Reply::bulk(text)
        }
    }

    /// Returns what a JSON path selects, as a field of the reply: the first value, or from dialect 3 a JSON array of all
    /// values. Returns `None` if it selects nothing.
    fn selected(&self, json: &JsonDocument<'_>, path: &[u8]) -> Result<Option<Reply>> {
        let values = json.select(path)?;
        let Some(first) = values.first() else { return Ok(None) };
        if self.options.returns_arrays {
            return Ok(Some(Reply::Bulk(json.text_of_all(&values)?.into())));
        }

        Ok(Some(match first.kind() {
            JsonKind::Null => Reply::Nil,
            JsonKind::Boolean(value) => Reply::text(if value { "1" } else { "0" }),
            JsonKind::String(text) => Reply::bulk(text),
            JsonKind::Number(_) => {
                let text = json.text_of(*first)?;
                Reply::bulk(text.strip_suffix(b".0").unwrap_or(&text))
            }
            JsonKind::Array(_) | JsonKind::Object => Reply::Bulk(json.text_of(*first)?.into()),
        }))
    }
}

impl SortValue {
    pub(crate) fn text(&self) -> Bytes {
        match self {
            SortValue::Number(number) => double_text(*number).into(),
            SortValue::Text(text) => text.clone(),
        }
    }
}

/// Formats a vector distance with `DISTANCE_DIGITS` significant digits.
fn distance_reply(distance: f64) -> Reply {
    let rounded = format!("{distance:.*e}", DISTANCE_DIGITS - 1).parse().unwrap_or(distance);
    Reply::bulk(double_text(rounded))
}
