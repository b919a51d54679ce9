//! The gateway node's side: splits a client's commands by group, sends them to the leaders, and retries.

pub(super) mod cancel;
pub(super) mod databases;
pub(super) mod detached;
pub(super) mod dispatch;
pub(super) mod execution_site;
pub(super) mod fan_out;
mod first_attempt;
pub(super) mod folders;
pub(super) mod forward;
pub(super) mod interruption;
pub(super) mod layout;
pub(super) mod one_group;
pub(super) mod overtaken;
pub(super) mod partial_replies;
pub(super) mod recall;
pub(super) mod remote_read;
pub(super) mod reroute;
pub(super) mod retry;
pub(super) mod router;
pub(super) mod scan;
pub(super) mod scripts;
mod search;
pub(super) mod split;
pub(super) mod transactions;
pub(super) mod wait;
