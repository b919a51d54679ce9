//! A model that drives the real `Coordinator` and `Participant` over an abstract Sync log.
//!
//! A scenario has a few clients, each with one request, and a budget of faults. The search tries every order
//! of their steps. Whenever no further step is due, it checks that the history and the final data are
//! strictly serializable, that every client has a reply, and that no lock or record remains.
//!
//! These simplifications keep the searches small:
//!
//! - Requests are delayed, but replies arrive at once. A late reply has the same effect as a delay of the
//!   next request, and a lost reply is a timeout after which the request still arrives.
//! - A request that is retried stays in the network until it succeeds. A futile retry thus changes nothing,
//!   and a hang is a state without a next step.
//! - A timer that fires while the batch's coordinator is still at work counts as a fault.
//! - All volatile keys have one deadline, so a wall clock only says whether that has passed. The clocks of
//!   different leaders are unrelated.
//! - An aborted batch is not run again.

mod client;
mod data;
mod exhaustive;
mod history;
mod leader;
mod log;
mod messages;
mod scenario;
mod search;
mod state;
mod step;
mod switched_off;
