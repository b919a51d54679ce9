//! A node's dependencies on its machine, which tests replace.

use kvorum_catalog::{Error, Result};
use kvorum_engine::Parts;

/// The file system, clock and randomness, replaced in simulations and tests.
#[derive(Clone)]
pub struct NodeParts {
    /// File system and clock of the store.
    pub storage: Parts,
    /// The seed for ids. Must be unique across all nodes ever created.
    pub seed: u128,
    /// Whether the node does its upkeep on a thread of its own. Otherwise the caller must call
    /// `Node::upkeep` about once a second.
    pub background_threads: bool,
}

impl NodeParts {
    /// Returns the real file system and clock, with a random seed.
    pub fn real() -> Result<NodeParts> {
        let mut seed = [0; 16];
        getrandom::fill(&mut seed)
            .map_err(|error| Error::Storage(format!("no random bytes from the system: {error}")))?;
        Ok(NodeParts { storage: Parts::real(), seed: u128::from_le_bytes(seed), background_threads: true })
    }
}
