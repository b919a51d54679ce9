//! The reasons for which an overloaded group is not split, with the advice that operators see.

use serde::{Deserialize, Serialize};

/// What keeps an overloaded group together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[expect(missing_docs, reason = "`describe` explains the variants")]
pub enum Obstacle {
    Setting,
    HotShard,
    Pipelines,
    Crossing,
    Held,
    NoRoom,
    Forwarding,
    FewShards,
}

impl Obstacle {
    /// Returns a word for programs, and the text that follows "The group is overloaded, but".
    pub fn describe(self) -> (&'static str, &'static str) {
        match self {
            Obstacle::Setting => {
                ("setting", "its namespace has a fixed number of groups: raise it, or set `groups auto`")
            }
            Obstacle::HotShard => {
                ("hot_shard", "most of its load is on one shard: spread the hot keys, or set `read follower`")
            }
            Obstacle::Pipelines => (
                "pipelines",
                "ordered pipelines combine its shards: if their order does not matter, set `pipelines unordered`",
            ),
            Obstacle::Crossing => (
                "crossing",
                "commands, transactions or scripts combine its shards: give related keys a common hash tag",
            ),
            Obstacle::Held => (
                "held",
                "a recent split had to be undone: wait for the next attempt, or set `groups` to a number",
            ),
            Obstacle::NoRoom => (
                "no_room",
                "no other node that may lead it has room for a part: add nodes, and check `leader-zone`",
            ),
            Obstacle::FewShards => (
                "few_shards",
                "it is a single shard, and its namespace has too few for this load: run `kvorum namespace create NEW shards=N` with at least four for each node, move the data there with `kvorum standby add`, `follow`, `switch` and `remove`, and drop NEW, which then has the old shards; a cache cannot have a standby, so let its clients use NEW instead",
            ),
            Obstacle::Forwarding => (
                "forwarding",
                "its leader would still receive and forward the commands: spread the clients over all nodes",
            ),
        }
    }
}
