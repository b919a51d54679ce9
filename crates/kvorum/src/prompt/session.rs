//! Executes commands, and reconnects. A command is sent only on a connection that has the whole state of the
//! session, unless it replaces the part that could not be restored.

use super::command::{command, is, word};
use super::connection::{Connection, Target, join_address};
use super::interrupt;
use super::state::{Part, State};
use super::transaction::Transaction;
use kvorum_transfer::reply::Reply;
use std::io::ErrorKind;

/// The maximum number of redirects that one command follows.
const REDIRECTS_MAX: usize = 16;

/// No subcommand has a longer name.
const NAME_CHARS_MAX: usize = 32;

/// The outcome of a successful `SHUTDOWN`, which has no reply.
pub(super) const SHUTTING_DOWN: &str = "the connection was closed: the server is shutting down";

/// A connection and its state, which the prompt displays.
pub(super) struct Session {
    connection: Option<Connection>,
    state: State,
    transaction: Transaction,
}

impl Session {
    pub(super) fn new(target: Target) -> Session {
        Session { connection: None, state: State::new(target), transaction: Transaction::default() }
    }

    pub(super) fn target(&self) -> &Target {
        &self.state.target
    }

    /// Returns whether commands are queued instead of executed.
    pub(super) fn is_queueing(&self) -> bool {
        self.transaction.is_queueing()
    }

    /// Returns the namespace in which the next command runs.
    pub(super) fn next_namespace(&self) -> String {
        self.transaction.queued_namespace().unwrap_or_else(|| self.state.namespace().to_owned())
    }

    /// Returns the prompt text, such as `127.0.0.1:6379[users] tx 2> `.
    pub(super) fn prompt(&self) -> String {
        format!("{}{}> ", self.state.describe(), self.transaction.describe())
    }

    /// Connects, unless there is a connection.
    pub(super) fn connect(&mut self) -> Result<(), String> {
        if self.connection.is_none() {
            self.connection = Some(open(&self.state)?);
        }
        Ok(())
    }

    fn disconnect(&mut self) {
        self.connection = None;
        self.transaction.lose();
    }

    /// Executes a command. If the connection is lost, the error explains what that means for the command. It follows
    /// redirects if they are enabled.
    pub(super) fn call(&mut self, words: &[Vec<u8>]) -> Result<Reply, String> {
        // `EXEC` closes the transaction, but is the last part of it.
        let was_in_transaction = self.transaction.is_open();
        let mut reply = self.call_once(words);
        // A command that affects only its connection can be repeated. The next commands rely on its effect.
        if reply.is_err() && Part::changed_by(words).is_some() && !interrupt::is_pending() {
            reply = self.call_once(words);
        }

        let mut reply = reply?;
        for _ in 0..REDIRECTS_MAX {
            let Some(address) = self.redirect(&reply, was_in_transaction) else { break };
            self.state.target.address = address;
            self.connection = None;
            self.state.target.socket = None;
            // The next call connects to the new address. After `ASK`, that server accepts the command only behind `ASKING`.
            if reply.text().starts_with("ASK") {
                self.call_once(&command(&["ASKING"]))?;
            }
            reply = self.call_once(words)?;
        }

        self.note_use_of_request_id(words, &reply);
        Ok(reply)
    }

    /// Returns the address to which a reply redirects. A transaction would not survive the change of
    /// connection, and the other server may not know the outcome of a request id, so neither is redirected.
    fn redirect(&self, reply: &Reply, was_in_transaction: bool) -> Option<String> {
        let State { target, request_id, .. } = &self.state;
        let may_follow = target.follows_redirects && !was_in_transaction && request_id.is_none();
        if !may_follow || !matches!(reply, Reply::Error(_)) {
            return None;
        }

        let text = reply.text();
        let rest = text.strip_prefix("MOVED ").or_else(|| text.strip_prefix("ASK "))?;
        let (_slot, address) = rest.split_once(' ')?;
        let (host, port) = address.rsplit_once(':')?;
        // An empty host means that of the server which has replied.
        let current_host = || target.address.rsplit_once(':').map(|(host, _)| host);
        let host = if host.is_empty() { current_host()? } else { host };
        Some(join_address(host, port)).filter(|address| !address.contains(char::is_control))
    }

