//! The replies to `HELP` subcommands.

use crate::reply::Reply;
use crate::spec::CommandSpec;
use crate::spec::argument::Argument;

/// Returns the `HELP` reply of the command `container`: its subcommands with their syntax and summary,
/// formatted as in Redis.
pub(super) fn of(container: &str, subcommands: &[CommandSpec]) -> Reply {
    let title = container.to_ascii_uppercase();
    let mut lines = vec![format!("{title} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:")];

    for sub in subcommands {
        // The full name of a subcommand is `container|subcommand`.
        let name = sub.name.split_once('|').map_or(sub.name, |(_, name)| name).to_ascii_uppercase();
        let words = sub.arguments.iter().map(Argument::syntax);
        lines.push(std::iter::once(name).chain(words).collect::<Vec<_>>().join(" "));
        lines.push(format!("    {}", sub.summary));
    }

    Reply::Array(lines.into_iter().map(|line| Reply::Simple(line.into())).collect())
}
