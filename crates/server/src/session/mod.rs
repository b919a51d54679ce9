//! A session: the state of a connection of the Redis protocol, and the commands about it.

mod admission;
mod commands;
mod context;
mod dispatch;
mod kinds;
mod queue;
mod refusals;
mod replies;
mod request;
mod rights;
mod state;
mod tracking;
mod waiting;

pub(crate) use admission::{Admitted, is_http};
pub(crate) use commands::client::{REQUEST_ID_BYTES_MAX, request_id};
pub(crate) use commands::in_script::execute_for_script;
pub(crate) use commands::pubsub::{Confirmation, is_subscribe, is_subscribing, publish};
pub(crate) use commands::transaction::{Executed, run_queue};
pub(crate) use kinds::{changes_connection, needs_connection, waits_for_replicas};
pub(crate) use queue::Queue;
pub(crate) use rights::{FAILED_LOGIN_PAUSE, pause_after_failed_logins};
pub(crate) use state::Session;
pub(crate) use tracking::invalidations;
pub(crate) use waiting::may_wait;
