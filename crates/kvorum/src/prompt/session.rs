//! Executes commands, and tracks the state that must be restored after a reconnect.

use super::connection::{Connection, Target, join_address};
use super::interrupt;
use kvorum_transfer::reply::Reply;

/// The maximum number of redirects that one command follows.
const REDIRECTS_MAX: usize = 16;

/// A connection and its state, which the prompt displays.
pub(crate) struct Session {
    pub(crate) target: Target,
    connection: Option<Connection>,
    /// Commands queued since `MULTI`; `None`: there is no transaction.
    pub(crate) queued: Option<usize>,
    /// The id set by `CLIENT REQUESTID` for the next write.
    request_id: Option<String>,
}

fn word(words: &[Vec<u8>], at: usize) -> String {
    words.get(at).map(|word| String::from_utf8_lossy(word).into_owned()).unwrap_or_default()
}

fn is(words: &[Vec<u8>], at: usize, name: &str) -> bool {
    words.get(at).is_some_and(|word| word.eq_ignore_ascii_case(name.as_bytes()))
}

impl Session {
    pub(crate) fn new(target: Target) -> Session {
        Session { target, connection: None, queued: None, request_id: None }
    }

    /// Connects, unless there is a connection.
    pub(crate) fn connect(&mut self) -> Result<(), String> {
        if self.connection.as_mut().is_none_or(Connection::is_closed) {
            self.connection = None;
            self.connection = Some(Connection::open(&self.target, None)?);
            if self.queued.take().is_some() {
                return Err(
                    "the connection was lost: the transaction was discarded and none of its commands ran"
                        .to_owned(),
                );
            }
        }
        Ok(())
    }

    /// Executes a command. If the connection is lost, the error explains what that means for the command.
    pub(crate) fn call(&mut self, words: &[Vec<u8>]) -> Result<Reply, String> {
        let mut reply = self.call_once(words)?;
        for _ in 0..REDIRECTS_MAX {
            let Some(address) = self.redirect(&reply) else { break };
            (self.target.address, self.connection) = (address, None);
            if reply.text().starts_with("ASK") {
                self.call_once(&[b"ASKING".to_vec()])?;
            }
            reply = self.call_once(words)?;
        }
        Ok(reply)
    }

    /// Returns the address to which a reply redirects. A transaction or a request id would not survive the
    /// change of connection, so neither is redirected.
    fn redirect(&self, reply: &Reply) -> Option<String> {
        let may_follow = self.target.follows_redirects && self.queued.is_none() && self.request_id.is_none();
        let text = (may_follow && matches!(reply, Reply::Error(_))).then(|| reply.text())?;
        let rest = text.strip_prefix("MOVED ").or_else(|| text.strip_prefix("ASK "))?;
        let (host, port) = rest.split_once(' ')?.1.rsplit_once(':')?;
        let host = if host.is_empty() { self.target.address.rsplit_once(':')?.0 } else { host };
        Some(join_address(host, port)).filter(|address| !address.contains(char::is_control))
    }

    fn call_once(&mut self, words: &[Vec<u8>]) -> Result<Reply, String> {
        self.connect()?;
        let Some(connection) = &mut self.connection else { return Err("there is no connection".to_owned()) };
        match connection.call(words) {
            Ok(reply) => {
                self.note(words, &reply);
                Ok(reply)
            }
            Err(error) if error.kind() == std::io::ErrorKind::InvalidData => {
                self.connection = None;
                Err(error.to_string())
            }
            Err(_) if interrupt::is_pending() => {
                self.connection = None;
                let name = word(words, 0).to_ascii_uppercase();
                Err(match self.queued.take() {
                    Some(_) if name != "EXEC" => "interrupted: the transaction was discarded".to_owned(),
                    _ => format!("interrupted: {name} may have been executed"),
                })
            }
            Err(_) => {
                self.connection = None;
                self.after_loss(words)
            }
        }
    }

    /// The next message of a subscription or of `MONITOR`.
    pub(crate) fn next(&mut self) -> Result<Reply, String> {
        let connection = self.connection.as_mut().ok_or("there is no connection")?;
        connection.read().map_err(|_| {
            self.connection = None;
            String::from(if interrupt::is_pending() { "interrupted" } else { "the connection was lost" })
        })
    }

    /// Handles a lost connection. Only read-only commands are retried.
    fn after_loss(&mut self, words: &[Vec<u8>]) -> Result<Reply, String> {
        let name = word(words, 0).to_ascii_uppercase();
        let queued = self.queued.take();
        if queued.is_some() && name != "EXEC" {
            return Err(
                "the connection was lost: the transaction was discarded and none of its commands ran"
                    .to_owned(),
            );
        }
        let unknown = match &self.request_id {
            Some(id) => format!(
                "the connection was lost: {name} may have been executed. To get its outcome, send CLIENT REQUESTID {id}, then the same command again"
            ),
            None => format!(
                "the connection was lost: {name} may have been executed. Check the data before you retry it"
            ),
        };
        if name == "SHUTDOWN" {
            return Err("the connection was closed: the server is shutting down".to_owned());
        }
        let mut again =
            Connection::open(&self.target, None).map_err(|error| format!("{unknown}.\n{error}"))?;
        let repeated =
            if queued.is_none() && only_reads(&mut again, words) { again.call(words).ok() } else { None };
        self.connection = Some(again);
        repeated.ok_or(unknown)
    }

    fn note(&mut self, words: &[Vec<u8>], reply: &Reply) {
        if matches!(reply, Reply::Error(_)) {
            return;
        }
        let queues = *reply == Reply::Status(b"QUEUED".to_vec());
        match &mut self.queued {
            Some(queued) if queues => *queued += 1,
            _ => self.request_id = None,
        }
        match word(words, 0).to_ascii_lowercase().as_str() {
            _ if queues => {}
            "multi" => self.queued = Some(0),
            "exec" | "discard" => self.queued = None,
            "select" => self.target.namespace = Some(word(words, 1)).filter(|name| name != "0"),
            "auth" if words.len() > 2 => {
                (self.target.user, self.target.password) = (Some(word(words, 1)), Some(word(words, 2)));
            }
            "auth" => (self.target.user, self.target.password) = (None, Some(word(words, 1))),
            "hello" if words.len() > 1 => self.target.is_version_3 = is(words, 1, "3"),
            "client" if is(words, 1, "requestid") => self.request_id = Some(word(words, 2)),
            "reset" => {
                self.queued = None;
                self.target.namespace = None;
                self.target.is_version_3 = false;
            }
            _ => {}
        }
    }
}

/// Returns whether the server flags a command as read-only.
fn only_reads(connection: &mut Connection, words: &[Vec<u8>]) -> bool {
    let Some(name) = words.first() else { return false };
    let question: [&[u8]; 3] = [b"COMMAND", b"INFO", name];
    let Ok(about) = connection.call(&question) else { return false };
    let about = about.into_items().into_iter().next().map(Reply::into_items).unwrap_or_default();
    let flags = about.into_iter().nth(2).map(Reply::into_items).unwrap_or_default();
    flags.iter().any(|flag| flag.text() == "readonly")
}
