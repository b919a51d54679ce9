//! Parses the node addresses that users pass to subcommands, with or without a scheme.

/// The known schemes, and whether each implies TLS.
const SCHEMES: &[(&str, bool)] =
    &[("http://", false), ("https://", true), ("redis://", false), ("rediss://", true)];

/// Returns whether the scheme implies TLS (`None` if there is no scheme), and the address without the scheme.
pub(crate) fn split(address: &str) -> (Option<bool>, &str) {
    let found = SCHEMES.iter().find_map(|(scheme, tls)| Some((*tls, address.strip_prefix(scheme)?)));
    match found {
        Some((is_secured, rest)) => (Some(is_secured), rest.trim_end_matches('/')),
        None => (None, address),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scheme_of_an_address_selects_tls() {
        assert_eq!(split("https://n1:8379/"), (Some(true), "n1:8379"));
        assert_eq!(split("redis://[::1]:6379"), (Some(false), "[::1]:6379"));
        assert_eq!(split("n1:8379"), (None, "n1:8379"));
    }
}
