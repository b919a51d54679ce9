//! Stores the bits of a Bloom filter in pages.
//!
//! ```text
//! space   rest of the key     value
//! B       number of page 4    its 128 bytes
//! ```
//!
//! A missing page is all zeros. The pages are small because an item changes a different one for each of its hashes. The
//! element count in the metadata entry is the number of stored pages, and its state is the filter's header.

use super::{ElementKey, ElementRange, Expanded, Incarnation, Space};
use crate::bloom::BloomFilter;
use crate::context::{Context, damaged};
use crate::effects::Value;
use crate::error::Stop;
use crate::value_type::ValueType;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::{ControlFlow, Range};

const PAGE_BYTES: usize = 128;
const PAGE_BITS: u64 = PAGE_BYTES as u64 * 8;
/// The number of pages that a command keeps after it has only read them.
const READ_PAGES_MAX: usize = 4096;

type Page = [u8; PAGE_BYTES];

/// A Bloom filter that a command reads or changes.
pub(crate) struct StoredFilter<'r> {
    pub(crate) filter: BloomFilter,
    key: &'r [u8],
    incarnation: Incarnation,
    expires_at: Option<u64>,
    stored_pages: u64,
    /// Whether this command has created the filter, so that the view has none of its pages.
    is_new: bool,
    /// Pages that have been read, or `None` for missing ones.
    read: BTreeMap<u32, Option<Bytes>>,
    changed: BTreeMap<u32, Box<Page>>,
}

fn page_of_byte(byte: u64) -> u32 {
    u32::try_from(byte / PAGE_BYTES as u64).expect("the size of a filter is limited")
}

/// Returns the index of a bit's byte within its page, and its mask.
fn place_in_page(bit: u64) -> (usize, u8) {
    ((bit % PAGE_BITS / 8) as usize, 1 << (bit % 8))
}

impl<'r> StoredFilter<'r> {
    /// Opens the Bloom filter under a key, which must not have another type. Only its header is read; the pages with
    /// its bits are read when they are needed.
    pub(crate) fn open(context: &Context<'_, '_>, key: &'r [u8]) -> Result<Option<StoredFilter<'r>>, Stop> {
        let Some(all) = context.expanded(key, ValueType::Bloom)? else { return Ok(None) };
        Ok(Some(StoredFilter {
            filter: BloomFilter::from_header(&all.state).map_err(|_| damaged(key, "is damaged"))?,
            key,
            incarnation: all.incarnation,
            expires_at: all.expires_at,
            stored_pages: all.count,
            is_new: false,
            read: BTreeMap::new(),
            changed: BTreeMap::new(),
        }))
    }

    /// Begins a filter without bits. It exists once it has been [stored](StoredFilter::store).
    pub(crate) fn create(
        context: &mut Context<'_, 'r>,
        key: &'r [u8],
        filter: BloomFilter,
        expires_at: Option<u64>,
    ) -> Result<StoredFilter<'r>, Stop> {
        Ok(StoredFilter {
            filter,
            key,
            incarnation: context.new_incarnation(key)?,
            expires_at,
            stored_pages: 0,
            is_new: true,
            read: BTreeMap::new(),
            changed: BTreeMap::new(),
        })
    }

