//! The audit log: logins, denied requests and administrative changes, written as JSON lines.
//!
//! A dedicated thread writes the events from a bounded queue. If the disk is full or slow, events are dropped
//! and counted: no command waits for the audit log or fails because of it. Events never contain values,
//! passwords, hashes or unknown user names.

use kvorum_model::Invariant;
use parking_lot::Mutex;
use serde_json::{Map, Value, json};
use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

/// The maximum number of events waiting to be written.
const QUEUE_MAX: usize = 8192;

/// The maximum length of a name in an event, in bytes.
const NAME_BYTES_MAX: usize = 128;

/// The `tracing` name of the audit events that the normal log must write even if there are many.
pub const AUDIT_CHANGE: &str = "audit of a change";

/// The events that any client can cause at a high rate. The normal log may summarize them, like other repeated lines.
const FREQUENT_EVENTS: [&str; 3] = ["login", "login_failed", "denied"];

/// Where the audit log is written.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum AuditTarget {
    /// Audit events are written to the normal log.
    #[default]
    Log,
    /// Audit events are written to this file.
    File(PathBuf),
    /// Audit events are not recorded.
    Off,
}

/// A handle that makes the audit log reopen its file, for example after log rotation. Clones refer to the
/// same log.
#[derive(Debug, Clone, Default)]
pub struct AuditReopen(Arc<AtomicBool>);

impl AuditReopen {
    /// Requests that the file be reopened before the next event is written.
    pub fn reopen(&self) {
        self.0.store(true, Relaxed);
    }
}

/// An audit event under construction.
pub(crate) struct Event(Map<String, Value>);

impl Event {
    /// Creates an event. `name` must be one of the event names listed in the documentation.
    pub(crate) fn new(name: &'static str) -> Event {
        Event(Map::from_iter([("event".to_owned(), name.into())]))
    }

    /// Adds a string field. Long values are truncated.
    pub(crate) fn with(mut self, field: &'static str, value: impl AsRef<[u8]>) -> Event {
        let value = value.as_ref();
        let value = value.get(..NAME_BYTES_MAX).unwrap_or(value);
        self.0.insert(field.to_owned(), String::from_utf8_lossy(value).into());
        self
    }

    /// Adds a number.
    pub(crate) fn number(mut self, field: &'static str, value: u64) -> Event {
        self.0.insert(field.to_owned(), value.into());
        self
    }
}

/// The writing end of the audit log.
pub(crate) struct Audit {
    queue: Option<SyncSender<Line>>,
    lost: Arc<AtomicU64>,
    writer: Mutex<Option<JoinHandle<()>>>,
}

/// The time of an event, and the event.
type Line = (Duration, Map<String, Value>);

impl Audit {
    /// Starts the thread that writes the events to a file or to the normal log, unless auditing is off. The file is
    /// opened immediately, so that a wrong path is detected at startup. `node` is the node's name in each event.
    pub(crate) fn start(target: &AuditTarget, node: &str, reopen: AuditReopen) -> io::Result<Audit> {
        let lost = Arc::<AtomicU64>::default();
        let file = match target {
            AuditTarget::Off => return Ok(Audit { queue: None, lost, writer: Mutex::default() }),
            AuditTarget::Log => None,
            AuditTarget::File(path) => {
                let file = open(path).map_err(|error| {
                    io::Error::new(
                        error.kind(),
                        format!("cannot open the audit log {}: {error}", path.display()),
                    )
                })?;
                Some((path.clone(), Some(file)))
            }
        };

        let (queue, events) = sync_channel(QUEUE_MAX);
        let mut writer =
            Writer { file, node: node.to_owned(), lost: Arc::clone(&lost), reported_lost: 0, reopen };
        let writer = std::thread::Builder::new().name("audit".into()).spawn(move || writer.run(&events))?;
        Ok(Audit { queue: Some(queue), lost, writer: Mutex::new(Some(writer)) })
    }

    /// Queues an event. Never blocks.
    pub(crate) fn add(&self, event: Event) {
        let Some(queue) = &self.queue else { return };
        if queue.try_send((crate::base::time::since_epoch(), event.0)).is_err() {
            self.lost.fetch_add(1, Relaxed);
        }
    }

    /// Returns the number of events that could not be written.
    pub(crate) fn lost(&self) -> u64 {
        self.lost.load(Relaxed)
    }
}

impl Drop for Audit {
    /// Waits until the queued events have been written.
    fn drop(&mut self) {
        // Closing the queue ends the writer once it has written the rest.
        self.queue = None;
        if let Some(writer) = self.writer.lock().take() {
            let _ = writer.join();
        }
    }
}

struct Writer {
    /// The path of the file and its handle, if it is open. `None` means that events go to the normal log.
    file: Option<(PathBuf, Option<File>)>,
    node: String,
    lost: Arc<AtomicU64>,
    /// The number of dropped audit events that the audit log has already reported.
    reported_lost: u64,
    reopen: AuditReopen,
}