    /// Sends a command without following redirects, after reconnecting and restoring the session's state if necessary.
    /// Commands of a lost transaction are answered without being sent. If the state cannot be restored, only a command
    /// that replaces the failing part is sent.
    fn call_once(&mut self, words: &[Vec<u8>]) -> Result<Reply, String> {
        if self.connection.as_mut().is_some_and(Connection::is_closed) {
            self.disconnect();
        }
        if let Some(answer) = self.transaction.answer_if_lost(words) {
            return answer;
        }

        let Err(problem) = self.connect() else { return self.send(words) };
        // Otherwise there would be no way out of a state that the server refuses, such as a dropped namespace.
        let Some(part) = Part::changed_by(words) else { return Err(problem) };
        let mut partial_state = self.state.clone();
        // Without a login, the server may refuse to restore any other part too.
        partial_state.forget(if part == Part::Login { Part::All } else { part });
        self.connection = Some(open(&partial_state).map_err(|_| problem)?);

        let reply = self.send(words);
        // This connection may lack a part of the state, so the next command opens one with the whole updated state.
        self.disconnect();
        reply
    }

    /// Sends a command on the open connection, and records its effect on the session. After `ASOF`, it asks for the exact
    /// cursor, so that a new connection can return to the same moment.
    fn send(&mut self, words: &[Vec<u8>]) -> Result<Reply, String> {
        let connection = self.connection.as_mut().ok_or("there is no connection")?;
        let reply = match connection.call(words) {
            Ok(reply) => reply,
            Err(error) => return self.after_loss(words, &error),
        };

        self.transaction.note(words, &reply, &mut self.state);
        if self.state.lacks_moment() && is(words, 0, "ASOF") {
            match connection.call(&["ASOF"]) {
                Ok(moment) => self.state.note_moment(moment),
                Err(_) => self.disconnect(),
            }
        }
        Ok(reply)
    }

    /// Forgets the request id if this command may have used it. Restoring a used id would give the next write
    /// the outcome of this one. The id is the idempotency key of `CLIENT REQUESTID`, which the next write consumes. The
    /// server is asked for the command's flags, and a command with unknown flags counts as a write.
    fn note_use_of_request_id(&mut self, words: &[Vec<u8>], reply: &Reply) {
        let was_refused = matches!(reply, Reply::Error(_))
            && [
                "ERR unknown command",
                "ERR unknown subcommand",
                "ERR wrong number of arguments",
                "NOPERM",
                "READONLY the past",
            ]
            .iter()
            .any(|start| reply.text().starts_with(start));
        if self.state.request_id.is_none()
            || self.is_queueing()
            || was_refused
            || Part::changed_by(words).is_some()
        {
            return;
        }

        let Some(connection) = &mut self.connection else { return };
        let runs_script = ["EVAL", "EVALSHA", "FCALL"].into_iter().any(|name| is(words, 0, name));
        // The flags cannot be requested now, because their reply could not be told from the messages that follow.
        let is_listening =
            is(words, 0, "MONITOR") || word(words, 0).to_ascii_uppercase().ends_with("SUBSCRIBE");
        if is_listening {
            return;
        }

        let flags = flags(connection, words);
        if flags.is_err() {
            self.disconnect();
        }
        // The server refuses to drop a namespace under a request id, which uses the id up.
        let drops_namespace = is(words, 0, "NAMESPACE") && is(words, 1, "DROP");
        let may_have_written = runs_script
            || drops_namespace
            || flags.ok().flatten().is_none_or(|flags| flags.iter().any(|flag| flag == "write"));
        if may_have_written {
            self.state.request_id = None;
        }
    }

    /// Returns the push messages that have arrived ahead of replies.
    pub(super) fn take_messages(&mut self) -> Vec<Reply> {
        self.connection.as_mut().map(Connection::take_messages).unwrap_or_default()
    }

    /// The next message of a subscription or of `MONITOR`.
    pub(super) fn next(&mut self) -> Result<Reply, String> {
        let connection = self.connection.as_mut().ok_or("there is no connection")?;
        connection.read().map_err(|_| {
            self.disconnect();
            String::from(if interrupt::is_pending() { "interrupted" } else { "the connection was lost" })
        })
    }

