//! Parses and formats the values of settings: sizes, durations, paths, addresses and keywords.

use crate::address::split;
use kvorum_node::certificates::NameField;
use kvorum_node::duration_ms;
use kvorum_node::zone;
use kvorum_node::{Durability, STRONG_NAMESPACES};
use kvorum_server::AuditTarget;
use std::collections::BTreeMap;
use std::net::ToSocketAddrs as _;
use std::path::PathBuf;

/// Parses a decimal number with an optional unit, and multiplies it by the unit's `factor`. The result is
/// rounded up, so that a small value does not become 0, which often means "unlimited".
fn quantity(text: &str, factor: impl Fn(&str) -> Option<u64>) -> Option<u64> {
    let text = text.trim().to_ascii_lowercase();
    let (number, unit) =
        text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));

    // Without a unit, the point in 1.000 is more likely a thousands separator.
    if unit.is_empty() && !fraction.is_empty() {
        return None;
    }

    // Compute with integers, to stay exact: 1.5 KiB is 15 × 1024 / 10.
    let scaled =
        format!("{whole}{fraction}").parse::<u128>().ok()?.checked_mul(factor(unit.trim())?.into())?;
    scaled.div_ceil(10_u128.checked_pow(fraction.len().try_into().ok()?)?).try_into().ok()
}

/// Parses a size in bytes: `256MiB`, `1Gi`, `1.5 GB`, `512m`, `1048576`. Units with an `i` are powers of
/// 1024, and the others are powers of 1000.
pub(crate) fn bytes(text: &str) -> Result<u64, String> {
    let factor = |unit: &str| match unit.strip_suffix('b').unwrap_or(unit) {
        "" => Some(1),
        "k" => Some(1_000),
        "m" => Some(1_000_000),
        "g" => Some(1_000_000_000),
        "t" => Some(1_000_000_000_000),
        "ki" => Some(1 << 10),
        "mi" => Some(1 << 20),
        "gi" => Some(1 << 30),
        "ti" => Some(1 << 40),
        _ => None,
    };
    quantity(text, factor).ok_or_else(|| String::from("a size such as 256MiB or 1GB"))
}

/// Parses a duration such as `5m` into a whole number of `unit`, between two inclusive bounds. A plain number
/// is in that unit.
pub(super) fn duration(text: &str, unit: &str, least: usize, most: usize) -> Result<usize, String> {
    let has_no_unit = text.trim().bytes().all(|byte| byte.is_ascii_digit());
    duration_ms(&format!("{text}{}", if has_no_unit { unit } else { "" }))
        .zip(duration_ms(&format!("1{unit}")))
        .filter(|(total, step)| total.is_multiple_of(*step))
        .and_then(|(total, step)| usize::try_from(total / step).ok())
        .filter(|number| (least..=most).contains(number))
        .ok_or_else(|| format!("a duration from {least}{unit} to {most}{unit}, in steps of 1{unit}"))
}

/// Parses a path, and replaces a leading `~` with the home directory. A path that exists as written is not
/// changed, because it may hold a node's data. The error completes the sentence "the value is not …".
pub(super) fn path(text: &str) -> Result<PathBuf, String> {
    let path = PathBuf::from(text);
    match path.strip_prefix("~") {
        _ if text.is_empty() => Err(String::from("a path")),
        _ if path.exists() => Ok(path),
        _ if text.trim() != text => Err(String::from("a path without whitespace around it")),
        Ok(rest) => Ok(std::env::home_dir().ok_or("usable without a home directory")?.join(rest)),
        Err(_) if text.starts_with(['~', '$']) => {
            Err(String::from("a plain path: only a leading ~/ is expanded"))
        }
        Err(_) => Ok(path),
    }
}

/// Formats an optional path; empty if the setting is unset.
pub(super) fn shown(path: Option<&PathBuf>) -> String {
    path.map_or_else(String::new, |path| path.display().to_string())
}

