//! Undoes the changed elements of hashes, sets and sorted sets, and leaves the others alone.
//!
//! A script compares and writes each element, so writes to other elements can neither be lost nor make it fail.

use super::past::{PastKey, record_of};
use super::restorer::{KeyOutcome, Report};
use crate::data::batch::Batch;
use crate::data::record::{Namespace, Record};
use crate::data::value::{PIECE_BYTES, Value};
use crate::error::Result;
use crate::remote::client::Client;
use crate::remote::fetch::Fetcher;
use kvorum_model::rdb::Element;
use kvorum_model::{ValueType, double_text};
use std::collections::HashMap;
use xxhash_rust::xxh3::xxh3_64;

const SCRIPT: &[u8] = include_bytes!("elements.lua");
/// A larger collection is compared in several passes, each over a part of its names.
const COMPARED_BYTES_MAX: u64 = 8 << 20;
const ELEMENTS_PER_SCRIPT: usize = 200;

/// The value of an element as the script takes it, and its expiry time.
#[derive(Default, PartialEq)]
struct State {
    /// Empty if the element is absent, and otherwise `=` followed by its value.
    value: Vec<u8>,
    expires_at: Option<u64>,
}

impl State {
    fn has_expired(&self, now_ms: u64) -> bool {
        self.expires_at.is_some_and(|time| time <= now_ms)
    }

    /// Returns the state as an argument of the script. An element that has expired is absent.
    fn text(&self, now_ms: u64) -> Vec<u8> {
        if self.value.is_empty() || self.has_expired(now_ms) {
            return Vec::new();
        }
        [time_text(self.expires_at).as_slice(), &self.value].concat()
    }
}

pub(super) struct ElementRestorer {
    /// Reads the end of the period.
    pub(super) until: Fetcher,
    pub(super) writer: ElementWriter,
}

pub(super) struct ElementWriter {
    pub(super) client: Client,
    pub(super) namespace: Namespace,
    /// If there are any, no other elements and no other keys are rewound.
    pub(super) names: Vec<Vec<u8>>,
    pub(super) overwrites: bool,
    pub(super) expires: bool,
    pub(super) is_dry_run: bool,
}

/// The scripts that have not been sent, and the sums of the replies for each key of a group.
struct Scripts {
    batch: Batch,
    keys: Vec<usize>,
    totals: Vec<Option<[u64; 2]>>,
}

impl ElementRestorer {
    /// Undoes the changed elements of the keys that were a hash, set or sorted set of the same type at both ends of the
    /// rewind's period, and reports their outcomes. Returns the keys that the caller must rewind as a whole instead.
    pub(super) fn rewind(&mut self, group: Vec<PastKey>, report: Report<'_>) -> Result<Vec<PastKey>> {
        let keys: Vec<_> = group.iter().map(|past| past.key.as_slice()).collect();
        let mut scripts =
            Scripts { batch: Batch::default(), keys: Vec::new(), totals: vec![None; keys.len()] };
        let now_ms = self.writer.client.time_ms()?;
        let writer = &mut self.writer;

        self.until.fetch(&writer.namespace.clone(), &keys, &mut |index, item| match (
            &group[index].record,
            record_of(item)?,
        ) {
            (Some(past), Some(until))
                if !writer.deletes_as_expired(past, now_ms)
                    && past.value.value_type == until.value.value_type
                    && matches!(
                        past.value.value_type,
                        ValueType::Hash | ValueType::Set | ValueType::SortedSet
                    ) =>
            {
                // Mark the key as handled here, even if none of its elements has changed.
                scripts.totals[index].get_or_insert_default();
                writer.undo(&mut scripts, index, keys[index], past, &until, now_ms)
            }
            _ => Ok(()),
        })?;
        writer.send(&mut scripts)?;

        let mut whole = Vec::new();
        for (past, totals) in group.into_iter().zip(scripts.totals) {
            // The totals are the numbers of undone changes, and of those that later writes have followed. `None` means
            // that no script applies to the key.
            match totals {
                None if writer.selects_all_of(&past)? => whole.push(past),
                None => {}
                Some([0, 0]) => report(&past.key, KeyOutcome::Unchanged),
                // The key may have expired, which only the feed can tell from a later write.
                Some([0, _]) if writer.names.is_empty() => whole.push(past),
                Some([0, _]) => report(&past.key, KeyOutcome::Kept),
                Some([_, later]) => {
                    report(&past.key, KeyOutcome::Restored { overwrote: later > 0 && writer.overwrites });
                    // Some elements were restored and others kept, so the key is reported as both.
                    if later > 0 && !writer.overwrites {
                        report(&past.key, KeyOutcome::Kept);
                    }
                }
            }
        }
        Ok(whole)
    }
}

