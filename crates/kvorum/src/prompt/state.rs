//! The state that commands leave on a connection: which part a command changes, how the prompt shows it, and
//! which commands restore it on a new connection.

use super::command::{command, is, word};
use super::connection::Target;
use jiff::Timestamp;
use kvorum_transfer::reply::Reply;

/// A part of a connection's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Part {
    /// Everything, as `RESET` changes it.
    All,
    Login,
    Protocol,
    Namespace,
    Past,
    Consistency,
    RequestId,
    /// The setting of a subcommand of `CLIENT`.
    Client(&'static str),
}

/// The subcommands of `CLIENT` whose effect lasts as long as the connection.
const CLIENT_SETTINGS: [&str; 6] = ["SETNAME", "SETINFO", "TRACE", "NO-EVICT", "NO-TOUCH", "TRACKING"];

impl Part {
    /// Returns the part that a command changes.
    pub(super) fn changed_by(words: &[Vec<u8>]) -> Option<Part> {
        let has_arguments = words.len() > 1;
        match word(words, 0).to_ascii_uppercase().as_str() {
            "RESET" => Some(Part::All),
            "AUTH" => Some(Part::Login),
            "HELLO" if hello_option(words, "AUTH").is_some() => Some(Part::Login),
            "HELLO" if has_arguments => Some(Part::Protocol),
            "SELECT" => Some(Part::Namespace),
            "ASOF" if has_arguments => Some(Part::Past),
            "CONSISTENCY" if has_arguments => Some(Part::Consistency),
            "READONLY" | "READWRITE" => Some(Part::Consistency),
            "CLIENT" if is(words, 1, "REQUESTID") => Some(Part::RequestId),
            "CLIENT" => CLIENT_SETTINGS.into_iter().find(|name| is(words, 1, name)).map(Part::Client),
            _ => None,
        }
    }
}

/// Returns the position of the first value of an option of `HELLO`.
fn hello_option(words: &[Vec<u8>], name: &str) -> Option<usize> {
    // The options follow the protocol version. `AUTH` has two values, and `SETNAME` has one.
    let mut index = 2;
    while index < words.len() && !is(words, index, name) {
        index += if is(words, index, "AUTH") { 3 } else { 2 };
    }
    (index < words.len()).then_some(index + 1)
}

/// The moment that `ASOF` has chosen.
#[derive(Debug, Clone)]
struct Past {
    namespace: String,
    /// The cursor and its Unix milliseconds, once the server has reported them. The command that the user typed
    /// cannot be repeated instead, because a time such as `-1m` would then name a later moment.
    moment: Option<(String, i64)>,
}

/// The state of a connection, apart from its transaction.
#[derive(Debug, Clone)]
pub(super) struct State {
    pub(super) target: Target,
    past: Option<Past>,
    /// Whether `READONLY` is in effect, apart from a later `CONSISTENCY READ`.
    is_read_only: bool,
    /// The options of `CONSISTENCY` and their values, in lower case.
    consistency: Vec<(String, String)>,
    /// The `CLIENT` commands that are in effect, oldest first.
    client: Vec<Vec<Vec<u8>>>,
    /// The id that `CLIENT REQUESTID` has set for the next write.
    pub(super) request_id: Option<Vec<u8>>,
}

impl State {
    pub(super) fn new(target: Target) -> State {
        let consistency = Vec::new();
        let client = Vec::new();
        State { target, past: None, is_read_only: false, consistency, client, request_id: None }
    }

    /// Returns the name of the selected namespace.
    pub(super) fn namespace(&self) -> &str {
        self.target.namespace.as_deref().unwrap_or("0")
    }

