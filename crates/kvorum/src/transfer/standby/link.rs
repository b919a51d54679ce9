//! The link that a `kvorum standby` command works on.

use kvorum_transfer::reply::Reply;
use kvorum_transfer::{Endpoint, call_once};

#[derive(Clone, Copy)]
pub(super) struct Link<'l> {
    pub(super) node: &'l Endpoint,
    /// `None` for the link of the cluster.
    pub(super) namespace: Option<&'l str>,
}

/// Returns a text of a reply without the characters that could control a terminal.
pub(super) fn printable(reply: &Reply) -> String {
    reply.text().replace(char::is_control, " ")
}

pub(super) fn field(reply: &Reply, name: &str) -> Option<String> {
    let value = reply.field(name);
    (!matches!(value, Reply::Nil)).then(|| printable(value))
}

pub(super) fn lag(status: &Reply) -> Option<f64> {
    field(status, "lag_seconds")?.parse().ok()
}

impl Link<'_> {
    /// Sends a subcommand of `STANDBY` in the link's namespace, or of `STANDBY CLUSTER` for the link of the cluster.
    /// Advice in an error is reworded to name the flags of the command line.
    pub(super) fn call<'w>(
        self,
        action: &'w str,
        arguments: impl IntoIterator<Item = &'w str>,
    ) -> Result<Reply, String> {
        let mut words = vec!["STANDBY"];
        if self.namespace.is_none() {
            words.push("CLUSTER");
        }
        words.push(action);
        words.extend(arguments);

        call_once(self.node, self.namespace.unwrap_or("0"), &words).map_err(|error| {
            error.to_string().replace("add REPLACE", "pass --replace").replace("add FORCE", "pass --force")
        })
    }

    pub(super) fn status(self) -> Result<Reply, String> {
        // Unlike `STANDBY CLUSTER`, this needs no administrator. It reports the cluster's link unless database 0 has its own.
        let of_database = Link { namespace: self.namespace.or(Some("0")), ..self }.call("STATUS", [])?;
        if self.namespace.is_some() || covers_cluster(&of_database) {
            Ok(of_database)
        } else {
            self.call("STATUS", [])
        }
    }

    /// Formats a reply to `STANDBY STATUS` for the terminal: the role, the source or the standbys, the lag, and any notes
    /// or error.
    pub(super) fn describe(self, status: &Reply) -> String {
        let role = field(status, "role").unwrap_or_default();
        let mut lines = match self.namespace {
            Some(namespace) if !covers_cluster(status) => vec![format!("namespace {namespace}: {role}")],
            _ => vec![format!("cluster: {role}")],
        };

        lines.extend(field(status, "source").map(|source| format!("source: {source}")));
        lines.extend(
            status.field("standbys").items().iter().map(|standby| format!("standby: {}", printable(standby))),
        );
        lines.extend(lag(status).map(|lag| format!("lag: {lag:.1} s")));

        if let Some(time) = field(status, "complete_until")
            && role == "superseded"
        {
            lines.push(format!("its changes after {time} were not replicated"));
        }
        lines.extend(status.field("notes").items().iter().map(printable));
        lines.extend(field(status, "error").map(|error| format!("error: {error}")));
        lines.join("\n  ")
    }
}

fn covers_cluster(status: &Reply) -> bool {
    matches!(status.field("covers_cluster"), Reply::Integer(1))
}
