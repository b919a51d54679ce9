//! `If-Match` and `If-None-Match` (RFC 9110, section 13): lists of entity tags. Kvorum's tags are
//! versions in quotes; any other tag matches nothing.

use super::answer::ShortResponse;
use hyper::StatusCode;
use hyper::header::{ETAG, HeaderMap, HeaderName, HeaderValue, IF_MATCH, IF_NONE_MATCH};
use kvorum_model::parse_u64;
use serde_json::json;

/// The conditions of a request on the version of a key.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Conditions {
    if_match: Option<Tags>,
    if_none_match: Option<Tags>,
}

#[derive(Debug, PartialEq)]
enum Tags {
    /// `*`: any existing version.
    Any,
    These(Vec<Tag>),
}

#[derive(Debug, PartialEq)]
struct Tag {
    weak: bool,
    /// The version that the entity tag names, or `None` if it is not one of Kvorum's tags.
    version: Option<u64>,
}

/// The conditions in a form that a single command can check.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum WriteCondition {
    Nothing,
    /// The key must have this version. Version 0 means that the key must not exist.
    Version(u64),
    Exists,
    /// No single command can check the conditions, so the key's version must be read and compared before the
    /// write.
    Compared,
}

impl Conditions {
    pub(super) fn of(headers: &HeaderMap) -> Result<Conditions, ShortResponse> {
        Ok(Conditions { if_match: tags(headers, &IF_MATCH)?, if_none_match: tags(headers, &IF_NONE_MATCH)? })
    }

    /// Returns the conditions that require the key to have `version`, or not to exist if `version` is 0.
    pub(super) fn is_version(version: u64) -> Conditions {
        let tag = Tag { weak: false, version: Some(version) };
        Conditions { if_match: Some(Tags::These(vec![tag])), if_none_match: None }
    }

    /// Whether a key of this version satisfies `If-Match`; 0: an absent key.
    pub(super) fn satisfies_if_match(&self, version: u64) -> bool {
        match &self.if_match {
            None => true,
            Some(Tags::Any) => version != 0,
            Some(Tags::These(tags)) => tags.iter().any(|tag| !tag.weak && tag.names(version)),
        }
    }

    /// Whether a key of this version satisfies `If-None-Match`.
    pub(super) fn satisfies_if_none_match(&self, version: u64) -> bool {
        match &self.if_none_match {
            None => true,
            Some(Tags::Any) => version == 0,
            Some(Tags::These(tags)) => !tags.iter().any(|tag| tag.names(version)),
        }
    }

    /// Converts the request's `If-Match` and `If-None-Match` headers to a condition that the write command
    /// can check.
    pub(super) fn write_condition(&self) -> WriteCondition {
        // Version 0 stands for an absent key. `Compared` means that no single command can check the conditions, so the
        // caller must read the version and compare it first.
        match (&self.if_match, &self.if_none_match) {
            (None, None) => WriteCondition::Nothing,
            (Some(Tags::Any), None) => WriteCondition::Exists,
            (None, Some(Tags::Any)) => WriteCondition::Version(0),
            (Some(Tags::These(tags)), None) => match tags.as_slice() {
                [Tag { weak: false, version: Some(version) }] => WriteCondition::Version(*version),
                _ => WriteCondition::Compared,
            },
            _ => WriteCondition::Compared,
        }
    }
}

impl Tag {
    fn names(&self, version: u64) -> bool {
        version != 0 && self.version == Some(version)
    }
}

/// Parses the entity tags in all lines of the header `name` (`If-Match` or `If-None-Match`). Returns `None`
/// if the header is absent. The lists of several lines are joined, and `*` in any line overrides them.
fn tags(headers: &HeaderMap, name: &HeaderName) -> Result<Option<Tags>, ShortResponse> {
    let mut all = None;
    for line in headers.get_all(name) {
        let parsed = if line == "*" { Some(Tags::Any) } else { list(line.as_bytes()).map(Tags::These) };
        let parsed = parsed.ok_or_else(|| {
            let text = format!("{name} must be * or a list of quoted tags, as returned in ETag");
            ShortResponse::text(StatusCode::BAD_REQUEST, text)
        })?;

        all = Some(match (all, parsed) {
            (Some(Tags::These(mut known)), Tags::These(more)) => {
                known.extend(more);
                Tags::These(known)
            }
            (None, parsed) => parsed,
            _ => Tags::Any,
        });
    }
    Ok(all)
}

