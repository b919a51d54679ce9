//! Rate-limits repeated log lines. Within ten seconds, each call site writes each text once, and only a
//! limited number of different texts. The rest are counted, and the last of them is written with that count
//! when the window ends. A persistent condition therefore produces one line every ten seconds. Audit events that record a
//! change are exempt.

use super::entry::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

pub(super) const WINDOW: Duration = Duration::from_secs(10);

/// The maximum number of different texts that one call site may log within one rate-limiting `WINDOW`.
const TEXTS_MAX: usize = 20;

/// The recently written lines, by call site. The number of call sites bounds its size.
#[derive(Default)]
pub(crate) struct Repeats(BTreeMap<&'static str, CallSite>);

struct CallSite {
    began: Duration,
    /// The hashes of the lines that this call site has logged in the current rate-limiting window.
    texts: BTreeSet<u64>,
    left_out: u64,
    last: Option<Entry>,
}

impl Repeats {
    /// Returns whether a line from the call site `place` should be written now; otherwise it is counted for a summary. In
    /// each rate-limiting window, a call site may write `TEXTS_MAX` different lines, each once. Audit events that record a
    /// change are always written. `now` is the time since any fixed moment.
    pub(crate) fn admit(&mut self, place: &'static str, entry: &Entry, now: Duration) -> bool {
        if place == kvorum_server::AUDIT_CHANGE {
            return true;
        }

        let new_site = || CallSite { began: now, texts: BTreeSet::new(), left_out: 0, last: None };
        let site = self.0.entry(place).or_insert_with(new_site);
        if site.texts.len() < TEXTS_MAX && site.texts.insert(hash(entry)) {
            return true;
        }

        site.left_out += 1;
        site.last = Some(entry.clone());
        false
    }

    /// Returns a line with the number of suppressed messages for each call site whose rate-limiting window
    /// has ended. Such a call site begins a new window, or is forgotten if it has suppressed nothing.
    pub(crate) fn take_summaries(&mut self, now: Duration) -> Vec<Entry> {
        let mut lines = Vec::new();
        self.0.retain(|_, site| {
            if now.saturating_sub(site.began) < WINDOW {
                return true;
            }
            let Some(last) = site.last.take() else { return false };

            // The summary repeats the last suppressed line, so that line counts as already logged in the next
            // rate-limiting window.
            let texts = [hash(&last)].into();
            lines.push(Entry { more: site.left_out, ..last });
            *site = CallSite { began: now, texts, left_out: 0, last: None };
            true
        });
        lines
    }
}

fn hash(entry: &Entry) -> u64 {
    let mut hasher = DefaultHasher::new();
    entry.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn entry(text: &str) -> Entry {
        Entry::new(tracing::Level::INFO, "", text)
    }

    #[test]
    fn a_line_that_repeats_itself_is_written_once_and_then_counted() {
        let mut repeats = Repeats::default();
        let mut written = Vec::new();
        // The control plane's leader once logged 27 lines per second about one dead node.
        for tick in 0..27 * 25 {
            let now = SECOND * tick / 27;
            written.extend(repeats.take_summaries(now));
            if repeats.admit("a", &entry("no answer of n3"), now) {
                written.push(entry("no answer of n3"));
            }
        }
        let counted = |more| Entry { more, ..entry("no answer of n3") };
        assert_eq!(written, [counted(0), counted(269), counted(270)]);
    }

    #[test]
    fn distinct_texts_are_limited_per_call_site() {
        let mut repeats = Repeats::default();
        let mut count = |place, texts: usize| {
            (0..texts)
                .filter(|number| repeats.admit(place, &entry(&format!("took {number} ms")), SECOND))
                .count()
        };
        assert_eq!((count("a", 1000), count("b", 3)), (TEXTS_MAX, 3));
        assert_eq!(repeats.take_summaries(2 * SECOND), []);
        assert_eq!(repeats.take_summaries(11 * SECOND), [Entry { more: 980, ..entry("took 999 ms") }]);
        assert_eq!(repeats.take_summaries(30 * SECOND), []);
    }
}