/// Parses a setting that is unset if it is empty.
pub(super) fn optional<T>(
    text: &str,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<Option<T>, String> {
    if text.is_empty() { Ok(None) } else { parse(text).map(Some) }
}

/// Parses the destination of the audit log.
pub(super) fn audit_target(text: &str) -> Result<AuditTarget, String> {
    match (text, yes_no(text)) {
        ("log", _) | (_, Ok(true)) => Ok(AuditTarget::Log),
        (_, Ok(false)) => Ok(AuditTarget::Off),
        (file, Err(_)) => path(file).map(AuditTarget::File),
    }
}

/// Parses the field of a client certificate that names the user.
pub(super) fn name_field(text: &str) -> Result<Option<NameField>, String> {
    match text {
        "off" => Ok(None),
        "cn" => Ok(Some(NameField::CommonName)),
        "uri" => Ok(Some(NameField::Uri)),
        "dns" => Ok(Some(NameField::Dns)),
        _ => Err(String::from("off, cn, uri or dns")),
    }
}

/// Formats the field of a client certificate that names the user.
pub(super) fn show_name_field(field: Option<NameField>) -> String {
    String::from(match field {
        None => "off",
        Some(NameField::CommonName) => "cn",
        Some(NameField::Uri) => "uri",
        Some(NameField::Dns) => "dns",
    })
}

/// Parses pairs of a listening port and the port at which others reach it.
pub(super) fn port_pairs(text: &str) -> Result<BTreeMap<u16, u16>, String> {
    let port = |text: &str| text.trim().parse().ok().filter(|port| *port != 0);
    let pair = |pair: &str| pair.split_once('=').and_then(|(from, to)| Some((port(from)?, port(to)?)));
    let pairs: Option<_> = text.split(',').filter(|pair| !pair.trim().is_empty()).map(pair).collect();
    pairs.ok_or_else(|| String::from("a list of ports such as 6379=16379,26379=36379"))
}

/// Formats what [`port_pairs`] has parsed.
pub(super) fn show_port_pairs(pairs: &BTreeMap<u16, u16>) -> String {
    pairs.iter().map(|(from, to)| format!("{from}={to}")).collect::<Vec<_>>().join(",")
}

/// Parses the permissions of a file.
pub(super) fn permissions(text: &str) -> Result<u32, String> {
    let mode = u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o777);
    mode.ok_or_else(|| "permissions in octal, such as 770".to_owned())
}

/// Parses the Sentinel service name of database 0. The error completes the sentence "the value is not …".
pub(super) fn sentinel_name(text: &str) -> Result<String, String> {
    if (1..STRONG_NAMESPACES).any(|database| database.to_string() == text) {
        return Err(format!("available: it is the service name of database {text}"));
    }
    node_name(text)
}

/// Formats a size in the largest binary unit that represents it exactly.
pub(crate) fn show_bytes(bytes: u64) -> String {
    for (name, factor) in [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)] {
        if bytes >= factor && bytes.is_multiple_of(factor) {
            return format!("{}{name}", bytes / factor);
        }
    }
    bytes.to_string()
}

/// Parses a size of at least `least`.
pub(super) fn bytes_from(text: &str, least: u64) -> Result<u64, String> {
    let size = bytes(text)?;
    if size < least {
        return Err(format!("at least {}", show_bytes(least)));
    }
    Ok(size)
}

/// Parses `yes` or `no`.
pub(super) fn yes_no(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "yes" | "true" | "on" | "1" => Ok(true),
        "no" | "false" | "off" | "0" => Ok(false),
        _ => Err(String::from("yes or no")),
    }
}

/// Formats a boolean as `yes` or `no`.
pub(super) fn show_yes_no(value: bool) -> String {
    String::from(if value { "yes" } else { "no" })
}

/// Parses `required` or `optional`.
pub(super) fn required(text: &str) -> Result<bool, String> {
    match text {
        "required" => Ok(true),
        "optional" => Ok(false),
        _ => Err(String::from("required or optional")),
    }
}

/// Formats `required` or `optional`; empty if the setting is unset.
pub(super) fn show_required(value: Option<bool>) -> String {
    let word = value.map(|value| if value { "required" } else { "optional" });
    word.unwrap_or_default().to_owned()
}

/// Parses `host:port`, where the host may be a name. An optional scheme tells subcommands whether to use TLS.
pub(super) fn address(text: &str) -> Result<String, String> {
    let (_, without_scheme) = split(text);
    match without_scheme.to_socket_addrs().ok().and_then(|mut found| found.next()) {
        Some(_) => Ok(text.to_owned()),
        None => Err(String::from(
            "an address such as 127.0.0.1:6379, [::1]:6379 or 0.0.0.0:0 (port 0: any free one)",
        )),
    }
}

