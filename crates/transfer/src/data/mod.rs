//! Keys and commands on their way from a source to a destination.

pub(crate) mod batch;
pub(crate) mod bloom;
pub(crate) mod digest;
pub(crate) mod payload;
pub(crate) mod rebuild;
mod rebuild_stream;
pub(crate) mod recent;
pub(crate) mod record;
pub(crate) mod split;
pub(crate) mod translate;
pub(crate) mod value;
