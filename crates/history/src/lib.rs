//! The history of a strong namespace: which keys changed in which order, and what a shard contained at any point
//! of that order.
//!
//! The engine already keeps old versions. This crate adds these entries to a shard's tree, which are
//! replicated, retracted and transferred like its data:
//!
//! - The [`Window`] exists while the shard has a history, and says how far back that history is complete.
//! - Each commit that writes keys adds a *change record* with these keys, stored under the commit's [`Stamp`].
//! - For each large collection that it changes, it adds an *element record* with the names of the changed entries.
//! - Each flush adds an entry with the version before it, at which the records that it hides can still be read.
//!
//! Stamps order the commits of all shards of a namespace, and a transaction has the same stamp in all of its shards.
//! So the state at a stamp never contains half of a transaction. A stamp may be read once it is *closed*: every
//! commit up to it is stored, and no further one can receive it.
//!
//! [`Recorder`] assigns stamps on the leader of a replica group, and [`ShardHistory`] reads the history of a shard.
#![forbid(unsafe_code)]

mod cursor;
mod difference;
mod element_record;
mod feed;
mod meter;
mod past;
mod record;
mod recorder;
mod stamp;
mod stored;
mod time;
mod versions;
mod window;

pub use cursor::CursorError;
pub use feed::{Change, ChangeKind, Details, FeedPage, FeedQuery, Wanted, feed};
pub use meter::HistoryMeter;
pub use past::{PastState, Retention, ShardHistory};
pub use record::{ChangedKeys, Commit};
pub use recorder::{Entry, ItemChanges, Plan, Recorder};
pub use stamp::{Position, Stamp};
pub use stored::{StoredPage, StoredPlace};
pub use time::{local_zone, parse_time, parse_time_in, time_text};
pub use window::{Window, WindowChange, may_have_history};
