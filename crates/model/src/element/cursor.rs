//! Reads a range of elements page by page, so that a command can write in between, and needs memory for only
//! one page.

use super::{ElementRange, TreeKey};
use crate::context::Context;
use crate::error::Stop;
use bytes::Bytes;
use std::collections::VecDeque;
use std::ops::ControlFlow;

/// The size of a page in bytes. A single element may exceed it.
pub(super) const PAGE_BYTES: usize = 128 << 10;

/// An element's storage key without the common prefix, and its value.
pub(crate) type StoredElement = (TreeKey, Bytes);

/// A position in a range of elements. The range's limit is ignored.
pub(crate) struct Cursor<'k> {
    /// The part of the range that has not been read yet.
    unread: Option<ElementRange<'k>>,
    page: VecDeque<StoredElement>,
    page_bytes: usize,
}

impl<'k> Cursor<'k> {
    pub(crate) fn new(range: ElementRange<'k>) -> Cursor<'k> {
        Cursor::with_page_bytes(range, PAGE_BYTES)
    }

    pub(super) fn with_page_bytes(range: ElementRange<'k>, page_bytes: usize) -> Cursor<'k> {
        let (low, high) = range.bounds();
        let unread = (low < high).then(|| range.limit(usize::MAX));
        Cursor { unread, page: VecDeque::new(), page_bytes }
    }

    /// Returns the next element without advancing. Reads the next page if the current one is used up.
    pub(super) fn peek(&mut self, context: &Context<'_, '_>) -> Result<Option<&StoredElement>, Stop> {
        if self.page.is_empty()
            && let Some(range) = self.unread.take()
        {
            let mut bytes = 0;
            context.elements(&range, &mut |rest, value| {
                bytes += size_of::<StoredElement>() + rest.len() + value.len();
                self.page.push_back((TreeKey::from_slice(rest), value.to_bytes()));
                if bytes < self.page_bytes { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;

            // A page that is not full has reached the end of the range.
            if bytes >= self.page_bytes {
                self.unread = self.page.back().map(|(last_key, _)| range.beyond(last_key));
            }
        }
        Ok(self.page.front())
    }

    /// Returns the next element and advances past it.
    pub(crate) fn next(&mut self, context: &Context<'_, '_>) -> Result<Option<StoredElement>, Stop> {
        self.peek(context)?;
        Ok(self.page.pop_front())
    }
}
