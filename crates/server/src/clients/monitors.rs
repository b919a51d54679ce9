//! `MONITOR`: connections that receive the commands of all clients of this node.

use crate::acl::UserTable;
use crate::clients::Client;
use crate::clients::mailbox::{Mailbox, Message};
use kvorum_model::Args;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Arguments shown per command.
const WORDS_MAX: usize = 128;

/// Bytes shown per argument.
const WORD_BYTES_MAX: usize = 1024;

/// The monitoring connections.
#[derive(Default)]
pub(crate) struct Monitors {
    count: AtomicUsize,
    watching: Mutex<BTreeMap<u64, Monitor>>,
}

struct Monitor {
    client: Arc<Client>,
    mailbox: Arc<Mailbox>,
}

/// The registration of a monitoring connection; ends on drop.
pub(crate) struct MonitorRegistration {
    monitors: Arc<Monitors>,
    id: u64,
}

impl Drop for MonitorRegistration {
    fn drop(&mut self) {
        let mut watching = self.monitors.watching.lock();
        watching.remove(&self.id);
        self.monitors.count.store(watching.len(), Relaxed);
    }
}

impl Monitors {
    /// Sends all commands to a connection from now on.
    pub(crate) fn add(self: &Arc<Self>, client: Arc<Client>, mailbox: Arc<Mailbox>) -> MonitorRegistration {
        let id = client.id;
        let mut watching = self.watching.lock();
        watching.insert(id, Monitor { client, mailbox });
        self.count.store(watching.len(), Relaxed);
        MonitorRegistration { monitors: Arc::clone(self), id }
    }

    /// Whether there is any monitoring connection.
    pub(crate) fn is_any(&self) -> bool {
        self.count.load(Relaxed) > 0
    }

    /// Formats a command that `client` has sent as a line of `MONITOR`, with passwords redacted, and sends it to the
    /// monitoring connections whose user may see it. `database` is the number or name of the command's namespace.
    pub(crate) fn show(&self, users: &UserTable, client: &Client, database: &str, args: Args<'_>) {
        let now = crate::base::time::since_epoch();
        let mut line =
            format!("{}.{:06} [{database} {}]", now.as_secs(), now.subsec_micros(), client.address());

        let visible = visible_words(args);
        for (index, word) in args.words().iter().enumerate().take(WORDS_MAX) {
            if index < visible { add_word(&mut line, word) } else { line.push_str(" \"(redacted)\"") }
        }
        if args.len() > WORDS_MAX {
            // Writing to a `String` cannot fail.
            let _ = write!(line, " ... ({} more arguments)", args.len() - WORDS_MAX);
        }

        let line: Arc<str> = line.into();
        for monitor in self.watching.lock().values() {
            let rights = monitor.client.rights(users);
            if rights.is_some_and(|rights| rights.may_watch("monitor", database.as_bytes(), args)) {
                monitor.mailbox.put(Message::Line(Arc::clone(&line)));
            }
        }
    }
}

/// Returns how many leading arguments may be shown. The rest may contain a password.
fn visible_words(args: Args<'_>) -> usize {
    if args.name().eq_ignore_ascii_case(b"AUTH") {
        return 1;
    }
    if !args.name().eq_ignore_ascii_case(b"HELLO") {
        return usize::MAX;
    }

    let auth = args.words().iter().position(|word| word.eq_ignore_ascii_case(b"AUTH"));
    auth.map_or(usize::MAX, |index| index + 1)
}

/// Appends an argument in quotes, in Redis' notation.
fn add_word(line: &mut String, word: &[u8]) {
    line.push_str(" \"");
    for byte in word.iter().take(WORD_BYTES_MAX) {
        match byte {
            b'"' | b'\\' => {
                line.push('\\');
                line.push(char::from(*byte));
            }
            b'\n' => line.push_str("\\n"),
            b'\r' => line.push_str("\\r"),
            b'\t' => line.push_str("\\t"),
            0x07 => line.push_str("\\a"),
            0x08 => line.push_str("\\b"),
            b' '..=b'~' => line.push(char::from(*byte)),
            other => _ = write!(line, "\\x{other:02x}"),
        }
    }

    if word.len() > WORD_BYTES_MAX {
        let _ = write!(line, "... ({} more bytes)", word.len() - WORD_BYTES_MAX);
    }
    line.push('"');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_not_shown() {
        let open =
            |line: &str| visible_words(Args::new(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>()));
        assert_eq!(
            [open("auth secret"), open("HELLO 3 auth me secret"), open("HELLO 3 SETNAME x")],
            [1, 3, usize::MAX]
        );
        assert_eq!(open("SET auth x"), usize::MAX);
    }

    #[test]
    fn arguments_are_quoted_as_in_redis() {
        let mut line = String::new();
        add_word(&mut line, b"a\"b\\\r\n\x00\xff");
        assert_eq!(line, r#" "a\"b\\\r\n\x00\xff""#);
        line.clear();
        add_word(&mut line, &[b'x'; WORD_BYTES_MAX + 2]);
        assert!(line.ends_with("x... (2 more bytes)\""));
    }
}
