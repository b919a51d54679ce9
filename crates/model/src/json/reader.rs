//! Read access to documents for other crates.

use super::{Budget, Json, Layout, Path, Writer, compact_text, error_of, parse_stored};
use crate::error::ErrorReply;
use crate::pace::Pace;

/// The steps that all paths may take in a document. A search reads many documents, so each gets less than in a command.
const STEPS_MIN: u64 = 50_000;
const STEPS_PER_BYTE: u64 = 100;

/// A parsed document.
pub struct JsonDocument<'t> {
    root: Json<'t>,
    budget: Budget,
}

/// A value in a [`JsonDocument`].
#[derive(Clone, Copy)]
pub struct JsonValue<'d>(&'d Json<'d>);

/// The type and the content of a [`JsonValue`].
#[expect(missing_docs, reason = "each is the JSON type of this name")]
pub enum JsonKind<'d> {
    Null,
    Boolean(bool),
    Number(f64),
    String(&'d str),
    Array(Vec<JsonValue<'d>>),
    Object,
}

impl<'t> JsonDocument<'t> {
    /// Parses the stored text of a document. Fails if that takes more than `bytes_max` of memory.
    pub fn parse(text: &'t [u8], bytes_max: u64) -> Result<JsonDocument<'t>, ErrorReply> {
        let budget = Budget::new(bytes_max, Pace::Unlimited)
            .with_steps(STEPS_MIN + STEPS_PER_BYTE * text.len() as u64);
        let root = parse_stored(text, &budget).map_err(error_of)?;
        Ok(JsonDocument { root, budget })
    }

    /// Fails if a path is not valid.
    pub fn check_path(path: &[u8]) -> Result<(), ErrorReply> {
        Path::parse(path, &Budget::for_tools()).map(drop).map_err(error_of)
    }

    /// Returns the values that a path selects.
    pub fn select(&self, path: &[u8]) -> Result<Vec<JsonValue<'_>>, ErrorReply> {
        let path = Path::parse(path, &self.budget).map_err(error_of)?;
        let values = path.values(&self.root, &self.budget).map_err(error_of)?;
        Ok(values.into_iter().map(JsonValue).collect())
    }

    /// Returns the compact text of a value.
    pub fn text_of(&self, value: JsonValue<'_>) -> Result<Vec<u8>, ErrorReply> {
        compact_text(value.0, 0, &self.budget).map_err(error_of)
    }

    /// Returns the compact text of an array of these values.
    pub fn text_of_all(&self, values: &[JsonValue<'_>]) -> Result<Vec<u8>, ErrorReply> {
        let mut writer = Writer::new(Layout::default(), &self.budget);
        writer.array(values.iter().map(|value| value.0)).map_err(error_of)?;
        writer.finish().map_err(error_of)
    }
}

impl<'d> JsonValue<'d> {
    /// Returns the type and the content.
    pub fn kind(self) -> JsonKind<'d> {
        match self.0 {
            Json::Null => JsonKind::Null,
            Json::Boolean(value) => JsonKind::Boolean(*value),
            Json::Number(number) => JsonKind::Number(number.to_float()),
            Json::String(text) => JsonKind::String(text),
            Json::Array(elements) => JsonKind::Array(elements.iter().map(JsonValue).collect()),
            Json::Object(_) => JsonKind::Object,
        }
    }
}
