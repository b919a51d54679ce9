//! Parses JSON text with `serde_json`, into values that keep the order of their members.

use super::{Budget, Json, Member, Number};
use crate::error::{ErrorReply, Stop};
use foldhash::{HashMap, HashMapExt as _};
use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use std::borrow::Cow;
use std::cell::Cell;
use std::fmt;

/// The number of members up to which a repeated name is found without a hash table.
const FEW_MEMBERS: usize = 16;

/// Parses a text that a client has sent.
pub(crate) fn parse<'t>(text: &'t [u8], budget: &Budget) -> Result<Json<'t>, Stop> {
    Builder { budget, may_repeat_names: true, stop: Cell::new(None) }.parse(text)
}

/// Parses a text that [`Writer`](super::Writer) has written.
pub(crate) fn parse_stored<'t>(text: &'t [u8], budget: &Budget) -> Result<Json<'t>, Stop> {
    Builder { budget, may_repeat_names: false, stop: Cell::new(None) }.parse(text)
}

/// Removes repeated names from the members of an object. Each name keeps the position of its first member, and the
/// value of its last.
pub(super) fn without_repeated_names(members: Vec<Member<'_>>) -> Vec<Member<'_>> {
    let is_repeated = |index: usize| members[..index].iter().any(|earlier| earlier.0 == members[index].0);
    // For a few members, comparing all pairs avoids the hash table.
    if members.len() <= FEW_MEMBERS && !(1..members.len()).any(is_repeated) {
        return members;
    }

    let mut indexes = HashMap::with_capacity(members.len());
    let mut distinct: Vec<Member<'_>> = Vec::with_capacity(members.len());
    for (name, value) in members {
        let index = *indexes.entry(name.clone()).or_insert(distinct.len());
        match distinct.get_mut(index) {
            Some((_, earlier_value)) => *earlier_value = value,
            None => distinct.push((name, value)),
        }
    }
    distinct
}

struct Builder<'b> {
    budget: &'b Budget,
    may_repeat_names: bool,
    /// The reason for an error that is not one of the syntax. `serde_json` passes on only texts.
    stop: Cell<Option<Stop>>,
}

impl Builder<'_> {
    /// Parses a whole JSON text within the budget. If the budget has ended the parse, returns its error from
    /// `self.stop`, because `serde_json` passes on only texts.
    fn parse(self, text: &[u8]) -> Result<Json<'_>, Stop> {
        self.budget.process_text(text.len())?;
        let text =
            str::from_utf8(text).map_err(|_| ErrorReply::new("ERR the JSON text is not valid UTF-8"))?;

        let mut parser = serde_json::Deserializer::from_str(text);
        let parsed = (&self).deserialize(&mut parser).and_then(|value| parser.end().map(|()| value));
        parsed.map_err(|error| {
            self.stop.take().unwrap_or_else(|| ErrorReply::new(format!("ERR {error}")).into())
        })
    }

    #[inline]
    fn allocate<E: de::Error>(&self, bytes: usize) -> Result<(), E> {
        self.budget.allocate(bytes).map_err(|stop| {
            self.stop.set(Some(stop));
            E::custom("the budget is exhausted")
        })
    }

    /// Appends an item, and counts the memory before the vector grows.
    #[inline]
    fn push<T, E: de::Error>(&self, items: &mut Vec<T>, item: T) -> Result<(), E> {
        if items.len() == items.capacity() {
            let more = (items.len() / 2).max(4);
            self.allocate(more * size_of::<T>())?;
            items.reserve_exact(more);
        }
        items.push(item);
        Ok(())
    }
}

impl<'t> DeserializeSeed<'t> for &Builder<'_> {
    type Value = Json<'t>;

    fn deserialize<D: de::Deserializer<'t>>(self, parser: D) -> Result<Json<'t>, D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'t> Visitor<'t> for &Builder<'_> {
    type Value = Json<'t>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Json<'t>, E> {
        Ok(Json::Null)
    }

    fn visit_bool<E>(self, truth: bool) -> Result<Json<'t>, E> {
        Ok(Json::Boolean(truth))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Json<'t>, E> {
        Ok(Json::Number(Number::Integer(number)))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Json<'t>, E> {
        Ok(Json::Number(number.into()))
    }

    fn visit_f64<E>(self, number: f64) -> Result<Json<'t>, E> {
        Ok(Json::Number(Number::Float(number)))
    }

    fn visit_borrowed_str<E>(self, text: &'t str) -> Result<Json<'t>, E> {
        Ok(Json::String(Cow::Borrowed(text)))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Json<'t>, E> {
        self.allocate(text.len())?;
        Ok(Json::String(Cow::Owned(text.to_owned())))
    }

    fn visit_seq<A: SeqAccess<'t>>(self, mut access: A) -> Result<Json<'t>, A::Error> {
        let mut elements = Vec::new();
        while let Some(element) = access.next_element_seed(self)? {
            self.push(&mut elements, element)?;
        }
        Ok(Json::Array(elements))
    }

    fn visit_map<A: MapAccess<'t>>(self, mut access: A) -> Result<Json<'t>, A::Error> {
        let mut members = Vec::new();
        while let Some(name) = access.next_key_seed(self)? {
            let Json::String(name) = name else { return Err(de::Error::custom("key must be a string")) };
            self.push(&mut members, (name, access.next_value_seed(self)?))?;
        }

        // A client's text may repeat a name. A stored document never does, so it skips the check.
        if self.may_repeat_names {
            members = without_repeated_names(members);
        }
        Ok(Json::Object(members))
    }
}
