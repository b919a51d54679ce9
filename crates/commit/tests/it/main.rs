//! Integration tests of the commit protocol: a model of the whole protocol, and direct tests of the lock
//! table.
#![expect(clippy::unwrap_used, reason = "a test stops at the first surprise")]

mod locks;
mod model;
