//! The handlers of commands about the connection or the server.

pub(super) mod acl;
pub(super) mod admin;
pub(super) mod client;
pub(super) mod cluster;
pub(super) mod config;
pub(super) mod connection;
pub(super) mod function;
pub(super) mod history;
pub(super) mod in_script;
pub(super) mod move_copy;
pub(super) mod namespace;
pub(super) mod nodes;
pub(super) mod pubsub;
pub(super) mod replicas;
pub(super) mod save;
pub(super) mod script;
mod search;
mod search_deletion;
mod snapshot;
mod standby;
pub(super) mod track;
pub(super) mod transaction;
