//! The body of `POST /set`: an object of strings.

use super::batch::OPERATIONS_MAX;
use crate::http::answer::ShortResponse;
use base64::Engine as _;
use hyper::StatusCode;
use serde::de::{DeserializeSeed, Deserializer, Error as _, MapAccess, Visitor};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

/// Keys and their values.
type Entries = BTreeMap<String, String>;

/// Limit for the keys that are set at once, as for a batch: other requests wait for their shards in
/// the meantime.
const KEYS_MAX: usize = OPERATIONS_MAX;

/// Parses the body of `POST /set`, a JSON object of strings, and stops at the first error.
pub(crate) fn read(body: &[u8]) -> Result<Entries, ShortResponse> {
    let mut entries = Entries::new();
    let mut json = serde_json::Deserializer::from_slice(body);
    let parsed = Reading(&mut entries).deserialize(&mut json).and_then(|()| json.end());
    // Too many keys also make the parser fail. This is checked first, so that they get 413 rather than 400.
    if entries.len() > KEYS_MAX {
        let text = format!("at most {KEYS_MAX} keys can be set at once: send the others in further requests");
        return Err(ShortResponse::text(StatusCode::PAYLOAD_TOO_LARGE, text));
    }

    let bad = |error| {
        let text = format!("the body must be an object of strings, {{\"key\": \"value\"}}: {error}");
        ShortResponse::text(StatusCode::BAD_REQUEST, text)
    };
    parsed.map(|()| entries).map_err(bad)
}

/// Deserializes the JSON object of `POST /set` into keys and values, up to the maximum number of keys.
struct Reading<'e>(&'e mut Entries);

impl<'de> DeserializeSeed<'de> for Reading<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        json.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for Reading<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object of strings")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some((key, value)) = map.next_entry()? {
            self.0.insert(key, value);
            if self.0.len() > KEYS_MAX {
                return Err(A::Error::custom("too many keys"));
            }
        }
        Ok(())
    }
}

/// An entry in the form that `GET /get` returns: key and value, each as text or in base64, the
/// version, and no other field.
pub(crate) struct WriteBackEntry<'e> {
    pub(crate) key: Cow<'e, [u8]>,
    /// The key as it was written in the JSON body: as text or in base64.
    pub(crate) name: &'e str,
    pub(crate) value: Cow<'e, [u8]>,
    pub(crate) version: u64,
}

impl WriteBackEntry<'_> {
    /// Interprets a body as a `GET /get` response that is written back. Returns `None` if it has another
    /// form, in which case its fields are keys to set.
    pub(crate) fn of(entries: &Entries) -> Result<Option<WriteBackEntry<'_>>, ShortResponse> {
        // Such a response has exactly three fields: the key, the value and the version.
        let (Some(version), 3) = (entries.get("version"), entries.len()) else { return Ok(None) };
        let (Some((name, key)), Some((_, value))) = (field(entries, "key")?, field(entries, "value")?) else {
            return Ok(None);
        };

        let Some(version) = kvorum_model::parse_u64(version.as_bytes()) else {
            let text = "version must be a string of digits, as returned by /get; 0 requires that the key does not exist";
            return Err(ShortResponse::text(StatusCode::BAD_REQUEST, text));
        };
        Ok(Some(WriteBackEntry { key, name, value, version }))
    }
}

/// A JSON field's value as it was sent (text or base64), and its decoded bytes.
type Field<'e> = (&'e str, Cow<'e, [u8]>);

/// The value of a field: text, or base64 in a field with the suffix `_base64`.
fn field<'e>(entries: &'e Entries, name: &str) -> Result<Option<Field<'e>>, ShortResponse> {
    if let Some(text) = entries.get(name) {
        return Ok(Some((text, Cow::Borrowed(text.as_bytes()))));
    }

    let Some(encoded) = entries.get(&format!("{name}_base64")) else { return Ok(None) };
    match base64::engine::general_purpose::STANDARD.decode(encoded) {
        Ok(bytes) => Ok(Some((encoded, Cow::Owned(bytes)))),
        Err(error) => Err(ShortResponse::text(StatusCode::BAD_REQUEST, format!("{name}_base64: {error}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status_of(body: &str) -> u16 {
        read(body.as_bytes()).map_or_else(|answer| answer.status.as_u16(), |_| 200)
    }

    // Regression: a request with a million keys blocked all shards for many seconds.
    #[test]
    fn the_number_of_keys_is_limited_and_values_must_be_strings() {
        let many = |keys: usize| {
            let entries: Vec<_> = (0..keys).map(|key| format!("\"{key}\":\"\"")).collect();
            format!("{{{}}}", entries.join(","))
        };
        assert_eq!(status_of(&many(KEYS_MAX)), 200);
        assert_eq!(status_of(&many(KEYS_MAX + 1)), 413);
        for bad in ["{\"a\":1}", "{\"a\":[[", "[]", "{", "", "{} {}", "{\"a\":null}"] {
            assert_eq!(status_of(bad), 400, "{bad}");
        }
    }

    #[test]
    fn only_a_body_shaped_like_a_get_response_is_a_conditional_write() {
        let of = |text: &str| {
            let entries = read(text.as_bytes()).ok().unwrap();
            WriteBackEntry::of(&entries)
                .map(|found| found.map(|found| (found.key.to_vec(), found.value.to_vec())))
        };
        let back = |text| of(text).ok().unwrap();
        let wanted = Some((b"k".to_vec(), b"v".to_vec()));
        assert_eq!(back(r#"{"key":"k","value":"v","version":"7"}"#), wanted);
        assert_eq!(back(r#"{"key_base64":"aw==","value_base64":"dg==","version":"7"}"#), wanted);
        for own in [
            r#"{"key":"k","value":"v"}"#,
            r#"{"key":"k","value":"v","version":"7","more":""}"#,
            r#"{"key":"k","values":"v","version":"7"}"#,
        ] {
            assert_eq!(back(own), None, "{own}");
        }
        assert!(of(r#"{"key":"k","value":"v","version":"1.2"}"#).is_err());
    }
}
