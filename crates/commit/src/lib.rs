//! Two-phase locking and two-phase commit between replica groups, as state machines without I/O or clocks.
//!
//! A [`Coordinator`] runs one *batch* of transactions. The leader of each group has a [`Participant`], which lasts
//! for one epoch. One of the batch's groups is its *home*, whose log decides the outcome.
//!
//! ```text
//! coordinator                      leader
//!   │── Lock ─────────────────────►│ all groups; exclusive, in memory
//!   │   evaluates the batch        │
//!   │── Prepare ──────────────────►│ all but the home: logs the writes as prepare records
//!   │── Decide ───────────────────►│ the home: logs its writes and a decision record (this commits the batch)
//!   │── Resolve ──────────────────►│ all but the home: logs the writes, deletes the records, unlocks
//!   │── Forget ───────────────────►│ the home: deletes the decision record
//! ```
//!
//! Records belong to shards, and the epochs of a shard rise across splits and merges. To this protocol, a split
//! or merge is therefore only a change of leader. [`Rule`] lists what the state machines and their callers ensure.

#![forbid(unsafe_code)]

mod coordinator;
mod decisions;
mod locks;
mod participant;
mod rules;
mod scope;

pub use coordinator::{Answer, Coordinator, Round, Step};
pub use decisions::{BatchId, DECISION_KEPT_MICROS, Decision, Outcome};
pub use locks::{Contact, GrantId, LEASE_MICROS, Locks, SERIAL_MAX};
pub use participant::{Participant, PrepareRecord, Prepared, Resolution};
pub use rules::{Rule, Rules};
pub use scope::Scope;