/// Parses a host name or IP address without a port.
pub(super) fn host(text: &str) -> Result<String, String> {
    let fits = !text.contains(':') || text.parse::<std::net::Ipv6Addr>().is_ok();
    if fits && !text.contains(char::is_whitespace) && text.len() <= 253 {
        return Ok(text.to_owned());
    }
    Err(String::from("a name or an address without a port, such as 10.0.0.7 or db1.internal"))
}

/// Parses the name of a node.
pub(super) fn node_name(text: &str) -> Result<String, String> {
    if zone::is_name(text) { Ok(text.to_owned()) } else { Err(zone::NAME_RULE.to_owned()) }
}

/// Parses the names and addresses of nodes. The addresses are resolved only when used, because some nodes may
/// not exist yet.
pub(super) fn peers(text: &str) -> Result<Vec<(String, String)>, String> {
    let form =
        || String::from("a list such as n1=10.0.0.1:7379,n2=10.0.0.2:7379, each name and each address once");
    let mut peers: Vec<(String, String)> = Vec::new();
    for peer in text.split(',').map(str::trim).filter(|peer| !peer.is_empty()) {
        let (name, address) = peer.split_once('=').ok_or_else(form)?;
        let name = name.trim();
        let address = address.trim();

        let host_and_port =
            address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
        let is_malformed =
            host_and_port.is_none_or(|(host, port)| host.is_empty() || host.contains('=') || port == 0);
        let is_duplicate =
            peers.iter().any(|(other, other_address)| other == name || other_address == address);
        if is_duplicate || is_malformed {
            return Err(form());
        }
        peers.push((node_name(name)?, address.to_owned()));
    }
    Ok(peers)
}

/// Parses an integer between two inclusive bounds.
pub(super) fn count(text: &str, least: usize, most: usize) -> Result<usize, String> {
    let number = text.parse().ok().filter(|number| (least..=most).contains(number));
    number.ok_or_else(|| format!("a whole number from {least} to {most}"))
}

/// Parses a durability class.
pub(super) fn durability(text: &str) -> Result<Durability, String> {
    match text.to_ascii_lowercase().as_str() {
        "synced" => Ok(Durability::Synced),
        "written" => Ok(Durability::Written),
        "buffered" => Ok(Durability::Buffered),
        _ => Err(String::from("synced, written or buffered")),
    }
}

/// Formats a durability class.
pub(super) fn show_durability(durability: Durability) -> String {
    String::from(match durability {
        Durability::Synced => "synced",
        Durability::Written => "written",
        Durability::Buffered => "buffered",
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_and_shown() {
        for (text, size) in
            [("0", 0), ("1024", 1024), ("4KiB", 4096), ("1 MB", 1_000_000), ("2gib", 2 << 30), ("7b", 7)]
        {
            assert_eq!(bytes(text), Ok(size), "{text}");
        }
        for text in ["", "MiB", "1.5", "1,5GiB", "1.2.3g", "1i", "-1", "1XB", "99999999999TiB", "1 2"] {
            assert!(bytes(text).is_err(), "{text}");
        }
        for size in [1, 1000, 4096, 256 << 20, 3 << 30] {
            assert_eq!(bytes(&show_bytes(size)), Ok(size));
        }
    }

    #[test]
    fn peers_need_unique_names_and_addresses() {
        let two = [("n1".to_owned(), "h1:7379".to_owned()), ("n2".to_owned(), "[::1]:7379".to_owned())];
        assert_eq!(peers("n1=h1:7379, n2=[::1]:7379,"), Ok(two.to_vec()));
        assert_eq!(peers(""), Ok(Vec::new()));
        for text in [
            "n1",
            "n1=",
            "n1=h1",
            "n1=h1:0",
            "n1=:7379",
            "a=h:1,a=h:2",
            "a=h:1,b=h:1",
            "a b=h:1",
            "a=h:1 b=h:2",
        ] {
            assert!(peers(text).is_err(), "{text}");
        }
    }

    #[test]
    fn addresses_need_a_host_and_a_port() {
        for text in ["127.0.0.1:0", "[::1]:6379", "0.0.0.0:65535", "localhost:80"] {
            assert_eq!(address(text), Ok(text.to_owned()));
        }
        for text in ["", "6379", "127.0.0.1", "127.0.0.1:70000", "::1"] {
            assert!(address(text).is_err(), "{text}");
        }
    }
}
