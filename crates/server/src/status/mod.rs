//! Reports on the server: `INFO`, `CONFIG`, metrics and their history.

pub(crate) mod configuration;
pub(crate) mod history;
pub(crate) mod hot_keys;
pub(crate) mod info;
pub(crate) mod initial;
pub(crate) mod maxmemory;
pub(crate) mod metrics;
pub(crate) mod report;
