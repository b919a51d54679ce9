//! Writes the output of a flush. Memtables are filtered like the inputs of a compaction, so entries that no
//! view can see never reach a table.

use super::context::{CompactionContext, memory_of, purges_for};
use super::rewrite::{Layout, Rewritten, Sink};
use super::rules::{Rules, spans};
use crate::disk::Loan;
use crate::error::Result;
use crate::iter::{Bounds, Cursor, MemoryCursor, Merge};
use crate::memtable::Memtable;
use crate::sst::{Access, Head};
use crate::store::Shared;
use crate::tree::TreeState;
use crate::types::{Sequence, Space};
use std::collections::HashSet;
use std::sync::Arc;

impl Shared {
    /// Writes sealed memtables of a tree, given newest first, as tables of level 0 and a run of the past, and their
    /// large values as blob files. `upto` is their last sequence. The caller must sync the directories and then
    /// commit the manifest edit.
    ///
    /// Entries that no reader needs are dropped, as in a compaction. The past holds old entries that only reads of
    /// earlier states need. `loan` accounts for the disk space that is written.
    pub(crate) fn write_memtables<'f>(
        &'f self,
        tree: &TreeState,
        memtables: &[Arc<dyn Memtable>],
        upto: Sequence,
        loan: &mut Loan<'f>,
    ) -> Result<Rewritten<'f>> {
        let context = CompactionContext::of(self, tree, memtables)?;
        let sources = &context.sources;
        // A flush has no input tables, so all existing tables are older sources that stay as they are.
        let rules = Rules {
            older: spans(sources.levels.tables()),
            purges: Arc::new(purges_for(sources, &context.rules, &HashSet::new())),
            ..context.rules.clone()
        };
        let layout = Layout {
            level: 0,
            table_bytes: self.file_bytes_max(),
            cuts: &[],
            victims: &[],
            blobs: &sources.blobs,
            largest_sequence: upto,
            purged_upto: rules.purged_upto,
        };

        let mut unthrottled = |_, _| Ok(());
        let sink = Sink::new(self, layout, loan, &mut unthrottled);
        self.rewrite(tree, &rules, |space| merged(memtables, space, &rules), sink)
    }
}

/// Merges the memtables' entries of one key space, skipping most of those that would be dropped anyway
/// because a later write shadows them.
fn merged(memtables: &[Arc<dyn Memtable>], space: Space, rules: &Rules) -> Result<Merge> {
    let may_be_retracted = rules.memory.has_retracts || memory_of(memtables.iter()).has_retracts;
    // An entry hides the lower versions of its key for good if nothing can undo it, no history is kept below it,
    // and even the oldest snapshot (index 0) sees it.
    let hides = |head: &Head| {
        !may_be_retracted && rules.shadows(head.version) && rules.oldest_view_seeing(head.sequence) == 0
    };

    let backward = false;
    let cursor = |memtable: &Arc<dyn Memtable>| {
        let memtable = Arc::clone(memtable);
        Ok(Box::new(match space {
            Space::Data => MemoryCursor::survivors(memtable, &hides),
            _ => MemoryCursor::new(memtable, space, &Bounds::all(), backward, Access::Wait)?,
        }) as Box<dyn Cursor>)
    };
    Ok(Merge::new(memtables.iter().map(cursor).collect::<Result<_>>()?, space, backward))
}

#[cfg(test)]
mod tests {
    use crate::{Attributes, Batch, Durability, Parts, Settings, Store, TreeSettings, View};

    #[test]
    fn a_flush_keeps_overwritten_versions_that_a_snapshot_sees() {
        let dir = tempfile::tempdir().unwrap();
        let settings = Settings { background_threads: false, ..Settings::of_server() };
        let store = Store::open(dir.path().join("store"), settings, Parts::real()).unwrap();
        let tree = store.tree("t", TreeSettings::newest_only()).unwrap();
        let put = |version| {
            let mut batch = Batch::new();
            batch.put(&tree, b"k", version, b"v", Attributes::default());
            store.write(&batch, Durability::Buffered).unwrap().wait().unwrap();
        };
        (1..=3).for_each(put);
        let snapshot = store.snapshot();
        (4..=6).for_each(put);
        store.flush().unwrap();
        let version = |view: &View<'_>| tree.get(b"k", view).unwrap().map(|found| found.version);
        assert_eq!(version(&View { snapshot: Some(&snapshot), ..View::newest() }), Some(3));
        assert_eq!(version(&View::newest()), Some(6));
    }
}
