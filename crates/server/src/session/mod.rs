//! A session: the state of a connection of the Redis protocol, and the commands about it.

mod acl;
mod admin;
mod admission;
mod between;
mod client;
mod cluster;
mod config;
mod connection;
mod dispatch;
mod function;
mod kinds;
mod namespace;
mod nodes;
mod pubsub;
mod queue;
mod replicas;
mod replies;
mod request;
mod rights;
mod save;
mod script;
mod state;
mod track;
mod tracking;
mod transaction;
mod waiting;

pub(crate) use admission::Admitted;
pub(crate) use client::{REQUEST_ID_BYTES_MAX, request_id};
pub(crate) use config::sets_slowly;
pub(crate) use kinds::{changes_connection, is_waiting, needs_connection, waits_for_replicas};
pub(crate) use pubsub::{Confirmation, is_subscribe, is_subscribing};
pub(crate) use queue::Queue;
pub(crate) use state::Session;
pub(crate) use tracking::invalidations;
pub(crate) use transaction::NotRun;
