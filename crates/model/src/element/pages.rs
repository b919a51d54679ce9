//! Paged storage for long strings that are modified in part. Each page has its own entry, so that a change
//! writes only the affected pages.
//!
//! ```text
//! space   rest of the key     value
//! B       number of page 4    its 2 KiB; what is missing of them, or all, is zeros
//! ```
//!
//! The element count in the metadata entry is the length of the string. A string is converted to pages by the
//! first partial change after it has exceeded [`WHOLE_BYTES_MAX`], or by one that leaves a longer gap of zeros.
//! It stays paged until it is overwritten as a whole. Clients cannot observe the difference.

use super::{ElementKey, ElementRange, Expanded, Incarnation, Space};
use crate::context::{Context, damaged};
use crate::effects::Value;
use crate::error::{Cause, ErrorReply, Stop};
use crate::value_type::ValueType;
use crate::view::Record;
use bytes::{Bytes, BytesMut};
use std::ops::{ControlFlow, Range};

/// The size of a page in bytes.
const PAGE_BYTES: usize = 2 * 1024;

/// A string up to this length is written as a whole.
const WHOLE_BYTES_MAX: usize = 64 * 1024;

/// A string of which a part is read or changed.
pub(crate) struct Text {
    /// The length in bytes, or 0 if the key is absent.
    pub(crate) length: usize,
    expires_at: Option<u64>,
    layout: StringLayout,
}

impl Text {
    /// Whether the key exists. The string may be empty.
    pub(crate) fn exists(&self) -> bool {
        !matches!(self.layout, StringLayout::Absent)
    }
}

/// How a string is stored.
enum StringLayout {
    Absent,
    Whole(Bytes),
    InPages(Incarnation),
}

/// Returns the length of a string, given its stored value and type.
pub fn string_bytes(value: &[u8], value_type: ValueType) -> u64 {
    match value_type {
        ValueType::PagedString => {
            Expanded::read(&Bytes::copy_from_slice(value), None).map_or(0, |all| all.count)
        }
        _ => value.len() as u64,
    }
}

/// Returns the maximum number of page entries for a string of this length.
pub(crate) fn pages_of(bytes: u64) -> u64 {
    bytes.div_ceil(PAGE_BYTES as u64)
}

fn at(key: &[u8], incarnation: Incarnation, page: usize) -> ElementKey<'_> {
    let number = u32::try_from(page).unwrap_or(u32::MAX);
    ElementKey::new(key, incarnation, Space::PAGES, &[&number.to_be_bytes()])
}

/// Returns the pages that contain this byte range.
fn pages(bytes: &Range<usize>) -> Range<usize> {
    bytes.start / PAGE_BYTES..bytes.end.div_ceil(PAGE_BYTES)
}

