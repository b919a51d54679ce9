//! Errors that several execution sites return.

use crate::base::request::Request;
use crate::local_store::LocalStore;
use kvorum_catalog::Error;
use kvorum_model::{ErrorReply, Stop};

pub(super) fn not_a_data_command(request: &Request<'_>) -> Stop {
    ErrorReply::new(format!("ERR {} is a connection command, not a data command", request.spec.name)).into()
}

/// Returns the error for a command that the leader of a single shard cannot execute.
pub(super) fn single_shard_error(name: &str) -> Stop {
    Stop::Error(ErrorReply::unsupported(format!("ERR {name} cannot run on a single shard")))
}

/// Returns the error for a write whose preparation has failed. If that failure has made the store read-only, the
/// write gets the same refusal as all later ones, which tells its client that it was not executed.
pub(super) fn refusal(local: &LocalStore, error: Error) -> Error {
    match local.store.admission() {
        Err(poisoned @ kvorum_engine::Error::Poisoned { .. }) => poisoned.into(),
        _ => error,
    }
}
