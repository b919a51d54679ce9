//! `WAIT` and `WAITAOF`.

use crate::session::Session;
use crate::shared::Shared;
use kvorum_model::{Args, ErrorReply, Reply, SessionCommand, parse_i64};
use kvorum_node::Held;
use std::future::Future;
use std::time::Duration;

/// The acknowledgements that a command waits for, and its timeout (`None` waits indefinitely).
#[derive(Debug, PartialEq, Eq)]
struct WaitArgs {
    held: Held,
    within: Option<Duration>,
}

impl WaitArgs {
    /// Parses `WAIT numreplicas timeout` or `WAITAOF numlocal numreplicas timeout`, with Redis' error texts. `Held`
    /// says who must have synced the connection's writes: the leader or standalone node (`local`), and how many other
    /// replicas. A timeout of 0 means none.
    fn parse(command: SessionCommand, args: Args<'_>) -> Result<WaitArgs, ErrorReply> {
        let no_integer = || ErrorReply::new("ERR value is not an integer or out of range");
        let (held, timeout) = if command == SessionCommand::Wait {
            let replicas = parse_i64(args.at(1)).ok_or_else(no_integer)?;
            // Redis accepts a negative number, which is reached at once.
            (Held { local: false, replicas: u64::try_from(replicas).unwrap_or(0) }, args.at(2))
        } else {
            let local = match parse_i64(args.at(1)).ok_or_else(no_integer)? {
                0 => false,
                1 => true,
                _ => {
                    return Err(ErrorReply::new("ERR value is out of range, value must between 0 and 1"));
                }
            };
            let replicas = parse_i64(args.at(2)).and_then(|number| u64::try_from(number).ok());
            let replicas =
                replicas.ok_or_else(|| ErrorReply::new("ERR value is out of range, must be positive"))?;
            (Held { local, replicas }, args.at(3))
        };

        let timeout = parse_i64(timeout)
            .ok_or_else(|| ErrorReply::new("ERR timeout is not an integer or out of range"))?;
        let timeout = u64::try_from(timeout).map_err(|_| ErrorReply::new("ERR timeout is negative"))?;

        // Redis converts the timeout to a point in time, which must fit in 64 bits.
        if u128::from(timeout) + crate::base::time::since_epoch().as_millis() > i64::MAX as u128 {
            return Err(ErrorReply::new("ERR timeout is out of range"));
        }
        Ok(WaitArgs { held, within: (timeout > 0).then(|| Duration::from_millis(timeout)) })
    }
}

/// Parses the arguments, and refuses to wait for a store that is discarded when the server stops.
fn checked_args(shared: &Shared, command: SessionCommand, args: Args<'_>) -> Result<WaitArgs, ErrorReply> {
    let wanted = WaitArgs::parse(command, args)?;
    if wanted.held.local && shared.settings().is_store_temporary {
        return Err(ErrorReply::new(
            "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.",
        ));
    }
    Ok(wanted)
}

fn reply(shared: &Shared, command: SessionCommand, held: Held) -> Reply {
    let replicas = Reply::Integer(i64::try_from(held.replicas).unwrap_or(i64::MAX));
    if command == SessionCommand::Wait {
        return replicas;
    }

    let is_stored = held.local && !shared.settings().is_store_temporary;
    Reply::Array(vec![Reply::Integer(is_stored.into()), replicas])
}

impl Session {
    /// Waits until the requested number of replicas have the connection's writes, the timeout expires, the
    /// server stops, or the client of a wait without a timeout has disconnected (`gone`).
    pub(crate) async fn wait_for_replicas(
        &mut self,
        command: SessionCommand,
        args: Args<'_>,
        gone: impl Future<Output = ()>,
    ) -> Reply {
        let wanted = match checked_args(&self.shared, command, args) {
            Ok(wanted) => wanted,
            Err(error) => return Reply::Error(error),
        };

        if command == SessionCommand::WaitAof && self.node.written.has_unsynced_copies() {
            return Reply::Error(ErrorReply::new(
                "ERR WAITAOF cannot sync earlier writes to an available namespace: give it the setting durability synced",
            ));
        }

        let node = &self.shared.node;
        // `held` says who has the writes: the leader or standalone node, and how many other replicas.
        let is_endless = wanted.within.is_none();
        let held = tokio::select! {
            held = node.held(&self.node, wanted.held, wanted.within) => held,
            () = gone, if is_endless => Held::default(),
            () = self.shared.shutdown.stopping() => node.held_now(&self.node).await,
        };

        // Reload the permissions, so that the following commands of the same input get those from after the wait.
        self.settings();
        reply(&self.shared, command, held)
    }

    /// Returns the reply to `WAIT` or `WAITAOF` inside a transaction, where they do not wait. `held` is the
    /// replication state of the connection's writes before the transaction.
    pub(crate) fn replicas_now(
        shared: &Shared,
        command: SessionCommand,
        args: Args<'_>,
        held: Held,
    ) -> Result<Reply, ErrorReply> {
        checked_args(shared, command, args).map(|_| reply(shared, command, held))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(command: SessionCommand, line: &str) -> Result<WaitArgs, String> {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        WaitArgs::parse(command, Args::new(&words)).map_err(|error| error.text().to_owned())
    }

    #[test]
    fn arguments_are_parsed_as_in_redis() {
        let wanted = |local, replicas, within: Option<u64>| {
            Ok(WaitArgs { held: Held { local, replicas }, within: within.map(Duration::from_millis) })
        };
        let wait = |line| parse(SessionCommand::Wait, line);
        assert_eq!(wait("WAIT 2 100"), wanted(false, 2, Some(100)));
        assert_eq!(wait("WAIT -5 0"), wanted(false, 0, None));
        assert_eq!(wait("WAIT a 0"), Err("ERR value is not an integer or out of range".to_owned()));
        assert_eq!(wait("WAIT 1 -1"), Err("ERR timeout is negative".to_owned()));
        assert_eq!(wait("WAIT 1 9223372036854775807"), Err("ERR timeout is out of range".to_owned()));
        assert_eq!(wait("WAIT 1 x"), Err("ERR timeout is not an integer or out of range".to_owned()));
        let aof = |line| parse(SessionCommand::WaitAof, line);
        assert_eq!(aof("WAITAOF 1 0 7"), wanted(true, 0, Some(7)));
        assert_eq!(
            aof("WAITAOF 2 0 7"),
            Err("ERR value is out of range, value must between 0 and 1".to_owned())
        );
        assert_eq!(aof("WAITAOF 0 -1 7"), Err("ERR value is out of range, must be positive".to_owned()));
    }
}
