//! The encoding of forwarded requests and their replies.

pub(super) mod forward_batch;
pub(super) mod forward_codec;
