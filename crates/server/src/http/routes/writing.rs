//! Conditional writes of a single key.

use crate::http::answer::ShortResponse;
use crate::http::conditions::{Conditions, WriteCondition, conflict};
use crate::http::execute::{
    Job, error_response, error_response_for_key, get_committed, refusal, run_one, version_in,
};
use crate::http::once::claim;
use crate::shared::Shared;
use hyper::StatusCode;
use kvorum_model::{Code, Dependence, Reply, parse_u64};
use kvorum_node::{Conflicts, Consistency, Mode, NamespaceId};

/// The maximum number of attempts to read a key's version and write conditionally on it, while other clients
/// write the key.
const TRIES_MAX: usize = 8;

/// The write that an HTTP request makes to a key: a put or a delete.
pub(crate) enum Change<'c> {
    Put {
        value: &'c [u8],
        /// Time to live in milliseconds, as an argument for the option `PX`.
        expiry: Option<String>,
    },
    Delete,
}

/// A request that writes a key.
pub(crate) struct Write<'w> {
    pub(crate) shared: &'w Shared,
    pub(crate) namespace: NamespaceId,
    pub(crate) consistency: Consistency,
    /// The idempotency key of the request.
    pub(crate) id: Option<&'w [u8]>,
    pub(crate) key: &'w [u8],
}

impl Write<'_> {
    /// Makes the change if the conditions are satisfied; otherwise the response is 412. Conditions that no single
    /// command can check are compared with the version that is read first, and the write is retried if that version
    /// changes in between.
    pub(crate) async fn run(
        &self,
        change: &Change<'_>,
        conditions: &Conditions,
    ) -> Result<Reply, ShortResponse> {
        let write_condition = conditions.write_condition();
        if write_condition != WriteCondition::Nothing {
            self.check_takes_conditions()?;
        }
        if write_condition != WriteCondition::Compared {
            return self.change(change, write_condition).await?.map_err(|version| conflict(&version));
        }

        // The command would contain the version that was read, so a retry could be another command under the same key.
        if self.id.is_some() {
            let text = "with an Idempotency-Key, a condition must be a single version or *";
            return Err(ShortResponse::text(StatusCode::BAD_REQUEST, text));
        }

        for _ in 0..TRIES_MAX {
            let job = Job::in_order(self.namespace, self.consistency);
            let found = get_committed(self.shared, job, self.key).await?;
            if found.is_error() {
                return Err(error_response_for_key(self.shared, job, self.key, &found).await);
            }

            let version = version_in(&found)?;
            let number = parse_u64(version.as_bytes()).unwrap_or(0);
            if !conditions.satisfies_if_match(number) || !conditions.satisfies_if_none_match(number) {
                return Err(conflict(&version));
            }

            if let Ok(reply) = self.change(change, WriteCondition::Version(number)).await? {
                return Ok(reply);
            }
        }

        Err(ShortResponse::text(
            StatusCode::SERVICE_UNAVAILABLE,
            "the key is being modified concurrently: try again",
        ))
    }

    /// Refuses conditions in a namespace that cannot honour them. The commands would not always do that, because some
    /// conditions are checked by a read, or by the reply to a plain `DEL`.
    fn check_takes_conditions(&self) -> Result<(), ShortResponse> {
        if self.namespace.mode() == Mode::Strong {
            return Ok(());
        }

        let info = self.shared.node.namespaces().by_id(self.namespace);
        let keeps_siblings = info.is_some_and(|info| info.settings.conflicts == Conflicts::Keep);
        Dependence::Version.check_available(keeps_siblings).map_err(refusal)
    }

    /// Applies the change with a single command that also checks `write_condition`. The inner result is the reply, or
    /// the key's current version if the condition does not hold. The outer error is the response to any other failure.
    async fn change(
        &self,
        change: &Change<'_>,
        write_condition: WriteCondition,
    ) -> Result<Result<Reply, String>, ShortResponse> {
        let version = match write_condition {
            WriteCondition::Version(version) => Some(version.to_string()),
            _ => None,
        };

        let mut words = match change {
            Change::Put { value, .. } => vec![&b"SETV"[..], self.key, value],
            Change::Delete if version.is_some() => vec![&b"DELEX"[..], self.key],
            Change::Delete => vec![&b"DEL"[..], self.key],
        };
        if let Some(version) = &version {
            words.extend([&b"IFVERSION"[..], version.as_bytes()]);
        }
        if let Change::Put { expiry, .. } = change {
            if let Some(expiry) = expiry {
                words.extend([&b"PX"[..], expiry.as_bytes()]);
            }
            if write_condition == WriteCondition::Exists {
                words.push(&b"XX"[..]);
            }
        }

        // Reserve the idempotency key, if any, for this command. That fails if a different request has used it.
        claim(self.shared, self.id, self.namespace, &[&words], &[]).await?;
        let job = Job { request_id: self.id, ..Job::in_order(self.namespace, self.consistency) };
        match run_one(self.shared, job, &words).await? {
            // The key is absent, which is reported as version 0.
            Reply::Nil | Reply::Integer(0) if write_condition == WriteCondition::Exists => {
                Ok(Err("0".to_owned()))
            }
            // The message of a `CONFLICT` error is the key's current version.
            Reply::Error(error) if error.code() == Code::Conflict => Ok(Err(error.message().to_owned())),
            error @ Reply::Error(_) => Err(error_response(&error)),
            reply => Ok(Ok(reply)),
        }
    }
}
