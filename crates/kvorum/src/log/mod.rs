//! Logging to standard error, on a dedicated thread. Logging never blocks or fails, even if standard error is
//! a full disk, a pipe without a reader, or closed. Repeated lines are counted instead of written.

mod entry;
mod format;
mod repeats;

use entry::{Entry, Fields};
use format::LineFormatter;
pub(crate) use format::{Format, name_node};
use kvorum_server::{LogLevel, LogLine, LogLines};
use repeats::Repeats;
use std::fs::File;
use std::io::{IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant};
use tracing::span::{Attributes, Id};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, SubscriberExt as _};
use tracing_subscriber::registry::{LookupSpan, Scope};
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Layer, Registry, reload};

/// The maximum number of queued lines. Further lines are counted and dropped.
const LINES_MAX: usize = 1024;

/// How often an idle logger checks whether summaries of repeated lines are due.
const POLL_EVERY: Duration = Duration::from_secs(1);

/// How long the program waits for the last lines before it exits.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The exit status after a panic, the same as Rust's default.
const EXIT_PANICKED: i32 = 101;

static LOG: OnceLock<Log> = OnceLock::new();
/// The file that takes the place of standard error.
static FILE: OnceLock<PathBuf> = OnceLock::new();
static DROPPED_LINES: AtomicU64 = AtomicU64::new(0);

struct Log {
    lines: SyncSender<Message>,
    format: Format,
    filter_handle: reload::Handle<Targets, Registry>,
    /// The least severe level that is written.
    written: AtomicU8,
    last: LogLines,
}

enum Message {
    /// An event, and its call site.
    Line { place: &'static str, entry: Entry },
    /// Requests an acknowledgement once all earlier messages are written.
    Flush(SyncSender<()>),
}

/// Starts logging events that are at least as severe as `level`. From then on a panic on any thread exits the
/// program, unless it is contained: the state of that thread's work is unknown, and the store holds all acknowledged
/// writes.
pub(crate) fn start(level: LogLevel, format: Format) {
    let colours = !has_file()
        && std::io::stderr().is_terminal()
        && std::env::var_os("NO_COLOR").is_none_or(|set| set.is_empty());

    let (sender, messages) = sync_channel(LINES_MAX);
    let formatter = LineFormatter { format, colours };
    let last = LogLines::default();
    let last_for_writer = last.clone();
    let spawned = std::thread::Builder::new()
        .name("log-lines".to_owned())
        .spawn(move || write_all(&messages, formatter, &last_for_writer));

    let (filter, filter_handle) = reload::Layer::new(targets(level));
    // Without its thread there is no log, and a second call changes nothing.
    if spawned.is_err()
        || LOG
            .set(Log { lines: sender, format, filter_handle, written: AtomicU8::new(level as u8), last })
            .is_err()
    {
        return;
    }
    let _ = tracing_subscriber::registry().with(filter).with(Lines).try_init();

    std::panic::set_hook(Box::new(|panic| {
        // The program survives a panic only if the store stays consistent and the thread's caller is going to catch it.
        let affects_store = panic.location().is_none_or(kvorum_engine::panic_affects_store);
        if !affects_store && kvorum_node::containment::claim_panic() {
            tracing::error!(event = "assertion_failed", "a bug has stopped a request or a replica: {panic}");
            return;
        }

        let thread = std::thread::current();
        tracing::error!(
            event = "panicked",
            "the thread {} panicked, exiting: {panic}",
            thread.name().unwrap_or("(unnamed)")
        );
        flush();
        std::process::exit(EXIT_PANICKED);
    }));
}

/// Appends the log to a file. It is opened for each write, so that it can be rotated without a signal, as in Redis.
pub(crate) fn write_to(path: PathBuf) -> std::io::Result<()> {
    append(&path, "")?;
    _ = FILE.set(path);
    Ok(())
}

pub(crate) fn has_file() -> bool {
    FILE.get().is_some()
}

fn append(path: &Path, lines: &str) -> std::io::Result<()> {
    File::options().append(true).create(true).open(path)?.write_all(lines.as_bytes())
}

/// Changes the log level.
pub(crate) fn set_level(level: LogLevel) {
    if let Some(log) = LOG.get() {
        log.written.store(level as u8, Relaxed);
        // Ignore the result: changing the filter fails only if the `tracing` subscriber has been dropped.
        let _ = log.filter_handle.reload(targets(level));
    }
}

/// Returns the most recent lines, for the console.
pub(crate) fn last_lines() -> LogLines {
    LOG.get().map(|log| log.last.clone()).unwrap_or_default()
}

/// Returns the filter for a level. Events at `INFO` are always collected for the console. Events of libraries
/// are logged only at the levels meant for debugging them.
fn targets(level: LogLevel) -> Targets {
    let (kvorum_level, library_level) = match level {
        LogLevel::Error | LogLevel::Warn | LogLevel::Info => (Level::INFO, None),
        LogLevel::Verbose => (Level::DEBUG, None),
        LogLevel::Debug => (Level::DEBUG, Some(Level::DEBUG)),
        LogLevel::Trace => (Level::TRACE, Some(Level::TRACE)),
    };
    // The HTTP client would log signed URLs, which grant access to the backups.
    Targets::new()
        .with_target("kvorum", kvorum_level)
        .with_target("ureq", None::<Level>)
        .with_default(library_level)
}

/// Returns the log format; `None` if logging has not been started.
pub(crate) fn format() -> Option<Format> {
    LOG.get().map(|log| log.format)
}

/// Logs an event regardless of the level: that the program is serving, or why it has exited.
pub(crate) fn tell(level: Level, event: &'static str, text: String) {
    send(event, Entry::new(level, event, text));
}

/// Waits briefly until all logged events are written.
pub(crate) fn flush() {
    let Some(log) = LOG.get() else { return };
    let (sender, done) = sync_channel(1);
    if log.lines.try_send(Message::Flush(sender)).is_ok() {
        let _ = done.recv_timeout(FLUSH_TIMEOUT);
    }
}

fn send(place: &'static str, entry: Entry) {
    let Some(log) = LOG.get() else { return };
    if log.lines.try_send(Message::Line { place, entry }).is_err() {
        DROPPED_LINES.fetch_add(1, Relaxed);
    }
}

/// The tracing layer that passes events to the logging thread.
struct Lines;

/// The formatted fields of a span.
struct SpanFields(String);

impl<S: Subscriber + for<'l> LookupSpan<'l>> Layer<S> for Lines {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let mut fields = Fields::default();
        attributes.record(&mut fields);
        if let Some(span) = context.span(id) {
            span.extensions_mut().insert(SpanFields(fields.others.trim_start().to_owned()));
        }
    }

