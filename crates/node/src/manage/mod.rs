//! Changes namespaces and functions: in the store of a node without a cluster, and otherwise through the control plane.

mod agreed_namespaces;
mod cluster_link;
mod epochs;
mod flush;
mod functions;
mod indexes;
pub(crate) mod links;
pub(crate) mod namespaces;
