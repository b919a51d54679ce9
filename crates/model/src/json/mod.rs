//! JSON documents. A document is stored as its compact text, which a command parses, changes and writes again.

mod budget;
mod cbor;
mod merge;
mod number;
mod parse;
mod path;
mod reader;
mod write;

pub(crate) use budget::{Budget, TOOL_BYTES_MAX, error_of};
pub(crate) use cbor::from_cbor;
pub(crate) use number::{Arithmetic, FloatFormat, Number};
pub(crate) use parse::{parse, parse_stored};
pub(crate) use path::{Last, Path, Place};
pub use reader::{JsonDocument, JsonKind, JsonValue};
pub(crate) use write::{Layout, Writer, compact_text};

use crate::error::ErrorReply;
use std::borrow::Cow;

/// The deepest nesting of arrays and objects. It is the limit of `serde_json`, and that of Redis.
const DEPTH_MAX: usize = 127;

/// A JSON value. Its strings are borrowed from the text unless they have escapes.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) enum Json<'t> {
    #[default]
    Null,
    Boolean(bool),
    Number(Number),
    String(Cow<'t, str>),
    Array(Vec<Json<'t>>),
    /// The members have distinct names, and are in the order of their insertion.
    Object(Vec<Member<'t>>),
}

pub(crate) type Member<'t> = (Cow<'t, str>, Json<'t>);

fn too_deep() -> ErrorReply {
    ErrorReply::new(format!("ERR recursion limit exceeded: a document has at most {DEPTH_MAX} levels"))
}

impl<'t> Json<'t> {
    /// Returns the name that `JSON.TYPE` reports.
    pub(crate) fn type_name(&self) -> &'static str {
        match self {
            Json::Null => "null",
            Json::Boolean(_) => "boolean",
            Json::Number(Number::Float(_)) => "number",
            Json::Number(_) => "integer",
            Json::String(_) => "string",
            Json::Array(_) => "array",
            Json::Object(_) => "object",
        }
    }

    /// Returns the number of elements or members, or `None` for a scalar.
    pub(crate) fn child_count(&self) -> Option<usize> {
        match self {
            Json::Array(elements) => Some(elements.len()),
            Json::Object(members) => Some(members.len()),
            _ => None,
        }
    }

    /// Returns the element or the value of the member at an index.
    pub(crate) fn child(&self, index: usize) -> Option<&Json<'t>> {
        match self {
            Json::Array(elements) => elements.get(index),
            Json::Object(members) => members.get(index).map(|(_, value)| value),
            _ => None,
        }
    }

    pub(crate) fn child_mut(&mut self, index: usize) -> Option<&mut Json<'t>> {
        match self {
            Json::Array(elements) => elements.get_mut(index),
            Json::Object(members) => members.get_mut(index).map(|(_, value)| value),
            _ => None,
        }
    }

    fn children(&self) -> impl Iterator<Item = &Json<'t>> {
        (0..).map_while(|index| self.child(index))
    }

    /// Returns the name of the member at an index, or `None` if this is no object.
    pub(crate) fn name_at(&self, index: usize) -> Option<&Cow<'t, str>> {
        let Json::Object(members) = self else { return None };
        members.get(index).map(|(name, _)| name)
    }

    /// Returns the index of the member with this name.
    pub(crate) fn index_of(&self, name: &str) -> Option<usize> {
        let Json::Object(members) = self else { return None };
        members.iter().position(|(known, _)| known == name)
    }

    pub(crate) fn at(&self, place: &[usize]) -> Option<&Json<'t>> {
        place.iter().try_fold(self, |parent, index| parent.child(*index))
    }

    pub(crate) fn at_mut(&mut self, place: &[usize]) -> Option<&mut Json<'t>> {
        place.iter().try_fold(self, |parent, index| parent.child_mut(*index))
    }

    /// Returns the memory that a copy of the value can take, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        let own = match self {
            Json::String(text) => text.len(),
            Json::Object(members) => members.iter().map(|(name, _)| size_of_val(name) + name.len()).sum(),
            _ => 0,
        };
        size_of::<Json<'_>>() + own + self.children().map(Json::memory_bytes).sum::<usize>()
    }

    /// Returns whether two values are equal, whatever the order of their members. `same_number` compares numbers.
    pub(crate) fn equals(&self, other: &Json<'_>, same_number: fn(Number, Number) -> bool) -> bool {
        match (self, other) {
            (Json::Null, Json::Null) => true,
            (Json::Boolean(one), Json::Boolean(other)) => one == other,
            (Json::Number(one), Json::Number(other)) => same_number(*one, *other),
            (Json::String(one), Json::String(other)) => one == other,
            (Json::Array(one), Json::Array(other)) if one.len() == other.len() => {
                one.iter().zip(other).all(|(one, other)| one.equals(other, same_number))
            }
            (Json::Object(one), Json::Object(other)) if one.len() == other.len() => {
                let mut pairs = sorted_by_name(one).into_iter().zip(sorted_by_name(other));
                pairs.all(|((name, value), (other_name, other_value))| {
                    name == other_name && value.equals(other_value, same_number)
                })
            }
            _ => false,
        }
    }

    /// Sorts the members of all objects by their names.
    pub(crate) fn sort_members(&mut self) {
        if let Json::Object(members) = self {
            members.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        }
        self.for_each_child(Json::sort_members);
    }

    /// Rounds the elements of all arrays, at any depth, that consist only of numbers to the precision of `format`.
    /// Fails if one is out of its range.
    pub(crate) fn round_arrays(&mut self, format: FloatFormat) -> Result<(), ErrorReply> {
        let is_numeric =
            matches!(self, Json::Array(_)) && self.children().all(|child| matches!(child, Json::Number(_)));

        for index in 0..self.child_count().unwrap_or(0) {
            match self.child_mut(index) {
                Some(Json::Number(number)) if is_numeric => *number = format.round(*number)?,
                Some(child) => child.round_arrays(format)?,
                None => {}
            }
        }
        Ok(())
    }

    fn for_each_child(&mut self, each: fn(&mut Json<'t>)) {
        match self {
            Json::Array(elements) => elements.iter_mut().for_each(each),
            Json::Object(members) => members.iter_mut().for_each(|(_, value)| each(value)),
            _ => {}
        }
    }
}

fn sorted_by_name<'m, 't>(members: &'m [Member<'t>]) -> Vec<&'m Member<'t>> {
    let mut sorted = Vec::from_iter(members);
    sorted.sort_unstable_by(|one, other| one.0.cmp(&other.0));
    sorted
}

/// Returns the text under which a document is stored.
///
/// # Errors
/// If the text is not valid JSON, or is nested too deeply.
pub fn stored_json(text: &[u8]) -> Result<Vec<u8>, ErrorReply> {
    let budget = Budget::for_tools();
    let document = parse(text, &budget).map_err(error_of)?;
    compact_text(&document, text.len(), &budget).map_err(error_of)
}

/// Like [`stored_json`], with the members of each object in the order of their names, so that equal documents have the
/// same text.
///
/// # Errors
/// If the text is not valid JSON, or is nested too deeply.
pub fn sorted_json(text: &[u8]) -> Result<Vec<u8>, ErrorReply> {
    let budget = Budget::for_tools();
    let mut document = parse(text, &budget).map_err(error_of)?;
    document.sort_members();
    compact_text(&document, text.len(), &budget).map_err(error_of)
}
