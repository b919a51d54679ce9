//! Standbys: a namespace follows one of another cluster, or of its own, and can take its place.
//!
//! Each side only reads the other. What a namespace does next follows from its [role](kvorum_catalog::link::Role), which
//! the control plane stores, and from its position, which is stored with its data. One node runs a task for each such
//! namespace, and any other can continue it. `docs/decisions/082-a-standby-repeats-stored-changes.md` has the design.
#![forbid(unsafe_code)]

mod address;
mod apply;
mod commands;
mod connection;
mod copy;
mod follow;
mod messages;
mod page_size;
mod peer;
mod promote;
mod rejoin;
mod site;
mod source;
mod status;
mod supervisor;
mod target;
mod task;
mod watch;

pub use address::is_remote;
pub use connection::{Credentials, Login};
pub use site::Site;