    /// Records how a command that has succeeded changes the connection's state, so that a new connection can restore it.
    pub(super) fn note(&mut self, words: &[Vec<u8>]) {
        match Part::changed_by(words) {
            None => {}
            Some(Part::All) => self.forget(Part::All),
            Some(Part::Login | Part::Protocol) => self.note_login(words),
            Some(Part::Namespace) => self.target.namespace = Some(word(words, 1)).filter(|name| name != "0"),
            Some(Part::Past) if is(words, 1, "NOW") => self.past = None,
            Some(Part::Past) => {
                self.past = Some(Past { namespace: self.namespace().to_owned(), moment: None });
            }
            Some(Part::Consistency) => self.note_consistency(words),
            Some(Part::RequestId) => self.request_id = words.get(2).cloned(),
            Some(Part::Client(name)) => {
                // `SETINFO` has several attributes, and each `TRACKING ON` adds its prefixes.
                let is_replaced = |former: &[Vec<u8>]| match name {
                    "SETINFO" => is(former, 2, &word(words, 2)),
                    "TRACKING" => is(words, 2, "OFF") || former == words,
                    _ => true,
                };
                self.client.retain(|former| !(is(former, 1, name) && is_replaced(former)));

                if !(name == "TRACKING" && is(words, 2, "OFF")) {
                    self.client.push(words.to_vec());
                }
            }
        }
    }

    /// Records the credentials of `AUTH` or `HELLO`, and the protocol version and client name that `HELLO` sets.
    fn note_login(&mut self, words: &[Vec<u8>]) {
        // `AUTH` takes a password, or a user name and a password.
        let mut user_index = (words.len() > 2).then_some(1);
        if is(words, 0, "HELLO") {
            self.target.is_version_3 = is(words, 1, "3");
            if let Some(index) = hello_option(words, "SETNAME") {
                self.note(&command(&["CLIENT", "SETNAME", &word(words, index)]));
            }
            let Some(index) = hello_option(words, "AUTH") else { return };
            user_index = Some(index);
        }

        self.target.user = user_index.map(|index| word(words, index));
        self.target.password = Some(word(words, user_index.map_or(1, |index| index + 1)));
    }

    /// Records `CONSISTENCY`, `READONLY` or `READWRITE`.
    fn note_consistency(&mut self, words: &[Vec<u8>]) {
        // `READONLY` and `READWRITE` have no arguments. They and the option `read` override each other.
        if words.len() == 1 {
            self.is_read_only = is(words, 0, "READONLY");
            self.consistency.retain(|(option, _)| option != "read");
        }

        for index in (1..words.len()).step_by(2) {
            let [option, value] = [index, index + 1].map(|index| word(words, index).to_ascii_lowercase());
            if option == "read" {
                self.is_read_only = false;
            }
            self.consistency.retain(|(former, _)| *former != option);
            if value != "default" {
                self.consistency.push((option, value));
            }
        }
    }

    /// Returns whether the connection reads a past moment whose cursor is not known.
    pub(super) fn lacks_moment(&self) -> bool {
        self.past.as_ref().is_some_and(|past| past.moment.is_none())
    }

    /// Records the reply to `ASOF` without arguments.
    pub(super) fn note_moment(&mut self, reply: Reply) {
        if let (Some(past), [_, cursor, _, Reply::Integer(time_ms), ..]) =
            (&mut self.past, reply.into_items().as_slice())
        {
            past.moment = Some((cursor.text(), *time_ms));
        }
    }

    /// Resets a part of the state to what a new connection has. The server's address and TLS options always stay.
    pub(super) fn forget(&mut self, part: Part) {
        match part {
            Part::All => {
                let target = self.target.clone();
                *self = State::new(Target {
                    user: None,
                    password: None,
                    namespace: None,
                    is_version_3: false,
                    ..target
                });
            }
            Part::Login => {
                self.target.user = None;
                self.target.password = None;
            }
            Part::Protocol => self.target.is_version_3 = false,
            Part::Namespace => self.target.namespace = None,
            Part::Past => self.past = None,
            Part::Consistency => {
                self.is_read_only = false;
                self.consistency = Vec::new();
            }
            Part::RequestId => self.request_id = None,
            Part::Client(name) => self.client.retain(|words| !is(words, 1, name)),
        }
    }

