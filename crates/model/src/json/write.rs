//! Writes values as JSON text. Numbers and escapes have the same form as in Redis.

use super::{Budget, DEPTH_MAX, Json, Number, too_deep};
use crate::error::Stop;

/// The white space of a text. The default is none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Layout<'l> {
    /// Precedes a line once for each level.
    pub(crate) indent: &'l [u8],
    pub(crate) newline: &'l [u8],
    /// Follows the colon of a member.
    pub(crate) space: &'l [u8],
}

pub(crate) struct Writer<'w> {
    text: Vec<u8>,
    layout: Layout<'w>,
    budget: &'w Budget,
    depth: usize,
    depth_max: usize,
    /// The length up to which the text has been counted against the budget.
    counted_bytes: usize,
}

/// The length by which a text may grow between two checks of the budget.
const UNCHECKED_BYTES: usize = 4096;

/// Returns the text under which a document is stored. It is expected to have about `bytes`.
pub(crate) fn compact_text(document: &Json<'_>, bytes: usize, budget: &Budget) -> Result<Vec<u8>, Stop> {
    let mut writer = Writer { depth_max: DEPTH_MAX, ..Writer::new(Layout::default(), budget) };
    writer.text.reserve(bytes);
    writer.value(document)?;
    writer.finish()
}

impl<'w> Writer<'w> {
    /// Creates a writer for a reply, which can add levels around a document.
    pub(crate) fn new(layout: Layout<'w>, budget: &'w Budget) -> Writer<'w> {
        Writer { text: Vec::new(), layout, budget, depth: 0, depth_max: usize::MAX, counted_bytes: 0 }
    }

    pub(crate) fn finish(mut self) -> Result<Vec<u8>, Stop> {
        self.charge_new_text()?;
        Ok(self.text)
    }

    pub(crate) fn value(&mut self, value: &Json<'_>) -> Result<(), Stop> {
        match value {
            Json::Null => self.text.extend_from_slice(b"null"),
            Json::Boolean(true) => self.text.extend_from_slice(b"true"),
            Json::Boolean(false) => self.text.extend_from_slice(b"false"),
            Json::Number(number) => self.number(*number),
            Json::String(text) => self.string(text),
            Json::Array(elements) => self.array(elements)?,
            Json::Object(members) => {
                self.object(members.iter().map(|(name, value)| (&**name, value)), Writer::value)?;
            }
        }
        Ok(())
    }

    pub(crate) fn array<'v>(&mut self, elements: impl IntoIterator<Item = &'v Json<'v>>) -> Result<(), Stop> {
        self.container(*b"[]", elements, Writer::value)
    }

    /// Writes an object. `write` writes the value of a member.
    pub(crate) fn object<'n, T>(
        &mut self,
        members: impl IntoIterator<Item = (&'n str, T)>,
        write: impl Fn(&mut Self, T) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        self.container(*b"{}", members, |writer, (name, value)| {
            writer.string(name);
            writer.text.push(b':');
            writer.text.extend_from_slice(writer.layout.space);
            write(writer, value)
        })
    }

    /// Writes an array or object: `items` between `brackets`, separated by commas and the layout's line breaks. Fails
    /// if it would be nested too deeply.
    fn container<T>(
        &mut self,
        brackets: [u8; 2],
        items: impl IntoIterator<Item = T>,
        write: impl Fn(&mut Self, T) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        if self.depth == self.depth_max {
            return Err(too_deep().into());
        }
        self.text.push(brackets[0]);
        self.depth += 1;

        let mut is_empty = true;
        for item in items {
            if !is_empty {
                self.text.push(b',');
            }
            is_empty = false;
            self.begin_line()?;
            write(self, item)?;
        }

        self.depth -= 1;
        if !is_empty {
            self.begin_line()?;
        }
        self.text.push(brackets[1]);
        Ok(())
    }

    /// Writes the layout's line break and indentation, if it has any. Also charges the text to the budget once it has
    /// grown by more than `UNCHECKED_BYTES`.
    #[inline]
    fn begin_line(&mut self) -> Result<(), Stop> {
        if self.text.len() - self.counted_bytes > UNCHECKED_BYTES {
            self.charge_new_text()?;
        }

        let Layout { indent, newline, .. } = self.layout;
        if !newline.is_empty() || !indent.is_empty() {
            self.budget.check_room(newline.len() + indent.len() * self.depth)?;
            self.text.extend_from_slice(newline);
            for _ in 0..self.depth {
                self.text.extend_from_slice(indent);
            }
        }
        Ok(())
    }

    fn charge_new_text(&mut self) -> Result<(), Stop> {
        let bytes = self.text.len() - self.counted_bytes;
        self.counted_bytes = self.text.len();
        self.budget.allocate(bytes)?;
        self.budget.process_text(bytes)
    }

    fn number(&mut self, number: Number) {
        match number {
            Number::Integer(integer) => self.serialize(&integer),
            Number::Large(integer) => self.serialize(&integer),
            // `serde_json` would write `1e+16`, which differs from the text of Redis.
            Number::Float(float) => {
                self.text.extend_from_slice(ryu::Buffer::new().format_finite(float).as_bytes());
            }
        }
    }

    fn string(&mut self, text: &str) {
        self.serialize(text);
    }

    fn serialize(&mut self, scalar: &(impl serde::Serialize + ?Sized)) {
        serde_json::to_writer(&mut self.text, scalar).expect("writing a scalar to a vector cannot fail");
    }
}