/// Parses a list of entity tags such as `"a", W/"b"`, where `W/` marks a weak tag. A tag may contain commas. A tag that
/// is not a number is valid, but names no version. Returns `None` if the list is malformed or empty.
fn list(line: &[u8]) -> Option<Vec<Tag>> {
    let mut tags = Vec::new();
    let mut rest = line.trim_ascii();
    while !rest.is_empty() {
        let (weak, quoted) = match rest.strip_prefix(b"W/") {
            Some(quoted) => (true, quoted),
            None => (false, rest),
        };
        let inner = quoted.strip_prefix(b"\"")?;
        let (tag, after) = inner.split_at_checked(memchr::memchr(b'"', inner)?)?;
        tags.push(Tag { weak, version: parse_u64(tag) });

        let after = after.get(1..)?.trim_ascii_start();
        rest = match after.strip_prefix(b",") {
            Some(next) => next.trim_ascii_start(),
            None if after.is_empty() => after,
            None => return None,
        };
    }
    (!tags.is_empty()).then_some(tags)
}

/// Refuses a write that has a condition, on a route that would not check it.
pub(super) fn refuse_conditions(headers: &HeaderMap) -> Result<(), ShortResponse> {
    let Some(name) = [IF_MATCH, IF_NONE_MATCH].into_iter().find(|name| headers.contains_key(name)) else {
        return Ok(());
    };

    let text = format!(
        "this route cannot honour {name}, so nothing was changed: conditional writes use /v1/ns/{{namespace}}/keys/{{key}}"
    );
    Err(ShortResponse::text(StatusCode::BAD_REQUEST, text))
}

/// Returns a 412 response with the current version of the key.
pub(super) fn conflict(version: &str) -> ShortResponse {
    let body = json!({ "error": "the key does not have the expected version", "version": version });
    let mut answer = ShortResponse::json(StatusCode::PRECONDITION_FAILED, &body);
    if version != "0" {
        answer.header = HeaderValue::from_str(&format!("\"{version}\"")).ok().map(|tag| (ETAG, tag));
    }
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(lines: &[(HeaderName, &'static str)]) -> Option<Conditions> {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.append(name, value.parse().unwrap());
        }
        Conditions::of(&headers).ok()
    }

    #[test]
    fn lists_and_foreign_tags_are_compared() {
        let holds = |name: HeaderName, value, version| {
            let conditions = of(&[(name, value)]).unwrap();
            conditions.satisfies_if_match(version) && conditions.satisfies_if_none_match(version)
        };
        for (value, version, matched, changed) in [
            ("*", 7, true, false),
            ("*", 0, false, true),
            ("\"7\"", 7, true, false),
            ("\"7\"", 8, false, true),
            ("\"6\" ,\"7\"", 7, true, false),
            ("\"abc\"", 7, false, true),
            ("\"a,b\", \"7\"", 7, true, false),
            ("\"0\"", 0, false, true),
            // A weak entity tag matches in `If-None-Match`, but never in `If-Match`.
            ("W/\"7\"", 7, false, false),
        ] {
            assert_eq!(holds(IF_MATCH, value, version), matched, "If-Match: {value} at {version}");
            assert_eq!(holds(IF_NONE_MATCH, value, version), changed, "If-None-Match: {value} at {version}");
        }
        let lines = of(&[(IF_MATCH, "\"1\""), (IF_MATCH, "\"2\"")]).unwrap();
        assert!(lines.satisfies_if_match(1) && lines.satisfies_if_match(2) && !lines.satisfies_if_match(3));
        for bad in ["7", "\"7", "", "\"7\" \"8\"", "*, \"7\"", "w/\"7\""] {
            assert_eq!(of(&[(IF_MATCH, bad)]), None, "{bad}");
        }
    }

    #[test]
    fn simple_conditions_are_checked_by_a_single_command() {
        let write_condition = |lines: &[_]| of(lines).unwrap().write_condition();
        assert_eq!(write_condition(&[]), WriteCondition::Nothing);
        assert_eq!(write_condition(&[(IF_MATCH, "*")]), WriteCondition::Exists);
        assert_eq!(write_condition(&[(IF_MATCH, "\"7\"")]), WriteCondition::Version(7));
        assert_eq!(write_condition(&[(IF_NONE_MATCH, "*")]), WriteCondition::Version(0));
        assert_eq!(Conditions::is_version(7).write_condition(), WriteCondition::Version(7));
        for compared in ["\"1\", \"2\"", "\"abc\"", "W/\"7\""] {
            assert_eq!(write_condition(&[(IF_MATCH, compared)]), WriteCondition::Compared, "{compared}");
        }
        assert_eq!(write_condition(&[(IF_NONE_MATCH, "\"7\"")]), WriteCondition::Compared);
        assert_eq!(write_condition(&[(IF_MATCH, "*"), (IF_NONE_MATCH, "\"7\"")]), WriteCondition::Compared);
    }
}
