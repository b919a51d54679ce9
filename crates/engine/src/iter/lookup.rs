//! Determines the entry that a view sees for one key. Sources are searched from newest to oldest, until an
//! entry is found that no older source can supersede.

use super::visible::Visibility;
use crate::error::Result;
use crate::sst::Head;
use crate::types::{Kind, Version};
use bytes::Bytes;

/// The next action of a point lookup after it has examined an entry of the key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// Examine the key's next entry in the same memtable or table.
    Next,
    /// This memtable or table has no higher visible version of the key; continue with the next older one.
    NextSource,
    /// The lookup is complete: no older memtable or table can have a higher version of the key.
    Done,
}

/// The state of a lookup.
#[derive(Debug)]
pub(crate) struct Lookup<'v> {
    view: Visibility<&'v [Version]>,
    best: Option<(Head, Bytes)>,
    /// The versions of the key whose writes were undone, and which are ignored in the current memtable or
    /// table and all older ones. Nearly always empty.
    retracted: Vec<Version>,
}

impl<'v> Lookup<'v> {
    pub(crate) fn new(view: Visibility<&'v [Version]>) -> Lookup<'v> {
        Lookup { view, best: None, retracted: Vec::new() }
    }

    /// Returns the highest version that has been found so far.
    pub(crate) fn best_version(&self) -> Option<Version> {
        self.best.as_ref().map(|(head, _)| head.version)
    }

    pub(crate) fn into_best(self) -> Option<(Head, Bytes)> {
        self.best
    }

    /// Processes an entry of the key. Memtables and tables must be searched from newest to oldest, and the
    /// entries of each by descending version and then sequence.
    ///
    /// An entry normally has a version above everything in older memtables and tables, so it ends the search
    /// if the reader sees it. An entry that is marked `late` was written out of version order, and an older
    /// memtable or table may supersede it.
    pub(crate) fn offer(&mut self, head: &Head, payload: impl FnOnce() -> Result<Bytes>) -> Result<Step> {
        if !self.view.admits(head.version, head.sequence) || self.retracted.contains(&head.version) {
            return Ok(Step::Next);
        }
        if head.kind == Kind::Retract {
            self.retracted.push(head.version);
            return Ok(Step::Next);
        }

        // For equal versions, the newer source wins.
        if self.best.as_ref().is_none_or(|(best, _)| head.version > best.version) {
            self.best = Some((*head, payload()?));
        }
        Ok(if head.late { Step::NextSource } else { Step::Done })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(version: Version, sequence: u64, kind: Kind, late: bool) -> Head {
        Head { version, sequence, kind, late, expires_at: None, tag: 0 }
    }

    fn run(at: Version, upto: u64, hidden: &[Version], sources: &[&[Head]]) -> Option<Version> {
        let mut lookup = Lookup::new(Visibility { at, upto, hidden });
        'sources: for source in sources {
            for entry in source.iter().filter(|e| e.version <= at) {
                match lookup.offer(entry, || Ok(Bytes::new())).unwrap() {
                    Step::Next => {}
                    Step::NextSource => continue 'sources,
                    Step::Done => break 'sources,
                }
            }
        }
        lookup.into_best().map(|(head, _)| head.version)
    }

    #[test]
    fn a_late_entry_does_not_hide_a_higher_older_one() {
        let newer = [entry(5, 9, Kind::Value, true)];
        let older = [entry(7, 3, Kind::Value, false)];
        assert_eq!(run(100, 100, &[], &[&newer, &older]), Some(7));
        assert_eq!(run(6, 100, &[], &[&newer, &older]), Some(5));
    }

    #[test]
    fn a_retract_applies_only_to_its_own_and_older_sources() {
        let newest = [entry(7, 12, Kind::Value, true)];
        let middle = [entry(7, 9, Kind::Retract, false)];
        let oldest = [entry(7, 3, Kind::Value, false), entry(4, 2, Kind::Value, false)];
        assert_eq!(run(100, 100, &[], &[&middle, &oldest]), Some(4));
        assert_eq!(run(100, 100, &[], &[&newest, &middle, &oldest]), Some(7));
        assert_eq!(run(100, 8, &[], &[&middle, &oldest]), Some(7), "before the retract");
    }

    #[test]
    fn hidden_versions_are_skipped() {
        let source = [entry(7, 3, Kind::Value, false), entry(4, 2, Kind::Tombstone, false)];
        assert_eq!(run(100, 100, &[7], &[&source]), Some(4));
    }
}