impl ElementWriter {
    /// Returns whether the whole key is to be deleted, because its time to live in `past` has ended.
    fn deletes_as_expired(&self, past: &Record, now_ms: u64) -> bool {
        let has_expired = past.expires_at.is_some_and(|time| time <= now_ms);
        has_expired && self.expires && self.names.is_empty()
    }

    /// Returns whether the selection covers a whole key: either no elements are named, or the key was a hash, set or
    /// sorted set with only named elements, with the last of which it may have been deleted.
    fn selects_all_of(&self, past: &PastKey) -> Result<bool> {
        let is_small = |record: &&Record| record.value.count() <= self.names.len() as u64;
        let has_names = |record: &&Record| {
            matches!(record.value.value_type, ValueType::Hash | ValueType::Set | ValueType::SortedSet)
        };
        let Some(record) = past.record.as_ref().filter(is_small).filter(has_names) else {
            return Ok(self.names.is_empty());
        };

        let mut has_others = false;
        record.value.for_each_piece(&mut |elements| {
            has_others |= elements
                .iter()
                .filter_map(state_of)
                .any(|(name, _)| self.names.iter().all(|wanted| wanted != name));
            Ok(())
        })?;
        Ok(!has_others)
    }

    /// Queues the scripts that return a collection's changed elements and its expiry time from their state at the end of
    /// the period, `until`, to that at its beginning, `past`. `index` is the key's place in the totals of `scripts`. A
    /// full batch is sent at once.
    fn undo(
        &mut self,
        scripts: &mut Scripts,
        index: usize,
        key: &[u8],
        past: &Record,
        until: &Record,
        now_ms: u64,
    ) -> Result<()> {
        let values = [&past.value, &until.value];
        // The script gets the key's expiry time to restore and the one at the end of the period. They are the same if
        // only named elements are rewound, or if the past time has ended.
        let undoes_expiry = self.names.is_empty() && past.expires_at.is_none_or(|time| time > now_ms);
        let times =
            [if undoes_expiry { past } else { until }, until].map(|record| time_text(record.expires_at));

        let flag = |is_set: bool| if is_set { &b"1"[..] } else { b"0" };
        let command: &[u8] = if self.is_dry_run { b"EVAL_RO" } else { b"EVAL" };
        let head = [
            command,
            SCRIPT,
            b"1",
            key,
            values[0].value_type.name().as_bytes(),
            flag(!self.is_dry_run),
            flag(self.overwrites),
            &times[0],
            &times[1],
        ];

        // A script without elements changes only the expiry time of the key.
        if times[0] != times[1] {
            scripts.batch.push(&head);
            scripts.keys.push(index);
        }

        // To bound memory, each pass compares only the elements whose names hash to it.
        let passes = (values[0].bytes() + values[1].bytes()).div_ceil(COMPARED_BYTES_MAX);
        // Removals come last, because the last element would take the key and its time to live with it.
        for (removes, pass) in
            [false, true].into_iter().flat_map(|removes| (0..passes).map(move |pass| (removes, pass)))
        {
            let mut changes = self.changes(values, &|name| xxh3_64(name) % passes == pass, now_ms)?;
            changes.retain(|[_, past, ..]| past.is_empty() == removes);
            for part in changes.chunks(ELEMENTS_PER_SCRIPT) {
                scripts.batch.push(
                    &head.into_iter().chain(part.iter().flatten().map(Vec::as_slice)).collect::<Vec<_>>(),
                );
                scripts.keys.push(index);
                if scripts.batch.bytes.len() >= PIECE_BYTES {
                    self.send(scripts)?;
                }
            }
        }
        Ok(())
    }

