//! The steps that only the link of a whole cluster needs.
//! `docs/decisions/102-a-cluster-is-linked-through-one-namespace.md` has the design.

mod caches;
mod catalog;
mod copy;
mod cut;
mod definitions;
mod differences;
mod forks;
mod holder;
mod source;
mod users;

pub(crate) use cut::CutReader;
