//! The table of hot objects. A *hot object* is the newest entry of a key that has been read. Each tree
//! has a hash table of them in front of its memtables and tables, which together are called its *sources*.
//!
//! A read adds an object, and a write replaces it, so a key that is in use is never searched for in the sources. If its
//! batch [supersedes older versions](crate::Batch::supersede), a write stops there: it is in the log, and in the table as
//! a *dirty* entry. A key that is written a thousand times between two flushes then reaches the memtable once.
//!
//! One lock for each tree covers its table and the insertions into its active memtable. These rules hold under it:
//!
//! - **An object is the newest entry of its key.** A write that cannot replace it removes it: one with a lower version, a
//!   deletion, a retract, or one whose value is too large. Ingestions and drops remove all objects. So does a clear, unless
//!   some are dirty: it then marks all as *outdated*, and the next use of a key writes back and removes its object.
//! - **A read adds an object only if the tree has not changed** since the read took its sources, and no batch was
//!   halfway through it then.
//! - **A dirty object is copied to the memtable (*written back*) before the sources are read**, by a lookup which the object
//!   cannot answer, by a scan of its key, or by a flush. The sources and the read sequence are taken before the lock is released.
//! - **A replaced dirty entry waits** until no reader can need it: the write that replaced it is acknowledged, and no
//!   snapshot sees it. If it is needed, it is written back before any later entry.
//! - **Dirty entries count as part of the active memtable**, so they pin the log and use the write buffers.

mod cells;
mod dirty;
mod eviction;
mod locked;
mod object;
mod state;
mod table;
mod write;
mod write_back;

pub(crate) use dirty::FirstBytes;
pub(crate) use locked::{AdmissionTicket, LockedTree};
pub(crate) use object::{NewObject, Object};
pub(crate) use state::{EvictionHand, TreeMemory};
pub(crate) use write::Superseding;
pub(crate) use write_back::{ALL_KEYS, first_bytes_of};