    /// Returns the commands that complete this state on a connection that was opened with `target`, or `None` if
    /// the moment of `ASOF` is not known.
    pub(super) fn restoring_commands(&self) -> Option<Vec<Vec<Vec<u8>>>> {
        let mut commands = Vec::new();
        if let Some(Past { namespace, moment }) = &self.past {
            let (cursor, _time_ms) = moment.as_ref()?;
            commands.push(command(&["ASOF", "CURSOR", cursor]));
            // A cursor is valid only in its own namespace.
            if namespace != self.namespace() {
                commands.insert(0, command(&["SELECT", namespace]));
                commands.push(command(&["SELECT", self.namespace()]));
            }
        }

        if self.is_read_only {
            commands.push(command(&["READONLY"]));
        }
        if !self.consistency.is_empty() {
            let options = self.consistency.iter().flat_map(|(option, value)| command(&[option, value]));
            commands.push(command(&["CONSISTENCY"]).into_iter().chain(options).collect());
        }

        commands.extend(self.client.iter().cloned());
        if let Some(id) = &self.request_id {
            commands.push(vec![b"CLIENT".to_vec(), b"REQUESTID".to_vec(), id.clone()]);
        }
        Some(commands)
    }

    /// Describes the state for the prompt, such as `ada@127.0.0.1:6379[users] resp3 read=stale`.
    pub(super) fn describe(&self) -> String {
        let Target { address, user, namespace, is_version_3, .. } = &self.target;
        let user = user.as_ref().map(|user| format!("{user}@")).unwrap_or_default();
        let namespace = namespace.as_ref().map(|name| format!("[{name}]")).unwrap_or_default();

        let mut parts = vec![format!("{user}{address}{namespace}")];
        if *is_version_3 {
            parts.push("resp3".to_owned());
        }
        if let Some(past) = &self.past {
            let time = past.moment.as_ref().and_then(|(_, ms)| Timestamp::from_millisecond(*ms).ok());
            parts.push(time.map_or_else(|| "asof".to_owned(), |time| format!("asof={time:.3}")));
        }

        if self.is_read_only {
            parts.push("readonly".to_owned());
        }
        parts.extend(self.consistency.iter().map(|(option, value)| format!("{option}={value}")));

        for name in ["tracking", "no-touch"] {
            let is_on = self.client.iter().any(|words| is(words, 1, name) && is(words, 2, "ON"));
            if is_on {
                parts.push(name.to_owned());
            }
        }

        if let Some(id) = &self.request_id {
            parts.push(format!("id={}", String::from_utf8_lossy(id)));
        }
        parts.join(" ").replace(char::is_control, "?")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the prompt and the restoring commands after these commands.
    fn after(lines: &str) -> (String, String) {
        let mut state = State::new(Target { address: "host:1".into(), ..Target::default() });
        lines.split("; ").for_each(|line| state.note(&command(&line.split(' ').collect::<Vec<_>>())));
        let commands = state.restoring_commands().unwrap();
        let lines = commands.iter().map(|words| String::from_utf8(words.join(&b' ')).unwrap());
        (state.describe(), lines.collect::<Vec<_>>().join("; "))
    }

    #[test]
    fn later_commands_replace_or_extend_the_state() {
        for (lines, prompt, restoring) in [
            ("HELLO 3 SETNAME auth AUTH ada x", "ada@host:1 resp3", "CLIENT SETNAME auth"),
            ("AUTH ada x; AUTH y; HELLO; ASOF; CONSISTENCY", "host:1", ""),
            ("AUTH ada x; HELLO 2", "ada@host:1", ""),
            ("AUTH ada x; SELECT 2; READONLY; CLIENT REQUESTID a; ASOF -1m; RESET", "host:1", ""),
            (
                "CONSISTENCY READ stale ACK 2; READONLY",
                "host:1 readonly ack=2",
                "READONLY; CONSISTENCY ack 2",
            ),
            ("READONLY; CONSISTENCY READ default FROM 3", "host:1 from=3", "CONSISTENCY from 3"),
            ("CLIENT TRACKING ON; CLIENT TRACKING ON", "host:1 tracking", "CLIENT TRACKING ON"),
            ("CLIENT TRACKING ON; CLIENT TRACKING OFF", "host:1", ""),
            ("CLIENT NO-TOUCH ON; client no-touch off", "host:1", "client no-touch off"),
            ("CLIENT REQUESTID \x1b", "host:1 id=?", "CLIENT REQUESTID \x1b"),
        ] {
            assert_eq!(after(lines), (prompt.to_owned(), restoring.to_owned()), "{lines}");
        }
    }
}
