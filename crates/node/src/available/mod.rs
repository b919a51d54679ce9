//! The client-facing side of available namespaces. The protocol between the nodes is in the crate
//! `kvorum_leaderless`.

pub(crate) mod entity;
mod folders;
pub(crate) mod host;
mod keyspace;
mod serve;

pub(crate) use folders::folders;
pub(crate) use keyspace::keyspace;
pub(crate) use serve::{copies, serve};
