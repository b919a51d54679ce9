//! The protocol of Redis Sentinel, through which ordinary clients find a running node and follow a failover.
//!
//! It has a listener of its own, because clients check that a sentinel reports `redis_mode:sentinel`, and
//! some subscribe to every channel there.

mod commands;
mod connection;
mod events;
mod failover;
mod services;
mod subscriptions;

pub(crate) use connection::serve;
pub(crate) use events::{Events, watch};
pub(crate) use failover::Failover;
