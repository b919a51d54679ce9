//! Changes namespaces and functions: in the store of a node without a cluster, and otherwise through the control plane.

mod agreed_namespaces;
mod functions;
mod links;
pub(crate) mod namespaces;
