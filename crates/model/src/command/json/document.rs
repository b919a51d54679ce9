//! Reads and stores the document of a key.

use crate::args::Args;
use crate::context::{Context, damaged};
use crate::effects::Value;
use crate::error::{Cause, ErrorReply, Stop};
use crate::json::{Budget, Json, Path, compact_text, parse_stored};
use crate::value_type::ValueType;
use crate::view::Record;

pub(super) fn no_key() -> Stop {
    ErrorReply::new("ERR could not perform this operation on a key that doesn't exist").into()
}

pub(super) fn no_path() -> Stop {
    ErrorReply::new("ERR Path does not exist").into()
}

/// Returns the error for a legacy path that selects no value of the right type. `problem` completes Redis' sentence.
pub(super) fn no_path_or(problem: &str) -> Stop {
    ErrorReply::new(format!("ERR Path does not exist or {problem}")).into()
}

pub(super) fn wrong_value_type(expected: &str) -> Stop {
    ErrorReply::new(format!("WRONGTYPE wrong type of path value - expected {expected}")).into()
}

/// Returns the path in the word `index`, or the root if the command ends before it.
pub(super) fn optional_path<'r>(args: Args<'r>, index: usize, budget: &Budget) -> Result<Path<'r>, Stop> {
    args.get(index).map_or(Ok(Path::root()), |text| Path::parse(text, budget))
}

/// Parses the stored document of `key`.
pub(super) fn parsed<'t>(key: &[u8], record: &'t Record, budget: &Budget) -> Result<Json<'t>, Stop> {
    parse_stored(&record.value, budget).map_err(|stop| match stop {
        Stop::Error(error) if error.cause() != Cause::TooLarge => damaged(key, "is damaged"),
        other => other,
    })
}

impl<'r> Context<'_, 'r> {
    pub(super) fn json_budget(&self) -> Budget {
        Budget::new(self.reply_bytes_max(), self.pace)
    }

    /// Returns the record of a key, which must be a document.
    pub(super) fn document(&self, key: &[u8]) -> Result<Option<Record>, Stop> {
        match self.record(key)? {
            Some(record) if record.value_type != ValueType::Json => Err(ErrorReply::wrong_type().into()),
            found => Ok(found),
        }
    }

    /// Stores a document whose text is expected to have about `bytes`, and returns the length of the text.
    pub(super) fn put_document(
        &mut self,
        key: &'r [u8],
        document: &Json<'_>,
        bytes: usize,
        expires_at: Option<u64>,
        budget: &Budget,
    ) -> Result<usize, Stop> {
        let text = compact_text(document, bytes, budget)?;
        let length = text.len();
        self.view().settings().write_limits.check_value(length as u64)?;

        self.put_value(key, Value::Owned(text.into()), expires_at, ValueType::Json);
        Ok(length)
    }

    /// Replaces the document that was read as `record`.
    pub(super) fn replace_document(
        &mut self,
        key: &'r [u8],
        record: &Record,
        document: &Json<'_>,
        budget: &Budget,
    ) -> Result<(), Stop> {
        /// Room for a small change, so that the text need not be moved.
        const SPARE_BYTES: usize = 64;
        self.put_document(key, document, record.value.len() + SPARE_BYTES, record.expires_at, budget)
            .map(drop)
    }
}