    /// Returns the script's arguments `[name, past state, state at the end of the period]` for each selected element of
    /// this pass that differs between the two `values`. An empty state means that the element is absent.
    fn changes(
        &self,
        values: [&Value; 2],
        is_in_pass: &dyn Fn(&[u8]) -> bool,
        now_ms: u64,
    ) -> Result<Vec<[Vec<u8>; 3]>> {
        let mut states = HashMap::<Vec<u8>, [State; 2]>::new();
        for (side, value) in values.into_iter().enumerate() {
            value.for_each_piece(&mut |elements| {
                for (name, state) in elements.iter().filter_map(state_of) {
                    if is_in_pass(name)
                        && (self.names.is_empty() || self.names.iter().any(|wanted| wanted == name))
                    {
                        states.entry(name.to_vec()).or_default()[side] = state;
                    }
                }
                Ok(())
            })?;
        }

        let mut changes = Vec::new();
        for (name, [past, until]) in states {
            if let Some(past_text) = self.state_to_restore(&past, &until, now_ms) {
                changes.push([name, past_text, until.text(now_ms)]);
            }
        }
        Ok(changes)
    }

    /// Returns the state that the script is to give an element, or `None` if the period has no change of it to undo.
    fn state_to_restore(&self, past: &State, until: &State, now_ms: u64) -> Option<Vec<u8>> {
        if past == until {
            return None;
        }
        if !past.has_expired(now_ms) {
            return Some(past.text(now_ms));
        }

        // The past value would have expired by now. If the period has deleted or only renewed the element, there is nothing
        // to undo, unless `--overwrite` asks to replace a value that was written after the period.
        let is_only_renewed = past.value == until.value && !self.expires;
        if (until.value.is_empty() || is_only_renewed) && !self.overwrites {
            return None;
        }

        // An empty state deletes the element. `keep` restores its past value, but keeps its present time to live.
        if self.expires { Some(Vec::new()) } else { Some([b"keep", past.value.as_slice()].concat()) }
    }

    /// Executes the queued scripts, and adds the counts in each reply to the totals of its key.
    fn send(&mut self, scripts: &mut Scripts) -> Result<()> {
        let batch = std::mem::take(&mut scripts.batch);
        // `scripts.keys` has the index of each script's key, in the order of the replies.
        for (index, reply) in scripts
            .keys
            .drain(..)
            .zip(self.client.retry(&self.namespace, |connection| connection.pipeline(&batch))?)
        {
            for (total, count) in scripts.totals[index].iter_mut().flatten().zip(reply.items()) {
                *total += count.number().unwrap_or(0);
            }
        }
        Ok(())
    }
}

fn time_text(time: Option<u64>) -> Vec<u8> {
    time.map_or_else(|| "-1".to_owned(), |time| time.to_string()).into_bytes()
}

/// Returns an element's name and state, or `None` for a stream entry. The value gets the prefix `=`, so that an empty one
/// differs from an absent element.
fn state_of<'e>(element: &Element<'e>) -> Option<(&'e [u8], State)> {
    let marked = |value: &[u8]| [b"=", value].concat();
    match *element {
        Element::Item(member) => Some((member, State { value: marked(b""), expires_at: None })),
        Element::Scored(member, score) => {
            Some((member, State { value: marked(double_text(score).as_bytes()), expires_at: None }))
        }
        Element::Field(field, value, time) => Some((field, State { value: marked(value), expires_at: time })),
        Element::Entry(..) => None,
    }
}
