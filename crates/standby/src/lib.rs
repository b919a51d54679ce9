//! Standbys: a namespace follows one of another cluster, or of its own, and can take its place.
//!
//! Each side only reads the other. What a namespace does next follows from its [role](kvorum_catalog::link::Role), which
//! the control plane stores, and from its position, which is stored with its data. One node runs a task for each such
//! namespace, and any other can continue it. `docs/decisions/082-a-standby-repeats-stored-changes.md` has the design.
//!
//! A link replicates its *members*. Usually the only member is the namespace that holds the link. The link of a whole
//! cluster is held by a namespace without keys, and [`cluster`] has the steps that only such a link needs.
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
