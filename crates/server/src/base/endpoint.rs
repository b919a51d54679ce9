//! The kinds of listeners.

/// The listener that accepted a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Endpoint {
    Resp,
    /// The Redis protocol for cluster clients.
    RespCluster,
    /// The Redis protocol for clients that insist on the role of a replica. Only the reported role differs.
    RespReplica,
    /// The protocol of Redis Sentinel.
    Sentinel,
    Http,
}

impl Endpoint {
    /// Returns whether clients of this listener speak the Redis protocol and treat the node as the only server.
    pub(crate) fn is_plain_resp(self) -> bool {
        matches!(self, Endpoint::Resp | Endpoint::RespReplica)
    }

    /// Returns the mode that `HELLO` and `INFO` report.
    pub(crate) fn redis_mode(self) -> &'static str {
        match self {
            Endpoint::Resp | Endpoint::RespReplica | Endpoint::Http => "standalone",
            Endpoint::RespCluster => "cluster",
            Endpoint::Sentinel => "sentinel",
        }
    }

    /// Formats a message, in the client's protocol, that explains why its connection is being closed.
    /// `reason` starts with an error code; `status` is the HTTP status.
    pub(crate) fn refusal(self, status: &str, reason: &str) -> String {
        match self {
            Endpoint::Resp | Endpoint::RespReplica | Endpoint::RespCluster | Endpoint::Sentinel => {
                format!("-{reason}\r\n")
            }
            Endpoint::Http => format!(
                "HTTP/1.1 {status}\r\ncontent-length: {}\r\ncontent-type: text/plain\r\nconnection: close\r\n\r\n{reason}\n",
                reason.len() + 1
            ),
        }
    }
}
