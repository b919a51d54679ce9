//! Snapshots in the format of Redis (RDB), which the program makes for the server.

use kvorum_node::Node;
use std::fs::File;
use std::path::Path;

/// Whether a stop replaces `dump.rdb`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum SaveAtStop {
    /// It does unless the setting `save` is empty.
    #[default]
    ByRules,
    /// `SAVE` was given.
    Always,
    /// `NOSAVE` was given.
    Never,
}

/// Makes snapshots of a node's data.
pub trait Snapshots: Send + Sync {
    /// Returns a file with a snapshot of the present, for `SYNC`. Blocks.
    fn create(&self, node: &Node) -> Result<File, String>;

    /// Returns the file that `SAVE` and `BGSAVE` replace, if any.
    fn dump_path(&self) -> Option<&Path>;

    /// Replaces that file. Blocks.
    fn save(&self, node: &Node) -> Result<(), String>;

    /// Writes the files that Redis would leave at `SHUTDOWN`. Unless this fails, the server must stop. Blocks.
    fn save_for_shutdown(&self, node: &Node, choice: SaveAtStop) -> Result<(), String>;
}
