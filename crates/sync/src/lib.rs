//! Sync: the replication core of Kvorum's strong namespaces, without I/O.
//!
//! A [`Replica`] is one member of one shard's group. It uses no clock, socket, file, thread or randomness: a
//! driver passes it [`Input`]s and the current time, and performs the [`Effect`]s that it returns. The
//! protocol is described in `docs/internals/strong.md`.
//!
//! # Requirements on the driver
//!
//! - **One store, one id.** A [`StoreId`] is random and is created with the store's directory. A wiped disk
//!   gets a new one.
//! - **Boot nonce.** A new nonce is drawn at every start, so no two runs of a store share one.
//! - **Records.** Each [`Record`] of [`Effect::Persist`] is stored atomically and in the order given, and
//!   [`Input::Persisted`] reports the last durable one. After a crash, only a suffix of the records not yet
//!   reported durable may be missing.
//! - **Conditions.** An effect with [`After::Durable`] is performed once that record is durable, or never.
//! - **Values.** The core refers to items by op id and never sees a value. For [`Record::Item`] and
//!   [`Message::Write`], the driver supplies the values of the proposal or of the incoming message. When a
//!   write is resent later, it reads them from the tree at `version = op`. For [`Record::Adopt`], it stores
//!   the values that [`Effect::Ingest`] staged.
//! - **Restart.** [`Replica::recover`] takes the [`Durable`] state that the records produced. Nothing else
//!   survives a restart.
//! - **Time.** `now` is monotonic and includes the time during which the machine was suspended.
#![forbid(unsafe_code)]

mod adoption;
mod basis;
mod config;
mod core;
mod digests;
mod durable;
mod effect;
mod epoch_change;
mod error;
mod follower_read;
mod input;
mod invariant;
mod item;
mod key_index;
mod log;
mod membership;
mod message;
mod mutations;
mod node;
mod quarantine;
mod read;
mod records;
mod role;
mod serving_id;
mod short_list;
mod status;
mod trace;
mod transfer;
mod types;

pub use config::Config;
pub use durable::{Adoption, Durable, Record};
pub use effect::{After, Alarm, Ask, Durability, Effect, Effects, Lane, Outcome};
pub use error::{Error, Refusal, Result};
pub use input::{Input, StepDown};
pub use invariant::{INVARIANTS, Invariant};
pub use item::{Item, Keys, Proposal};
pub use membership::{MEMBERS_MAX, Members, Membership, Register};
pub use message::{
    Adopt, AskRead, BasisItem, Fetch, Gather, Hello, KeyState, Message, Piece, Promised, ReadAnswer,
    ReadScope, TransferKind, Want,
};
#[cfg(feature = "mutations")]
pub use mutations::Mutations;
pub use mutations::Rule;
pub use node::{Replica, RoleName};
pub use read::Confirmation;
pub use role::leader::Holders;
pub use short_list::ShortList;
pub use types::{
    Applied, Digest, EPOCH_MAX, Epoch, KeyHash, Moment, OpId, Promise, RecordId, ReplicaState, SERIAL_MAX,
    StoreId, Token, TransferId,
};
