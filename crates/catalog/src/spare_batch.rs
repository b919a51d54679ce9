//! A reusable per-thread write batch. A new batch would have to grow four buffers for each write.

use kvorum_engine::Batch;
use std::cell::Cell;
use std::ops::{Deref, DerefMut};

/// The buffers of a batch larger than this are freed instead of reused.
const KEPT_BYTES_MAX: usize = 64 << 10;

thread_local! {
    static SPARE: Cell<Option<Box<Batch>>> = const { Cell::new(None) };
}

/// A batch that returns its buffers to the current thread when it is dropped. It is boxed because a batch is large, and
/// its owners are moved several times. The box is absent only during the drop.
pub struct SpareBatch(Option<Box<Batch>>);

impl SpareBatch {
    /// Returns an empty batch, reusing the thread's spare one if it is available.
    pub fn take() -> SpareBatch {
        SpareBatch(Some(SPARE.take().unwrap_or_default()))
    }

    /// Empties the batch.
    pub fn reset(&mut self) {
        let batch: &mut Batch = self;
        if batch.bytes() <= KEPT_BYTES_MAX { batch.reset() } else { *batch = Batch::new() }
    }
}

impl Drop for SpareBatch {
    fn drop(&mut self) {
        self.reset();
        // This fails if the thread is exiting, in which case the batch is simply freed.
        let _ = SPARE.try_with(|spare| spare.set(self.0.take()));
    }
}

impl Deref for SpareBatch {
    type Target = Batch;

    #[inline]
    fn deref(&self) -> &Batch {
        self.0.as_ref().expect("the batch has not been dropped")
    }
}

impl DerefMut for SpareBatch {
    #[inline]
    fn deref_mut(&mut self) -> &mut Batch {
        self.0.as_mut().expect("the batch has not been dropped")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::store_on;
    use kvorum_engine::fs::sim::SimFs;
    use kvorum_engine::{Attributes, TreeSettings};

    #[test]
    fn a_reused_batch_starts_empty() {
        let (_store, tree) = store_on(&SimFs::new(1), TreeSettings::with_history());
        for bytes in [1, KEPT_BYTES_MAX + 1, 1] {
            let mut batch = SpareBatch::take();
            assert!(batch.is_empty());
            batch.put(&tree, b"key", 1, &vec![0; bytes], Attributes::default());
            assert!(SpareBatch::take().is_empty(), "while the first is in use");
        }
    }
}
