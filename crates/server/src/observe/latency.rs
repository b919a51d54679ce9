//! `LATENCY`: commands that took longer than `latency-monitor-threshold`, second by second.

use kvorum_model::{Args, ErrorReply, Flags, Reply};
use kvorum_node::Request;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;
use std::time::Duration;

/// Samples kept per event; there is at most one per second.
const SAMPLES_MAX: usize = 160;

/// The number of columns and rows in the output of `LATENCY GRAPH`.
const COLUMNS_MAX: usize = 80;
const ROWS: u64 = 4;

/// The data that `LATENCY` reports: the samples that exceeded `latency-monitor-threshold`, by event name.
#[derive(Default)]
pub(crate) struct Latency(Mutex<BTreeMap<&'static str, Event>>);

#[derive(Default)]
struct Event {
    /// Unix second, and the longest duration in it, in milliseconds.
    samples: VecDeque<(u64, u64)>,
    most_ms: u64,
}

impl Latency {
    /// Records commands that each took `duration`. Shorter ones than `threshold_ms` do not count. As in Redis, the
    /// samples go to the event `fast-command` or `command`, depending on the command's flag.
    pub(crate) fn requests(&self, requests: &[Request<'_>], duration: Duration, threshold_ms: u64) {
        let ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        if ms < threshold_ms {
            return;
        }

        let second = crate::base::time::since_epoch().as_secs();
        let mut events = self.0.lock();
        for request in requests {
            let is_fast = request.spec.flags.has(Flags::FAST);
            let name = if is_fast { "fast-command" } else { "command" };
            events.entry(name).or_default().note(second, ms);
        }
    }

    /// `LATENCY LATEST`.
    pub(crate) fn latest(&self) -> Reply {
        let events = self.0.lock();
        let row = |(name, event): (&&'static str, &Event)| {
            let (second, ms) = event.samples.back()?;
            let numbers = [*second, *ms, event.most_ms].map(integer);
            Some(Reply::Array(std::iter::once(Reply::text(name)).chain(numbers).collect()))
        };
        Reply::Array(events.iter().filter_map(row).collect())
    }

    /// `LATENCY HISTORY event`.
    pub(crate) fn history(&self, event: &[u8]) -> Reply {
        let events = self.0.lock();
        let samples = named(&events, event).map(|event| &event.samples).into_iter().flatten();
        Reply::Array(samples.map(|(second, ms)| Reply::Array(vec![integer(*second), integer(*ms)])).collect())
    }

    /// `LATENCY RESET [event …]`: returns how many events were reset.
    pub(crate) fn reset(&self, args: Args<'_>) -> Reply {
        let mut events = self.0.lock();
        let before = events.len();
        let names = args.from(2);
        events.retain(|name, _| {
            !names.is_empty() && !names.iter().any(|given| given.eq_ignore_ascii_case(name.as_bytes()))
        });
        Reply::count(before - events.len())
    }

    /// `LATENCY GRAPH event`: a column for each sample, the newest to the right, with its age below.
    pub(crate) fn graph(&self, event: &[u8]) -> Result<Reply, ErrorReply> {
        let events = self.0.lock();
        let Some(found) = named(&events, event) else {
            let shown = String::from_utf8_lossy(event.get(..64).unwrap_or(event)).into_owned();
            return Err(ErrorReply::new(format!("ERR No samples available for event '{shown}'")));
        };

        let skipped = found.samples.len().saturating_sub(COLUMNS_MAX);
        let samples: Vec<(u64, u64)> = found.samples.iter().skip(skipped).copied().collect();
        Ok(Reply::Verbatim(draw(event, &samples, found.most_ms, crate::base::time::since_epoch().as_secs())))
    }

    /// Returns the text of `LATENCY DOCTOR`, with a line for each event. An event has one sample for each second with a
    /// slow command. A `threshold_ms` of 0 means that monitoring is disabled.
    pub(crate) fn doctor(&self, threshold_ms: u64) -> Reply {
        let events = self.0.lock();
        let mut text = String::new();
        if threshold_ms == 0 {
            text.push_str(
                "Latency monitoring is disabled: CONFIG SET latency-monitor-threshold MILLISECONDS enables it.\n",
            );
        } else if events.is_empty() {
            let _ = writeln!(text, "No command took {threshold_ms} ms or longer.");
        }

        for (name, event) in events.iter() {
            let count = event.samples.len().max(1) as u64;
            let mean = event.samples.iter().map(|(_, ms)| ms).sum::<u64>() / count;
            let most = event.most_ms;
            let _ = writeln!(
                text,
                "{name}: {count} seconds with slow commands, {mean} ms on average, {most} ms at most."
            );
        }

        if !events.is_empty() {
            text.push_str("SLOWLOG GET lists the commands; INFO commandstats and LATENCY HISTOGRAM show how long each takes.\n");
        }
        Reply::Verbatim(text)
    }
}

impl Event {
    /// Records a duration of `ms` in the Unix second `second`. Only the longest of each second is kept, for the newest
    /// `SAMPLES_MAX` seconds with a sample.
    fn note(&mut self, second: u64, ms: u64) {
        self.most_ms = self.most_ms.max(ms);
        match self.samples.back_mut() {
            Some((last, most)) if *last == second => *most = (*most).max(ms),
            _ => {
                self.samples.push_back((second, ms));
                if self.samples.len() > SAMPLES_MAX {
                    self.samples.pop_front();
                }
            }
        }
    }
}

fn named<'e>(events: &'e BTreeMap<&'static str, Event>, name: &[u8]) -> Option<&'e Event> {
    events.get(std::str::from_utf8(name).ok()?.to_ascii_lowercase().as_str())
}

fn integer(number: u64) -> Reply {
    Reply::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}

/// Draws the text of `LATENCY GRAPH`: a bar for each sample, which is a Unix second and a duration in milliseconds,
/// with its age written downwards below it. `most_ms` is the longest duration ever.
fn draw(event: &[u8], samples: &[(u64, u64)], most_ms: u64, now: u64) -> String {
    let lengths = || samples.iter().map(|(_, ms)| *ms);
    let high = lengths().max().unwrap_or(0);
    let low = lengths().min().unwrap_or(0);
    let name = String::from_utf8_lossy(event);
    let mut text = format!("{name} - high {high} ms, low {low} ms (all time high {most_ms} ms)\n");
    let _ = writeln!(text, "{}", "-".repeat(COLUMNS_MAX));

    // The shortest sample gets one row, and the longest all of them.
    let height = |ms: u64| if high == low { ROWS } else { 1 + (ms - low) * (ROWS - 1) / (high - low) };
    for row in (1..=ROWS).rev() {
        let column = |ms: u64| if height(ms) >= row { '#' } else { ' ' };
        let _ = writeln!(text, "{}", lengths().map(column).collect::<String>().trim_end());
    }

    let ages: Vec<String> = samples.iter().map(|(second, _)| age(now.saturating_sub(*second))).collect();
    text.push('\n');
    for row in 0..ages.iter().map(String::len).max().unwrap_or(0) {
        let line: String = ages.iter().map(|age| age.chars().nth(row).unwrap_or(' ')).collect();
        let _ = writeln!(text, "{}", line.trim_end());
    }
    text
}

fn age(seconds: u64) -> String {
    match seconds {
        ..60 => format!("{seconds}s"),
        60..3600 => format!("{}m", seconds / 60),
        3600..86_400 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_graph_has_a_column_for_each_sample() {
        let drawn = draw(b"command", &[(100, 10), (130, 40)], 50, 160);
        let rule = "-".repeat(COLUMNS_MAX);
        let wanted = format!(
            "command - high 40 ms, low 10 ms (all time high 50 ms)\n{rule}\n #\n #\n #\n##\n\n13\nm0\n s\n"
        );
        assert_eq!(drawn, wanted);
    }

    #[test]
    fn there_is_one_sample_per_second_and_the_oldest_are_evicted() {
        let mut event = Event::default();
        for second in 0..=SAMPLES_MAX as u64 {
            event.note(second, 5);
            event.note(second, 3);
        }
        assert_eq!((event.samples.len(), event.samples.front()), (SAMPLES_MAX, Some(&(1, 5))));
    }
}
