//! Snapshots in the format of Redis (RDB), which the program makes for the server.

use kvorum_node::Node;
use std::fs::File;
use std::path::Path;

/// Makes snapshots of a node's data.
pub trait Snapshots: Send + Sync {
    /// Returns a file with a snapshot of the present, for `SYNC`. Blocks.
    fn create(&self, node: &Node) -> Result<File, String>;

    /// Returns the file that `SAVE` and `BGSAVE` replace, if any.
    fn dump_path(&self) -> Option<&Path>;

    /// Replaces that file. Blocks.
    fn save(&self, node: &Node) -> Result<(), String>;
}
