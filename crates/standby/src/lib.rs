//! Standbys: a namespace follows one of another cluster, or of its own, and can take its place.
//!
//! Each side only reads the other. What a namespace does next follows from its [role](kvorum_catalog::link::Role), which
//! the control plane stores, and from its position, which is stored with its data. One node runs a task for each such
//! namespace, and any other can continue it. `docs/decisions/082-a-standby-repeats-stored-changes.md` has the design.
//!
//! # Terms
//!
//! - A *link* connects a source with its standbys. It is stored in the settings of one namespace, its *holder*.
//! - The *members* of a link are the namespaces whose keys it replicates. Usually the only member is the holder. The link
//!   of a whole cluster is held by a namespace without keys, and `cluster` has the steps that only such a link needs.
//! - A *stamp* is a place in the history of a namespace. The *position* of a standby is the state of the source that it has.
//! - A *cut* is a page of the changes of all members, which ends at the same stamp in each of them.
//! - A *barrier* is a stamp of the holder of a cluster's link. A standby that has reached it has every write that the
//!   source had acknowledged before it.
//! - A *fork* is the last state that both sides had before a promotion.
#![forbid(unsafe_code)]

mod address;
mod apply;
mod backlog;
mod check;
mod cluster;
mod commands;
mod compression;
mod concurrency;
mod connection;
mod copy;
mod follow;
mod indexes;
mod members;
mod messages;
mod observations;
mod observer;
mod page_size;
mod peer;
mod promote;
mod rejoin;
mod request_ids;
mod shard_pages;
mod site;
mod source;
mod source_clock;
mod status;
mod supervisor;
mod target;
mod task;
mod verify;
mod watch;

pub use address::is_remote;
pub use connection::{Credentials, Login};
pub use observations::Observations;
pub use observer::PrimaryPlace;
pub use site::{Server, Site, UserRules};
pub use source::{ReadRequest, ReadState};
pub use verify::Verification;