    /// Queues an event for the logging thread, with its enclosing spans in front of its text. An event below the configured
    /// level is queued too, but only for the web console's list of recent lines.
    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let mut spans = String::new();
        for span in context.event_scope(event).into_iter().flat_map(Scope::from_root) {
            spans.push_str(span.name());
            match span.extensions().get::<SpanFields>() {
                Some(SpanFields(fields)) if !fields.is_empty() => spans.push_str(&format!("{{{fields}}}: ")),
                _ => spans.push_str(": "),
            }
        }

        let mut entry = Entry::of(event, &spans);
        let written = LOG.get().map_or(0, |log| log.written.load(Relaxed));
        entry.is_written = level_of(entry.level) as u8 <= written;

        // `tracing` names an event "event FILE:LINE", so the name identifies the call site for rate limiting.
        send(event.metadata().name(), entry);
    }
}

/// Converts a `tracing` level to the corresponding Kvorum log level.
fn level_of(level: Level) -> LogLevel {
    match level {
        Level::ERROR => LogLevel::Error,
        Level::WARN => LogLevel::Warn,
        Level::INFO => LogLevel::Info,
        Level::DEBUG => LogLevel::Verbose,
        Level::TRACE => LogLevel::Trace,
    }
}

/// Keeps events at `Info` or above for the console. Audit events are excluded, because they would crowd out
/// the rest.
fn keep_for_console(entry: &Entry, last: &LogLines) {
    let level = level_of(entry.level);
    if level <= LogLevel::Info && entry.event != "audit" {
        let event = entry.event.clone();
        let text = entry.whole_text();
        let facts = entry.facts.clone();
        last.add(LogLine { level, event, text, facts });
    }
}

/// Runs the logging thread: writes the queued lines, and the summaries of those that were repeated or dropped.
fn write_all(messages: &Receiver<Message>, formatter: LineFormatter, last: &LogLines) {
    #[expect(clippy::disallowed_methods, reason = "repeated lines are counted by real time")]
    let began = Instant::now();
    let mut repeats = Repeats::default();

    loop {
        let message = messages.recv_timeout(POLL_EVERY);
        let now = began.elapsed();

        let mut out = String::new();
        let mut flushed = None;
        let mut put = |entry: &Entry| {
            keep_for_console(entry, last);
            if entry.is_written {
                formatter.put(&mut out, entry);
            }
        };

        for summary in &repeats.take_summaries(now) {
            put(summary);
        }
        let dropped = DROPPED_LINES.swap(0, Relaxed);
        if dropped > 0 {
            let text = format!("{dropped} log lines were dropped: writing to standard error is too slow");
            put(&Entry::new(Level::WARN, "lines_missing", text));
        }

        match message {
            Ok(Message::Line { place, entry }) if repeats.admit(place, &entry, now) => put(&entry),
            Ok(Message::Line { .. }) | Err(RecvTimeoutError::Timeout) => {}
            Ok(Message::Flush(done)) => flushed = Some(done),
            Err(RecvTimeoutError::Disconnected) => return,
        }

        // If writing the log fails, there is nowhere left to report it.
        let _ = match FILE.get() {
            Some(path) if !out.is_empty() => append(path, &out),
            _ => std::io::stderr().write_all(out.as_bytes()),
        };
        if let Some(done) = flushed {
            let _ = done.try_send(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_node::containment::{contain, uncontained};
    use std::process::Command;

    /// Regression test: after a background thread had panicked, the program accepted connections but never
    /// replied.
    #[test]
    fn a_panic_on_any_thread_ends_the_program_unless_it_is_contained() {
        const CHILD: &str = "PANICS_IN_A_THREAD";
        if std::env::var_os(CHILD).is_some() {
            start(LogLevel::Error, Format::Text);
            let worker = std::thread::Builder::new().name("worker".to_owned());
            let work = || {
                assert!(contain(|| panic!("contained")).is_err());
                assert!(contain(|| std::panic::catch_unwind(|| panic!("caught on the way"))).is_err());
                let _ = contain(|| uncontained(|| panic!("out of luck")));
            };
            let _ = worker.spawn(work).unwrap().join();
            std::process::exit(0);
        }
        let mut again = Command::new(std::env::current_exe().unwrap());
        let name = "log::tests::a_panic_on_any_thread_ends_the_program_unless_it_is_contained";
        let done = again.args(["--exact", name, "--nocapture"]).env(CHILD, "1").output().unwrap();
        let logged = String::from_utf8_lossy(&done.stderr);
        assert_eq!(done.status.code(), Some(EXIT_PANICKED), "{logged}");
        assert!(logged.contains("the thread worker panicked") && logged.contains("out of luck"), "{logged}");
    }
}
