//! Hashes of Redis 8.10 whose field names are stored once for a whole file.
//!
//! ```text
//! template   id · number · field…
//! small      30 · listpack of id, value…
//! others     32 · id · value…
//! ```

use super::blobs::listpack;
use super::elements::{Decoded, Element};
use super::reader::Reader;
use super::{Read, Unreadable, is_of_valkey, kind, too_large};
use crate::number::parse_u64;
use crate::value_type::ValueType;
use std::collections::BTreeMap;

const BYTES_MAX: usize = 256 << 20;
const OVERHEAD_BYTES: usize = 48;

/// The templates that a file has defined so far.
#[derive(Default)]
pub struct Templates {
    fields: BTreeMap<u64, Vec<Vec<u8>>>,
    bytes: usize,
}

impl Templates {
    /// Returns whether values of this type refer to a template.
    pub fn is_used_by(kind: u8, version: u16) -> bool {
        matches!(kind, kind::TEMPLATE_LISTPACK | kind::TEMPLATE_ARRAY) && !is_of_valkey(version)
    }

    /// Reads and remembers a template: an id, and the field names that the hashes with that id share. Fails if it is
    /// empty or repeats an id, or if all templates exceed their size limit.
    pub fn define(&mut self, from: &mut Reader<'_>) -> Read<()> {
        let id = from.length()?;
        let mut fields = Vec::new();
        for _ in 0..from.length()? {
            let field = from.string()?.into_owned();
            self.bytes += field.len() + OVERHEAD_BYTES;
            if self.bytes > BYTES_MAX {
                return Err(too_large(BYTES_MAX));
            }
            fields.push(field);
        }

        if fields.is_empty() || self.fields.insert(id, fields).is_some() {
            Err(Unreadable::Damaged)
        } else {
            Ok(())
        }
    }

    /// Reads a hash that stores only the id of a template (a shared list of field names) and one value for each of its
    /// fields. Passes the fields with their values to `each`.
    pub fn read_hash(
        &self,
        from: &mut Reader<'_>,
        kind: u8,
        each: &mut dyn FnMut(Element<'_>) -> Read<()>,
    ) -> Read<Decoded> {
        let fields_of = |id: Option<u64>| id.and_then(|id| self.fields.get(&id)).ok_or(Unreadable::Damaged);
        if kind == kind::TEMPLATE_ARRAY {
            for field in fields_of(Some(from.length()?))? {
                each(Element::Field(field, &from.string()?, None))?;
            }
            return Ok(Decoded::Plain(ValueType::Hash));
        }

        // In a listpack, the first element is the id. `remaining` then has the fields that still need a value.
        let mut remaining: Option<std::slice::Iter<'_, Vec<u8>>> = None;
        listpack(&from.string()?, &mut |word| match &mut remaining {
            None => fields_of(parse_u64(word)).map(|fields| remaining = Some(fields.iter())),
            Some(fields) => each(Element::Field(fields.next().ok_or(Unreadable::Damaged)?, word, None)),
        })?;

        let has_all_values = remaining.is_some_and(|fields| fields.len() == 0);
        if has_all_values { Ok(Decoded::Plain(ValueType::Hash)) } else { Err(Unreadable::Damaged) }
    }
}
