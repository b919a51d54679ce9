//! The commands, by group.

pub(crate) mod acl;
pub(crate) mod admin;
mod answer;
pub(crate) mod bit;
pub(crate) mod bitfield;
pub(crate) mod bitop;
pub(crate) mod block;
pub(crate) mod block_parser;
pub(crate) mod bloom;
pub(crate) mod cluster;
pub(crate) mod compare;
pub(crate) mod connection;
pub(crate) mod counter;
mod distinct;
pub(crate) mod dump;
mod encoding;
pub(crate) mod evict;
pub(crate) mod expiry;
pub(crate) mod function;
pub(crate) mod generic;
pub(crate) mod geo;
pub(crate) mod hash;
mod help;
pub(crate) mod history;
pub(crate) mod hyperloglog;
pub(crate) mod json;
pub(crate) mod keyspace;
pub(crate) mod lcs;
pub(crate) mod list;
pub(crate) mod many;
pub(crate) mod msetex;
pub(crate) mod namespace;
pub(crate) mod nodes;
pub(crate) mod object;
pub(crate) mod part;
mod pick;
pub(crate) mod pubsub;
pub(crate) mod rename;
pub(crate) mod replicate;
mod scan;
pub(crate) mod script;
pub(crate) mod search;
pub(crate) mod server;
pub(crate) mod set;
mod set_options;
pub(crate) mod sort;
pub(crate) mod sorted_set;
pub(crate) mod standby;
pub(crate) mod stream;
pub(crate) mod string;
mod timeout;
pub(crate) mod transaction;

/// The releases of Kvorum that introduced the commands that Redis does not have.
const SINCE_0_1: &str = "0.1.0";
const SINCE_0_2: &str = "0.2.0";
const SINCE_0_3: &str = "0.3.0";
const SINCE_0_4: &str = "0.4.0";
const SINCE_0_5: &str = "0.5.0";
const SINCE_0_6: &str = "0.6.0";

/// The access flags of keys, as named in key specifications.
mod access {
    pub(super) const RO: &[&str] = &["RO"];
    pub(super) const RO_ACCESS: &[&str] = &["RO", "access"];
    pub(super) const RW_UPDATE: &[&str] = &["RW", "update"];
    pub(super) const RW_INSERT: &[&str] = &["RW", "insert"];
    pub(super) const RW_DELETE: &[&str] = &["RW", "delete"];
    pub(super) const RW_ACCESS_UPDATE: &[&str] = &["RW", "access", "update"];
    pub(super) const RW_ACCESS_DELETE: &[&str] = &["RW", "access", "delete"];
    pub(super) const OW_UPDATE: &[&str] = &["OW", "update"];
    pub(super) const OW_INSERT: &[&str] = &["OW", "insert"];
    pub(super) const RM_DELETE: &[&str] = &["RM", "delete"];
    pub(super) const RM_ACCESS_DELETE: &[&str] = &["RM", "access", "delete"];
    pub(super) const RW_ACCESS: &[&str] = &["RW", "access"];
    pub(super) const RW_ACCESS_INSERT: &[&str] = &["RW", "access", "insert"];
}