    fn key_of(&self, page: u32) -> ElementKey<'r> {
        ElementKey::new(self.key, self.incarnation, Space::PAGES, &[&page.to_be_bytes()])
    }

    /// Returns a page of the Bloom filter as it was before this command, or `None` if it is not stored and thus all
    /// zeros.
    fn stored_page(&mut self, context: &Context<'_, '_>, page: u32) -> Result<Option<&Bytes>, Stop> {
        if self.is_new {
            return Ok(None);
        }

        // `read` caches the pages. It is emptied when it is full, which bounds the memory of a command with many items.
        if self.read.len() == READ_PAGES_MAX {
            self.read.clear();
        }

        let key = self.key_of(page);
        let found = match self.read.entry(page) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => unknown.insert(context.element(&key)?),
        };
        if found.as_ref().is_some_and(|bytes| bytes.len() != PAGE_BYTES) {
            return Err(damaged(self.key, "is damaged"));
        }
        Ok(found.as_ref())
    }

    /// Returns this command's writable copy of a page of the Bloom filter. The first call for a page checks the limits
    /// on work and writes, and copies the stored page or begins with zeros.
    fn page_mut(&mut self, context: &Context<'_, '_>, page: u32) -> Result<&mut Page, Stop> {
        if !self.changed.contains_key(&page) {
            context.count_work(0)?;
            context.check_written(((self.changed.len() + 1) * PAGE_BYTES) as u64)?;

            let mut bytes = Box::new([0; PAGE_BYTES]);
            match self.stored_page(context, page)? {
                Some(stored) => bytes.copy_from_slice(stored),
                None => self.stored_pages += 1,
            }
            self.changed.insert(page, bytes);
        }
        Ok(self.changed.get_mut(&page).expect("the page has been inserted"))
    }

    pub(crate) fn has_bit(&mut self, context: &Context<'_, '_>, bit: u64) -> Result<bool, Stop> {
        let page = page_of_byte(bit / 8);
        let (index, mask) = place_in_page(bit);
        if let Some(changed) = self.changed.get(&page) {
            return Ok(changed[index] & mask != 0);
        }
        Ok(self.stored_page(context, page)?.is_some_and(|bytes| bytes[index] & mask != 0))
    }

    pub(crate) fn set_bit(&mut self, context: &Context<'_, '_>, bit: u64) -> Result<(), Stop> {
        if !self.has_bit(context, bit)? {
            let (index, mask) = place_in_page(bit);
            self.page_mut(context, page_of_byte(bit / 8))?[index] |= mask;
        }
        Ok(())
    }

    /// Returns a range of the Bloom filter's bytes, as they were before this command. Missing pages read as zeros.
    pub(crate) fn read_bytes(&self, context: &Context<'_, '_>, range: Range<u64>) -> Result<Vec<u8>, Stop> {
        let first_page = page_of_byte(range.start);
        let end_page = page_of_byte(range.end + PAGE_BYTES as u64 - 1);
        let count = (end_page - first_page) as usize;
        context.expect_work(count)?;
        // Fail before allocating more than a reply may hold.
        context.room().take(count * PAGE_BYTES)?;

        let mut pages = vec![[0; PAGE_BYTES]; count];
        let mut is_damaged = false;
        let stored = ElementRange::all(self.key, self.incarnation, Space::PAGES);
        context.elements(
            &stored.from(&first_page.to_be_bytes()).before(&end_page.to_be_bytes()),
            &mut |rest, bytes| {
                // The suffix of the key is the number of the page.
                let index = rest
                    .try_into()
                    .ok()
                    .and_then(|number| u32::from_be_bytes(number).checked_sub(first_page));
                match index.and_then(|index| pages.get_mut(index as usize)) {
                    Some(page) if bytes.len() == PAGE_BYTES => page.copy_from_slice(bytes),
                    _ => is_damaged = true,
                }
                ControlFlow::Continue(())
            },
        )?;
        if is_damaged {
            return Err(damaged(self.key, "is damaged"));
        }

        let mut bytes = pages.into_flattened();
        bytes.drain(..(range.start % PAGE_BYTES as u64) as usize);
        bytes.truncate((range.end - range.start) as usize);
        Ok(bytes)
    }

    /// Overwrites the Bloom filter's bytes from `start` on. A missing page is not created if it would get only zeros.
    pub(crate) fn write_bytes(
        &mut self,
        context: &Context<'_, '_>,
        mut start: u64,
        mut bytes: &[u8],
    ) -> Result<(), Stop> {
        context.expect_work(bytes.len() / PAGE_BYTES)?;
        while !bytes.is_empty() {
            let page = page_of_byte(start);
            let offset = (start % PAGE_BYTES as u64) as usize;
            let (part, rest) = bytes.split_at(bytes.len().min(PAGE_BYTES - offset));

            let is_stored = self.changed.contains_key(&page) || self.stored_page(context, page)?.is_some();
            if is_stored || part.iter().any(|byte| *byte != 0) {
                self.page_mut(context, page)?[offset..][..part.len()].copy_from_slice(part);
            }
            start += part.len() as u64;
            bytes = rest;
        }
        Ok(())
    }

    /// Gives a new Bloom filter all of its bits. Pages of only zeros are not stored, because a missing page reads as
    /// zeros. A long command stages the pages (stores them in pieces), so they need not fit into one write.
    pub(crate) fn fill(&mut self, context: &mut Context<'_, 'r>, bits: &[u8]) -> Result<(), Stop> {
        context.expect_work(bits.len() / PAGE_BYTES)?;
        for (number, part) in (0..).zip(bits.chunks(PAGE_BYTES)) {
            if part.iter().any(|byte| *byte != 0) {
                let mut page = vec![0; PAGE_BYTES];
                page[..part.len()].copy_from_slice(part);
                context.set_element(&self.key_of(number), Value::Owned(page.into()));
                context.check_written(0)?;
                self.stored_pages += 1;
            }
        }
        Ok(())
    }

    /// Writes the changed pages of the Bloom filter, and the metadata under its key, which holds the filter's header
    /// and the number of stored pages.
    pub(crate) fn store(mut self, context: &mut Context<'_, 'r>) {
        for (number, page) in std::mem::take(&mut self.changed) {
            let page: Box<[u8]> = page;
            context.set_element(&self.key_of(number), Value::Owned(page.into()));
        }

        let all = Expanded {
            incarnation: self.incarnation,
            count: self.stored_pages,
            state: self.filter.header().into(),
            expires_at: self.expires_at,
        };
        context.put_expanded(self.key, ValueType::Bloom, &all);
    }
}
