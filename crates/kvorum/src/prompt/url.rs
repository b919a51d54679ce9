//! Parses Redis URLs: `redis[s]://[[USER:]PASSWORD@]HOST[:PORT][/NAMESPACE]`.

/// The parts of a URL, without percent-encoding.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Url {
    pub(crate) is_secured: bool,
    pub(crate) user: Option<String>,
    pub(crate) password: Option<String>,
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) namespace: Option<String>,
}

impl Url {
    /// Parses a URL. Errors do not quote it, because it may contain a password.
    pub(crate) fn parse(text: &str) -> Result<Url, &'static str> {
        let (scheme, rest) = text.trim().split_once("://").unwrap_or_default();
        let is_secured = match scheme.to_ascii_lowercase().as_str() {
            "redis" | "valkey" => false,
            "rediss" | "valkeys" => true,
            _ => return Err("the URL must start with redis:// or rediss://"),
        };

        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (user, password) = login.split_once(':').unwrap_or(("", login));
        if rest.contains(['?', '#']) {
            return Err("options in the URL are not supported: use flags");
        }

        let (address, namespace) = rest.split_once('/').unwrap_or((rest, ""));
        let (host, port) = match address.rsplit_once(':') {
            Some(host_and_port) if !address.ends_with(']') => host_and_port,
            _ => (address, "6379"),
        };
        if host.contains(':') && !host.starts_with('[') {
            return Err("an IPv6 address in the URL needs brackets");
        }

        Ok(Url {
            is_secured,
            user: decode(user)?,
            password: decode(password)?,
            host: if host.is_empty() { "127.0.0.1" } else { host }.to_owned(),
            port: port.parse().map_err(|_| "the URL has an invalid port")?,
            namespace: decode(namespace.trim_end_matches('/'))?,
        })
    }
}

/// Decodes a percent-encoded part of a URL; `None` if it is empty.
fn decode(text: &str) -> Result<Option<String>, &'static str> {
    const INVALID: &str = "the URL has invalid percent-encoding: write % as %25";

    let mut input = text.bytes();
    let mut bytes = Vec::new();
    while let Some(byte) = input.next() {
        let mut digit = || input.next().and_then(|digit| char::from(digit).to_digit(16)).ok_or(INVALID);
        bytes.push(if byte == b'%' { (digit()? * 16 + digit()?) as u8 } else { byte });
    }
    Ok(Some(String::from_utf8(bytes).map_err(|_| INVALID)?).filter(|text| !text.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_optional_and_invalid_urls_are_refused() {
        let plain = || Url { host: "[::1]".into(), port: 6379, ..Url::default() };
        assert_eq!(Url::parse("redis://[::1]/"), Ok(plain()));
        assert_eq!(Url::parse("rediss://[::1]:7"), Ok(Url { is_secured: true, port: 7, ..plain() }));
        for text in ["redis://a%2Fb@[::1]", "redis://:a/b@[::1]"] {
            assert_eq!(Url::parse(text), Ok(Url { password: Some("a/b".into()), ..plain() }));
        }
        for text in ["http://h", "redis://h:x", "redis://h?db=3", "redis://%4@h", "redis://::1"] {
            assert!(Url::parse(text).is_err(), "{text}");
        }
    }
}
