//! Query strings and paths: percent-encoded, with any bytes.

use super::answer::ShortResponse;
use hyper::{StatusCode, Uri};

/// From this similarity on, an unknown name is treated as a typo of a known one.
const LIKENESS_MIN: f64 = 0.75;

/// The parameters of a request, decoded.
#[derive(Default)]
pub(crate) struct Query(Vec<(Vec<u8>, Vec<u8>)>);

impl Query {
    /// Parses the parameters and refuses unknown ones: if `?ttl=5` were ignored, it would seem to
    /// have worked.
    pub(super) fn of(uri: &Uri, known: &[&str]) -> Result<Query, ShortResponse> {
        let query = Query::parse(uri.query().unwrap_or_default());
        let is_unknown = |name: &&Vec<u8>| !known.iter().any(|known| known.as_bytes() == name.as_slice());
        match query.0.iter().map(|(name, _)| name).find(is_unknown) {
            Some(name) => Err(unknown(&String::from_utf8_lossy(name), known)),
            None => Ok(query),
        }
    }

    /// Splits `a=1&b=2`. `+` stands for a space and `%HH` for a byte; a `%` without two hexadecimal
    /// digits stands for itself.
    fn parse(text: &str) -> Query {
        let pairs = text.split('&').filter(|pair| !pair.is_empty());
        let decoded = pairs.map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let plus_is_space = true;
            (decode(name.as_bytes(), plus_is_space), decode(value.as_bytes(), plus_is_space))
        });
        Query(decoded.collect())
    }

    /// The first parameter with this name.
    pub(crate) fn get(&self, name: &str) -> Option<&[u8]> {
        self.0.iter().find(|(known, _)| known == name.as_bytes()).map(|(_, value)| value.as_slice())
    }

    /// Parses a parameter that is `true` or `false`, and false if it is missing.
    pub(crate) fn flag(&self, name: &str) -> Result<bool, ShortResponse> {
        match self.get(name) {
            None | Some(b"false") => Ok(false),
            Some(b"true") => Ok(true),
            Some(_) => {
                Err(ShortResponse::text(StatusCode::BAD_REQUEST, format!("{name} must be true or false")))
            }
        }
    }
}

/// 400 for an unknown parameter; suggests the most similar known one.
fn unknown(given: &str, known: &[&str]) -> ShortResponse {
    let likeness = |name: &&str| strsim::jaro_winkler(&given.to_ascii_lowercase(), name);
    let nearest = known.iter().copied().max_by(|a, b| likeness(a).total_cmp(&likeness(b)));

    let hint = match nearest {
        _ if given.to_ascii_lowercase().contains("ttl") => {
            "; to set an expiry, send the Kvorum-TTL-Ms header with a PUT under /v1".into()
        }
        None => "; this path takes no parameters".into(),
        Some(near) if likeness(&near) >= LIKENESS_MIN => format!(", did you mean {near:?}?"),
        Some(_) => format!("; expected one of {}", known.join(", ")),
    };
    ShortResponse::text(StatusCode::BAD_REQUEST, format!("unknown parameter {given:?}{hint}"))
}

/// Decodes a segment of a path.
pub(super) fn part(text: &str) -> Vec<u8> {
    decode(text.as_bytes(), false)
}

/// Decodes percent-encoded bytes. If `plus_is_space` is set, `+` stands for a space.
fn decode(text: &[u8], plus_is_space: bool) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len());
    let mut rest = text;
    loop {
        rest = match rest {
            [] => return out,
            [b'%', high, low, after @ ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => {
                out.push(digit(*high) * 16 + digit(*low));
                after
            }
            [b'+', after @ ..] if plus_is_space => {
                out.push(b' ');
                after
            }
            [byte, after @ ..] => {
                out.push(*byte);
                after
            }
        };
    }
}

fn digit(hex: u8) -> u8 {
    char::from(hex).to_digit(16).and_then(|digit| u8::try_from(digit).ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percent_encoding_decodes_to_arbitrary_bytes() {
        let query = Query::parse("id=a%00%ff+b%2Bc&ack=1&empty=&flag&id=second&%6bey=x");
        assert_eq!(query.get("id"), Some(&b"a\0\xff b+c"[..]));
        assert_eq!(query.get("ack"), Some(&b"1"[..]));
        assert_eq!((query.get("empty"), query.get("flag")), (Some(&b""[..]), Some(&b""[..])));
        assert_eq!((query.get("key"), query.get("none")), (Some(&b"x"[..]), None));
        assert_eq!(Query::parse("a=%zz%4").get("a"), Some(&b"%zz%4"[..]));
        assert_eq!(Query::parse("").get(""), None);
        assert_eq!(part("a%2Fb+c/d"), b"a/b+c/d");
    }

    #[test]
    fn unknown_parameters_are_refused_with_the_nearest_name() {
        let known = ["read", "durability", "ack", "from"];
        let refused = |uri: &'static str| match Query::of(&Uri::from_static(uri), &known) {
            Ok(_) => String::new(),
            Err(answer) => answer.text,
        };
        assert_eq!(refused("/k?read=stale&%61ck=1"), "");
        assert_eq!(
            refused("/k?durabilty=synced"),
            "unknown parameter \"durabilty\", did you mean \"durability\"?\n"
        );
        assert!(refused("/k?ttl=5").contains("Kvorum-TTL-Ms"));
        assert!(refused("/k?=5").contains("expected one of read, durability, ack, from"));
    }
}