impl Writer {
    /// Writes events until the queue is closed. If some were dropped or could not be written, a `lost` event with their
    /// number precedes the next one.
    fn run(&mut self, events: &Receiver<Line>) {
        while let Ok((time, event)) = events.recv() {
            let lost = self.lost.load(Relaxed);
            if lost > self.reported_lost {
                let event = json!({ "event": "lost", "events": lost - self.reported_lost });
                if let Value::Object(event) = event
                    && self.write(time, event).is_ok()
                {
                    self.reported_lost = lost;
                }
            }

            if self.write(time, event).is_err() {
                self.lost.fetch_add(1, Relaxed);
            }
        }
    }

    /// Writes an event as one line of JSON that begins with the time and the node's name, to the audit file or else to
    /// the normal log. The file is reopened first if that was requested, as after log rotation, or if it could not be
    /// opened.
    fn write(&mut self, time: Duration, event: Map<String, Value>) -> io::Result<()> {
        let node = match &*self.node {
            "" => String::new(),
            name => format!("\"node\":{},", Value::from(name)),
        };
        let is_frequent =
            event.get("event").is_some_and(|name| FREQUENT_EVENTS.iter().any(|known| name == known));

        // The serialized event is spliced into the line without its opening brace. The result is valid JSON,
        // because an event always has at least one field, its name.
        let event = Value::Object(event).to_string();
        let rest = event.get(1..).expect_or_default();
        let mut line = format!("{{\"time\":\"{}\",{node}{rest}", format_utc(time));

        let Some((path, file)) = &mut self.file else {
            // The normal log may summarize repeated lines, but never those with the name `AUDIT_CHANGE`.
            if is_frequent {
                tracing::info!(event = "audit", "{line}");
            } else {
                tracing::info!(name: AUDIT_CHANGE, event = "audit", "{line}");
            }
            return Ok(());
        };

        if self.reopen.0.swap(false, Relaxed) {
            *file = None;
        }
        line.push('\n');
        let file = match file {
            Some(file) => file,
            None => file.insert(open(path)?),
        };
        file.write_all(line.as_bytes())
    }
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(0o600).open(path)
}

/// Formats a time in UTC, such as `2026-12-18T03:20:11.482Z`.
fn format_utc(time: Duration) -> String {
    let days = time.as_secs() / 86_400;
    let second_of_day = time.as_secs() % 86_400;

    // The calendar repeats every 400 years. Years start on March 1 here, so that leap days come last.
    // 719,468 days lie between March 1 of the year 0 and the Unix epoch, and 400 years have 146,097 days.
    let shifted = days + 719_468;
    let era = shifted / 146_097;
    let day_of_era = shifted % 146_097;
    let year_of_era = (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let months_since_march = (5 * day_of_year + 2) / 153;

    let is_in_next_year = months_since_march >= 10;
    let year = year_of_era + era * 400 + u64::from(is_in_next_year);
    let month = if is_in_next_year { months_since_march - 9 } else { months_since_march + 3 };
    let day = day_of_year - (153 * months_since_march + 2) / 5 + 1;

    let hour = second_of_day / 3600;
    let minute = second_of_day / 60 % 60;
    let second = second_of_day % 60;
    let millis = time.subsec_millis();
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{millis:03}Z")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_formatted_as_utc_dates() {
        for (millis, shown) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_827_696_789, "2000-02-29T12:34:56.789Z"),
            (1_766_028_011_482, "2025-12-18T03:20:11.482Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
        ] {
            assert_eq!(format_utc(Duration::from_millis(millis)), shown);
        }
    }

    #[test]
    fn events_are_json_lines_in_a_private_file_that_is_reopened_after_rotation() {
        use std::os::unix::fs::PermissionsExt as _;
        let folder = tempfile::tempdir().unwrap();
        let (path, moved) = (folder.path().join("audit"), folder.path().join("audit.1"));
        let reopen = AuditReopen::default();
        let start = || Audit::start(&AuditTarget::File(path.clone()), "n1", reopen.clone()).unwrap();
        start().add(Event::new("login").with("user", "a\n\"b").number("id", 7));
        let audit = start();
        std::fs::rename(&path, &moved).unwrap();
        reopen.reopen();
        audit.add(Event::new("denied").with("object", [b'x'; 1000]));
        drop(audit);
        let read = |path: &Path| std::fs::read_to_string(path).unwrap();
        let first: Value = serde_json::from_str(&read(&moved)).unwrap();
        assert_eq!(
            (&first["user"], &first["id"], &first["node"]),
            (&json!("a\n\"b"), &json!(7), &json!("n1"))
        );
        let second: Value = serde_json::from_str(&read(&path)).unwrap();
        assert_eq!(second["object"].as_str().unwrap().len(), NAME_BYTES_MAX);
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    // A full disk or an unwritable file must not stop the server.
    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs /dev/full")]
    fn events_that_cannot_be_written_are_counted() {
        let audit = Audit::start(&AuditTarget::File("/dev/full".into()), "", AuditReopen::default()).unwrap();
        let lost = Arc::clone(&audit.lost);
        (0..3).for_each(|_| audit.add(Event::new("login")));
        drop(audit);
        assert_eq!(lost.load(Relaxed), 3);
    }
}
