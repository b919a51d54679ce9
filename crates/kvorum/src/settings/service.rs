//! Recognizes the environment variables that Kubernetes sets in every container for each Service. For a
//! Service named `kvorum` or `kvorum-…`, they have the same prefix as settings.

/// Returns whether a variable describes a Kubernetes Service.
///
/// ```text
/// KVORUM_SERVICE_HOST=10.0.0.11        KVORUM_PORT=tcp://10.0.0.11:6379
/// KVORUM_SERVICE_PORT=6379             KVORUM_PORT_6379_TCP=tcp://10.0.0.11:6379
/// KVORUM_SERVICE_PORT_RESP=6379        KVORUM_PORT_6379_TCP_PROTO=tcp, …_PORT=6379, …_ADDR=10.0.0.11
/// ```
pub(super) fn is_about_service(name: &str, value: &str) -> bool {
    if name.ends_with("_SERVICE_HOST") || name.ends_with("_SERVICE_PORT") || name.contains("_SERVICE_PORT_") {
        return true;
    }
    // Kubernetes sets `…_PORT` to a URL. A plain `KVORUM_PORT=6379` is not ignored, because it is a mistake
    // that should be reported.
    if name.ends_with("_PORT") && value.contains("://") {
        return true;
    }

    // The other variables end with three or four parts, as in `PORT_6379_TCP` and `PORT_6379_TCP_ADDR`.
    let parts: Vec<&str> = name.split('_').collect();
    let describes_port = |last_parts: &[&str]| match last_parts {
        [port, number, protocol] | [port, number, protocol, "PROTO" | "PORT" | "ADDR"] => {
            *port == "PORT" && number.parse::<u16>().is_ok() && matches!(*protocol, "TCP" | "UDP" | "SCTP")
        }
        _ => false,
    };
    [3, 4]
        .into_iter()
        .filter_map(|length| parts.len().checked_sub(length))
        .any(|from| parts.get(from..).is_some_and(describes_port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_variables_are_distinguished_from_settings() {
        for (name, value) in [
            ("KVORUM_SERVICE_HOST", "10.0.0.11"),
            ("KVORUM_SERVICE_PORT", "6379"),
            ("KVORUM_SERVICE_PORT_RESP", "6379"),
            ("KVORUM_PORT", "tcp://10.0.0.11:6379"),
            ("KVORUM_PORT_6379_TCP", "tcp://10.0.0.11:6379"),
            ("KVORUM_PORT_6379_TCP_PROTO", "tcp"),
            ("KVORUM_PORT_6379_TCP_PORT", "6379"),
            ("KVORUM_PORT_6379_TCP_ADDR", "10.0.0.11"),
            ("KVORUM_HTTP_SERVICE_HOST", "10.0.0.12"),
            ("KVORUM_HTTP_PORT_8379_UDP_ADDR", "10.0.0.12"),
        ] {
            assert!(is_about_service(name, value), "{name}");
        }
        for (name, value) in [
            ("KVORUM_PORT", "6379"),
            ("KVORUM_RESP", "0.0.0.0:1"),
            ("KVORUM_PORT_X_TCP", "1"),
            ("KVORUM_", ""),
        ] {
            assert!(!is_about_service(name, value), "{name}");
        }
        for setting in super::super::TABLE {
            assert!(!is_about_service(&setting.variable(), "tcp://10.0.0.11:6379"), "{}", setting.name);
        }
    }
}