impl<'r> Context<'_, 'r> {
    /// Opens the string under `key`, for reading or changing parts of it. The pages of a paged string are not read. An
    /// absent key yields an empty string, and another type an error.
    pub(crate) fn text(&self, key: &[u8]) -> Result<Text, Stop> {
        let Some(Record { value, expires_at, value_type, .. }) = self.record(key)? else {
            return Ok(Text { length: 0, expires_at: None, layout: StringLayout::Absent });
        };
        match value_type {
            ValueType::String => {
                Ok(Text { length: value.len(), expires_at, layout: StringLayout::Whole(value) })
            }
            ValueType::PagedString => {
                let all = Expanded::read(&value, expires_at).ok_or_else(|| damaged(key, "is damaged"))?;
                let length = usize::try_from(all.count).map_err(|_| damaged(key, "is damaged"))?;
                Ok(Text { length, expires_at, layout: StringLayout::InPages(all.incarnation) })
            }
            _ => Err(ErrorReply::wrong_type().into()),
        }
    }

    /// Returns a byte range of a string, truncated at the end of the string. Of a paged string, only the pages in the
    /// range are read, and the range must fit into a reply.
    pub(crate) fn text_part(&self, key: &[u8], text: &Text, bytes: Range<usize>) -> Result<Bytes, Stop> {
        let bytes = bytes.start.min(text.length)..bytes.end.min(text.length);
        if bytes.is_empty() {
            return Ok(Bytes::new());
        }

        let incarnation = match &text.layout {
            StringLayout::Absent => return Ok(Bytes::new()),
            StringLayout::Whole(value) => return Ok(value.slice(bytes)),
            StringLayout::InPages(incarnation) => *incarnation,
        };

        let bytes_max = self.reply_bytes_max();
        if bytes.len() as u64 > bytes_max {
            let limit = ErrorReply::origin_of_reply_limit(bytes_max);
            let text = format!("ERR the command reads more than {bytes_max} bytes of a string ({limit})");
            return Err(ErrorReply::new(text).because_of(Cause::TooLarge).into());
        }

        let pages = pages(&bytes);
        let mut is_damaged = false;
        let mut part = BytesMut::zeroed(bytes.len());
        let number = |page: usize| u32::try_from(page).unwrap_or(u32::MAX).to_be_bytes();
        let range = ElementRange::all(key, incarnation, Space::PAGES)
            .from(&number(pages.start))
            .before(&number(pages.end));

        self.elements(&range, &mut |rest, page| {
            let page_number =
                rest.try_into().ok().and_then(|number| usize::try_from(u32::from_be_bytes(number)).ok());
            let begin = page_number.and_then(|number| number.checked_mul(PAGE_BYTES));
            // Copy the overlap of this page and `bytes`. What no page covers stays zero.
            let is_valid = page.len() <= PAGE_BYTES
                && begin.is_some_and(|begin| {
                    let from = begin.max(bytes.start);
                    let to = (begin + page.len()).min(bytes.end);
                    if from >= to {
                        return true;
                    }
                    let place = part.get_mut(from - bytes.start..to - bytes.start);
                    let found = page.get(from - begin..to - begin);
                    place.zip(found).map(|(place, found)| place.copy_from_slice(found)).is_some()
                });
            is_damaged |= !is_valid;
            if is_damaged { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;

        if is_damaged { Err(damaged(key, "is damaged")) } else { Ok(part.freeze()) }
    }

    /// Returns the key's record. A string stored in pages is assembled and returned as an ordinary string.
    pub(crate) fn whole_record(&self, key: &[u8]) -> Result<Option<Record>, Stop> {
        match self.record(key)? {
            Some(record) if record.value_type == ValueType::PagedString => {
                let text = self.text(key)?;
                let value = self.text_part(key, &text, 0..text.length)?;
                Ok(Some(Record { value, value_type: ValueType::String, ..record }))
            }
            found => Ok(found),
        }
    }

    /// Modifies a byte range of a string, first extending the string with zeros to the end of the range.
    /// `change` receives the bytes and returns a result and whether it changed any. Returns that result and
    /// the new length of the string.
    pub(crate) fn change_text<T>(
        &mut self,
        key: &'r [u8],
        text: Text,
        bytes: Range<usize>,
        change: impl FnOnce(&mut [u8]) -> (T, bool),
    ) -> Result<(T, usize), Stop> {
        let length = text.length.max(bytes.end);
        if length > text.length {
            self.view().settings().write_limits.check_value(length as u64)?;
        }

        let gap = bytes.start.saturating_sub(text.length);
        // A string in one value is converted to pages only if it is long, or the change leaves a long gap of zeros, and
        // the view supports separate entries.
        let stays_whole =
            text.length.max(gap) <= WHOLE_BYTES_MAX || self.view().settings().packed_limits.is_none();

        // A short string is read whole. Of a long one, read only the pages that contain the byte range, up to
        // the end of the string.
        let window = match &text.layout {
            StringLayout::Absent | StringLayout::Whole(_) if stays_whole => 0..length,
            _ => {
                let pages = pages(&bytes);
                pages.start * PAGE_BYTES..(pages.end * PAGE_BYTES).min(length)
            }
        };

        let former = self.text_part(key, &text, window.clone())?;
        let mut new = BytesMut::with_capacity(window.len());
        new.extend_from_slice(&former);
        new.resize(window.len(), 0);

        let place = new.get_mut(bytes.start - window.start..bytes.end - window.start);
        let (outcome, is_changed) = change(place.unwrap_or_default());
        if !is_changed && length == text.length {
            return Ok((outcome, length));
        }

        let new = new.freeze();
        let incarnation = match text.layout {
            StringLayout::Absent | StringLayout::Whole(_) if stays_whole => {
                self.put_owned(key, new, text.expires_at);
                return Ok((outcome, length));
            }
            StringLayout::Absent => self.new_incarnation(key)?,
            StringLayout::Whole(value) => self.put_pages(key, &value)?,
            StringLayout::InPages(incarnation) => incarnation,
        };

        // Write only the pages that have changed.
        for page in pages(&window) {
            let begin = page * PAGE_BYTES - window.start;
            let page_of = |all: &Bytes| all.slice(begin.min(all.len())..(begin + PAGE_BYTES).min(all.len()));
            let changed = page_of(&new);
            if changed != page_of(&former) {
                self.set_element(&at(key, incarnation, page), Value::Owned(changed));
            }
        }

        let all =
            Expanded { incarnation, count: length as u64, state: Bytes::new(), expires_at: text.expires_at };
        self.put_expanded(key, ValueType::PagedString, &all);
        Ok((outcome, length))
    }

    /// Splits a string that was stored as a single value into pages, writes them under a new collection id, and returns
    /// that id. Pages of zeros are left out, because a missing page reads as zeros.
    fn put_pages(&mut self, key: &'r [u8], value: &Bytes) -> Result<Incarnation, Stop> {
        let incarnation = self.new_incarnation(key)?;
        for page in pages(&(0..value.len())) {
            let begin = page * PAGE_BYTES;
            let bytes = value.slice(begin..(begin + PAGE_BYTES).min(value.len()));
            if bytes.iter().any(|byte| *byte != 0) {
                self.set_element(&at(key, incarnation, page), Value::Owned(bytes));
            }
        }
        Ok(incarnation)
    }
}
