//! `kvorum rewind`: runs a rewind, and prints its keys, its totals, and how to repeat or undo it.

use super::console::Console;
use super::times::time_text;
use crate::output::print_line;
use clap::ArgMatches;
use indicatif::HumanCount;
use kvorum_transfer::{
    Endpoint, KeyOutcome, KeySelection, Moment, Observer as _, Rewind, RewindOptions, When, words,
};
use std::error::Error;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

/// The number of keys that are shown for each action, unless all are listed.
const EXAMPLE_KEYS: u64 = 10;

/// The numbers of keys by outcome.
#[derive(Default)]
struct Totals {
    restored: u64,
    deleted: u64,
    kept: u64,
    unchanged: u64,
    expired: u64,
    /// The restored and deleted keys that were written after the period.
    overwritten: u64,
}

impl Totals {
    /// Counts a key. Returns the action to show for it, if any, and the number of keys with that outcome.
    fn add(&mut self, outcome: KeyOutcome) -> (Option<&'static str>, u64) {
        let (action, count, overwrote) = match outcome {
            KeyOutcome::Restored { overwrote } => (Some("restore"), &mut self.restored, overwrote),
            KeyOutcome::Deleted { overwrote } => (Some("delete"), &mut self.deleted, overwrote),
            KeyOutcome::Kept => (Some("keep"), &mut self.kept, false),
            KeyOutcome::Unchanged => (None, &mut self.unchanged, false),
            KeyOutcome::Expired => (None, &mut self.expired, false),
        };
        *count += 1;
        self.overwritten += u64::from(overwrote);
        (action, *count)
    }

    /// Formats the totals as one sentence. `overwrites` is the flag `--overwrite`, and `until` is the end of the rewound
    /// period, which takes the place of `{}` in the clauses.
    fn summary(&self, is_dry_run: bool, overwrites: bool, until: &str) -> String {
        let (restore, delete) =
            if is_dry_run { ("would restore", "delete") } else { ("restored", "deleted") };
        let keys = if self.restored == 1 { "key" } else { "keys" };
        let mut text = format!(
            "{restore} {} {keys} and {delete} {}",
            HumanCount(self.restored),
            HumanCount(self.deleted)
        );

        // The flag is suggested only if it is missing. Keys can be kept even with it, because single elements are not
        // restored into a key that was deleted later.
        let advice = if overwrites { "" } else { " (--overwrite)" };
        for (count, one, several) in [
            (self.overwritten, "of them was written after {}", "of them were written after {}"),
            (
                self.kept,
                &format!("was written after {{}} and stays{advice}"),
                &format!("were written after {{}} and stay{advice}"),
            ),
            (self.expired, "has expired since", "have expired since"),
            (self.unchanged, "is already as it was", "are already as they were"),
        ] {
            if count > 0 {
                let clause = if count == 1 { one } else { several };
                text += &format!("; {} {}", HumanCount(count), clause.replace("{}", until));
            }
        }
        text
    }
}

/// Converts the arguments of `kvorum rewind` to its options.
fn options(matches: &ArgMatches) -> Result<RewindOptions, &'static str> {
    let bytes = |text: &OsString| text.clone().into_vec();
    let keys = match (matches.get_many("key"), matches.get_one("prefix").map(bytes)) {
        (Some(keys), _) => KeySelection::Keys(keys.map(bytes).collect()),
        // An unset shell variable must not select everything.
        (None, Some(prefix)) if prefix.is_empty() => {
            return Err("the prefix is empty: leave out --prefix to rewind all keys");
        }
        (None, prefix) => KeySelection::Prefix(prefix.unwrap_or_default()),
    };

    let when = |name| matches.get_one::<When>(name).cloned().unwrap_or(When::Now);
    Ok(RewindOptions {
        namespace: matches.get_one("namespace").cloned(),
        keys,
        to: when("to"),
        until: when("until"),
        overwrite: matches.get_flag("overwrite"),
        // `None` rewinds whole keys, and an empty list all of their changed elements.
        elements: matches
            .get_many("field")
            .map(|names| names.map(bytes).collect())
            .or_else(|| matches.get_flag("elements").then(Vec::new)),
        expire: matches.get_flag("expire"),
        dry_run: !matches.get_flag("yes"),
    })
}

/// Returns the argument that names a moment: its cursor, or its time if there are several namespaces.
fn argument(moments: &[Moment]) -> String {
    if let [moment] = moments { moment.cursor.clone() } else { time_text(moments[0].time_ms) }
}

/// Runs the subcommand, and returns the number of keys that a real run has left because of later writes.
pub(super) fn rewind(matches: &ArgMatches, node: &Endpoint) -> Result<u64, Box<dyn Error>> {
    let options = options(matches)?;
    let console = Console::new(false);
    let is_dry_run = options.dry_run;
    let shows_namespace = options.namespace.is_none();
    let mut rewind = Rewind::prepare(node, options)?;

    // `to`, `until` and `start` have a moment for each namespace. `start` precedes the writes of the rewind itself.
    let to = time_text(rewind.to[0].time_ms);
    let until = time_text(rewind.until[0].time_ms);
    let period = format!("--to {} --until {}", argument(&rewind.to), argument(&rewind.until));
    let start = argument(&rewind.start);
    let names = rewind.namespaces.join(", ");
    let noun = if rewind.namespaces.len() == 1 { "namespace" } else { "namespaces" };
    console.note(&format!("changes in {noun} {names} after {to} and until {until}"));
    for omission in &rewind.omissions {
        console.note(omission);
    }
    if !is_dry_run {
        console.note(&format!(
            "if this is interrupted, repeat it with {period}, or undo it with --to {start} --until now"
        ));
    }

    let mut totals = Totals::default();
    let lists_all = matches.get_flag("list");
    let result = rewind.run(&console, &mut |namespace, key, outcome| {
        let (Some(action), count) = totals.add(outcome) else { return };
        if lists_all || count <= EXAMPLE_KEYS {
            let prefix =
                if shows_namespace { format!("{action} {namespace} ") } else { format!("{action} ") };
            let mut line = prefix.into_bytes();
            words::quote(key, &mut line);
            console.print(&String::from_utf8_lossy(&line));
        } else if count == EXAMPLE_KEYS + 1 {
            console.print(&format!("{action} … (--list shows all)"));
        }
    });
    // This removes the status line before the summary is printed.
    drop(console);

    let summary = totals.summary(is_dry_run, matches.get_flag("overwrite"), &until);
    let has_writes = totals.restored + totals.deleted > 0;
    let end = match result {
        Ok(end) => end,
        Err(error) if is_dry_run => return Err(error.into()),
        Err(error) => {
            let advice = format!("Further keys may have been written. To finish, repeat it with {period}");
            return Err(format!("{error}\nThe rewind is incomplete: it {summary}. {advice}").into());
        }
    };

    print_line!("{summary}");
    if has_writes && is_dry_run {
        print_line!("Nothing was changed. To rewind, repeat with {period} --yes");
    } else if has_writes {
        print_line!("To undo this, repeat with --to {start} --until {}", argument(&end));
    }
    Ok(if is_dry_run { 0 } else { totals.kept })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_advises_overwrite_only_if_it_was_not_passed() {
        let totals = Totals { kept: 1, ..Totals::default() };
        assert!(totals.summary(false, false, "noon").ends_with("after noon and stays (--overwrite)"));
        assert!(totals.summary(false, true, "noon").ends_with("after noon and stays"));
    }
}
