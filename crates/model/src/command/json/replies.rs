//! Converts JSON values to replies.

use crate::error::{ErrorReply, Stop};
use crate::json::{Budget, Json, Layout, Number, Writer};
use crate::reply::Reply;

/// The option `FORMAT` of `JSON.GET` and `JSON.ARRPOP`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    /// JSON text.
    Text,
    /// `EXPAND1`: numbers, booleans and null have their types in the protocol, and other values are JSON text.
    Scalars,
    /// `EXPAND`: all values have their types in the protocol.
    Expanded,
}

impl Format {
    /// Parses the name of a format. The two commands have different names for JSON text.
    pub(super) fn parse(name: &[u8], name_of_text: &[u8]) -> Result<Format, ErrorReply> {
        match &name.to_ascii_uppercase()[..] {
            b"EXPAND" => Ok(Format::Expanded),
            b"EXPAND1" => Ok(Format::Scalars),
            other if other == name_of_text => Ok(Format::Text),
            _ => Err(ErrorReply::new("ERR wrong reply format")),
        }
    }

    /// Converts a JSON value to a reply in this format: as JSON text (`Text`), with the types of the protocol
    /// (`Expanded`), or with those types only for null, booleans and numbers (`Scalars`). The reply's memory is charged
    /// to `budget`.
    pub(super) fn reply(self, value: &Json<'_>, layout: Layout<'_>, budget: &Budget) -> Result<Reply, Stop> {
        budget.copy(size_of::<Reply>(), 1)?;
        let is_scalar = matches!(value, Json::Null | Json::Boolean(_) | Json::Number(_));
        if self == Format::Text || self == Format::Scalars && !is_scalar {
            return text(layout, budget, |writer| writer.value(value));
        }

        Ok(match value {
            Json::Null => Reply::Nil,
            Json::Boolean(truth) => Reply::Boolean(*truth),
            Json::Number(value) => number(*value),
            Json::String(value) => string(value, budget)?,
            Json::Array(elements) => array(elements, |element| self.reply(element, layout, budget))?,
            Json::Object(members) => {
                let mut pairs = Vec::with_capacity(members.len());
                for (name, value) in members {
                    pairs.push((string(name, budget)?, self.reply(value, layout, budget)?));
                }
                Reply::Map(pairs)
            }
        })
    }
}

/// Returns the JSON text that `write` writes.
pub(super) fn text(
    layout: Layout<'_>,
    budget: &Budget,
    write: impl FnOnce(&mut Writer<'_>) -> Result<(), Stop>,
) -> Result<Reply, Stop> {
    let mut writer = Writer::new(layout, budget);
    write(&mut writer)?;
    Ok(Reply::Bulk(writer.finish()?.into()))
}

pub(super) fn number(number: Number) -> Reply {
    match number {
        Number::Integer(integer) => Reply::Integer(integer),
        Number::Large(_) | Number::Float(_) => Reply::Double(number.to_float()),
    }
}

pub(super) fn string(text: &str, budget: &Budget) -> Result<Reply, Stop> {
    budget.copy(size_of::<Reply>() + text.len(), 1)?;
    Ok(Reply::bulk(text))
}

pub(super) fn array<T>(
    items: impl IntoIterator<Item = T>,
    reply: impl FnMut(T) -> Result<Reply, Stop>,
) -> Result<Reply, Stop> {
    items.into_iter().map(reply).collect::<Result<_, _>>().map(Reply::Array)
}

/// Returns a value in the form of `JSON.RESP`, in which the first item of an array says what it represents: `[` for a
/// JSON array, or `{` for an object with alternating names and values. The reply's memory is charged to `budget`.
pub(super) fn tagged(value: &Json<'_>, budget: &Budget) -> Result<Reply, Stop> {
    budget.copy(2 * size_of::<Reply>(), 1)?;
    Ok(match value {
        Json::Null => Reply::Nil,
        Json::Boolean(truth) => Reply::Simple(if *truth { "true" } else { "false" }.into()),
        Json::Number(value) => number(*value),
        Json::String(value) => string(value, budget)?,
        Json::Array(elements) => {
            let mut items = vec![Reply::Simple("[".into())];
            for element in elements {
                items.push(tagged(element, budget)?);
            }
            Reply::Array(items)
        }
        Json::Object(members) => {
            let mut items = vec![Reply::Simple("{".into())];
            for (name, value) in members {
                items.extend([string(name, budget)?, tagged(value, budget)?]);
            }
            Reply::Array(items)
        }
    })
}