    /// Handles a command whose reply did not arrive. A read-only command outside a transaction is repeated on a new
    /// connection. Otherwise the error tells the user whether the command may have been executed.
    fn after_loss(&mut self, words: &[Vec<u8>], error: &std::io::Error) -> Result<Reply, String> {
        self.disconnect();

        let name = word(words, 0).to_ascii_uppercase();
        let was_in_transaction = self.transaction.is_open();
        // `EXEC` ends the transaction whatever its outcome. Otherwise it is marked as lost, so that its remaining commands
        // are refused instead of running one by one.
        if name == "EXEC" {
            self.transaction = Transaction::default();
        } else if self.is_queueing() || name == "MULTI" || name == "WATCH" {
            self.transaction.lose_with(words);
            if let Some(answer) = self.transaction.answer_if_lost(words) {
                return answer;
            }
        }

        // A command that changes only the state of its connection has no effect beyond it. `InvalidData` means that a
        // reply has arrived but is malformed.
        if Part::changed_by(words).is_some() && error.kind() != ErrorKind::InvalidData {
            return Err(format!("the connection was lost: {name} had no effect"));
        }

        // The command may have used the idempotency key, so the session keeps it only if a read is repeated below.
        let request_id = self.state.request_id.take();
        let advice = match &request_id {
            Some(id) => {
                let id = String::from_utf8_lossy(id);
                format!("To get its outcome, send CLIENT REQUESTID {id}, then the same command again")
            }
            None => "Check the data before you retry it".to_owned(),
        };

        if error.kind() == ErrorKind::InvalidData {
            return Err(error.to_string());
        }
        if interrupt::is_pending() {
            return Err(format!("interrupted: {name} may have been executed. {advice}"));
        }
        if name == "SHUTDOWN" {
            return Err(SHUTTING_DOWN.to_owned());
        }

        let unknown = format!("the connection was lost: {name} may have been executed. {advice}");
        if was_in_transaction {
            return Err(unknown);
        }

        let mut state = self.state.clone();
        state.request_id = request_id;
        let mut new_connection = open(&state).map_err(|error| format!("{unknown}.\n{error}"))?;
        let only_reads = flags(&mut new_connection, words)
            .ok()
            .flatten()
            .unwrap_or_default()
            .contains(&"readonly".to_owned());
        let repeated = if only_reads { new_connection.call(words).ok() } else { None };

        if repeated.is_some() {
            self.state = state;
            self.connection = Some(new_connection);
        }
        repeated.ok_or(unknown)
    }
}

/// Opens a connection, and repeats the commands that restore `state` on it. If the server refuses one, the error tells
/// the user how to leave that state.
fn open(state: &State) -> Result<Connection, String> {
    let lost = |name: &str, why: &str| {
        let way_out = if name == "ASOF" { "ASOF NOW" } else { name };
        format!(
            "{name} could not be restored on a new connection: {why}. Nothing was sent; {way_out} or RESET changes that state"
        )
    };

    let commands = state.restoring_commands().ok_or_else(|| lost("ASOF", "its moment is not known"))?;
    let mut connection = Connection::open(&state.target, None)?;

    for words in commands {
        let name = word(&words, 0).to_ascii_uppercase();
        let name =
            if name == "CLIENT" { format!("CLIENT {}", word(&words, 1).to_ascii_uppercase()) } else { name };
        match connection.call(&words) {
            Ok(refusal @ Reply::Error(_)) => return Err(lost(&name, &refusal.text())),
            Ok(_) => {}
            Err(error) => return Err(format!("could not connect to {}: {error}", state.target.address)),
        }
    }
    Ok(connection)
}

/// Returns the flags of a command, or of its subcommand if it has one; `None` if the server does not report them.
fn flags(connection: &mut Connection, words: &[Vec<u8>]) -> std::io::Result<Option<Vec<String>>> {
    let name = word(words, 0);
    let subcommand = format!("{name}|{}", word(words, 1).chars().take(NAME_CHARS_MAX).collect::<String>());
    let rows = connection.call(&["COMMAND", "INFO", &subcommand, &name])?.into_items();
    // The row of an unknown name is nil, and the third item of any other lists the flags.
    let flags = rows.into_iter().find_map(|row| row.into_items().into_iter().nth(2));
    Ok(flags.map(|flags| flags.into_items().iter().map(Reply::text).collect()))
}
