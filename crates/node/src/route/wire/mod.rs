//! The encoding of forwarded requests and their replies.

pub(super) mod commit_messages;
pub(super) mod forward_batch;
pub(super) mod forward_codec;
pub(crate) mod hindrance;
pub(crate) mod repeated_words;
pub(crate) mod transaction_mode;
