//! The function libraries that a node knows and stores.

mod broadcast;
mod known;

pub use broadcast::SentTo;
pub(crate) use known::Functions;

use crate::local_store::LocalStore;
use kvorum_catalog::functions::{FunctionsChange, Libraries};
use kvorum_catalog::{Error, Result};
use kvorum_engine::{Batch, Durability};

impl LocalStore {
    /// Changes the libraries of a node without a cluster. Blocks.
    pub fn change_libraries(&self, change: &FunctionsChange) -> Result<()> {
        self.scripts.functions.change(|libraries| {
            let mut libraries = libraries.clone();
            libraries.apply(change).map_err(Error::Invalid)?;
            self.store_libraries(&libraries)?;
            Ok(libraries)
        })
    }

    /// Persists the libraries of the cluster map, unless the store already has them. Blocks.
    pub fn follow_libraries(&self, map: &Libraries) -> Result<()> {
        if self.scripts.functions.is_stored(map.version) {
            return Ok(());
        }

        // Refresh the cache now, so that it notices the deletion of a library that no client has used here.
        self.scripts.functions.newest();
        self.store_libraries(map)?;
        self.scripts.functions.note_stored(map.version);
        Ok(())
    }

    fn store_libraries(&self, libraries: &Libraries) -> Result<()> {
        let mut batch = Batch::new();
        self.system.put_functions(&mut batch, libraries);
        Ok(self.write_with_retry(&batch, Durability::Synced)?.wait()?)
    }
}
