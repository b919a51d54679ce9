//! Checks a history of appends and reads for strict serializability.
//!
//! Appended values are unique, so the final contents of a list give the order of its writes, and each read gives
//! its own position in that order. The history is valid if these dependencies, real time and the order within
//! pipelines form no cycle. The method is that of Elle (Kingsbury and Alvaro, VLDB 2020).

use crate::clients::resp::Reply;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// What a client knows about a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    Committed,
    Aborted,
    Unknown,
}

impl Fate {
    /// Judges a request by its replies, of which the last is that of its write.
    pub(crate) fn of(replies: Option<&[Reply]>) -> Fate {
        match replies {
            Some(replies) if replies.iter().all(|reply| reply.errors().is_empty()) => Fate::Committed,
            Some([.., last]) if last.is_refusal() => Fate::Aborted,
            _ => Fate::Unknown,
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Transaction {
    pub(crate) start: Duration,
    pub(crate) end: Duration,
    pub(crate) fate: Fate,
    /// Keys with the values that were appended to them.
    pub(crate) appends: Vec<(String, String)>,
    pub(crate) reads: Vec<(String, Vec<String>)>,
    /// The index of the acknowledged command that precedes this one in its pipeline.
    pub(crate) follows: Option<usize>,
}

pub(crate) type Lists = BTreeMap<String, Vec<String>>;

/// Fails with the first anomaly. `last` has the final contents of all lists.
pub(crate) fn check(history: &[Transaction], last: &Lists) -> Result<(), String> {
    // The dependencies are defined only if all reads and writes agree with the final lists.
    check_writes(history, last)?;
    for transaction in history {
        if let Some((key, _)) = transaction.reads.iter().find(|(key, values)| !last[key].starts_with(values))
        {
            return Err(format!("divergent read: {key} ends as {:?}, unlike in {transaction:?}", last[key]));
        }
    }
    match find_cycle(&dependencies(history, last)) {
        Some(cycle) => {
            Err(format!("cycle: {:?}", Vec::from_iter(cycle.iter().filter_map(|&index| history.get(index)))))
        }
        None => Ok(()),
    }
}

fn check_writes(history: &[Transaction], last: &Lists) -> Result<(), String> {
    let attempted: BTreeSet<_> =
        history.iter().flat_map(|each| &each.appends).map(|(key, value)| (key, value)).collect();
    let mut present = BTreeSet::new();
    for append in last.iter().flat_map(|(key, values)| values.iter().map(move |value| (key, value))) {
        if !attempted.contains(&append) || !present.insert(append) {
            return Err(format!("phantom or duplicated append: {append:?}"));
        }
    }
    for transaction in history {
        let visible =
            transaction.appends.iter().filter(|(key, value)| present.contains(&(key, value))).count();
        let anomaly = match transaction.fate {
            Fate::Committed if visible < transaction.appends.len() => "lost",
            Fate::Aborted if visible > 0 => "aborted but visible",
            Fate::Unknown if visible > 0 && visible < transaction.appends.len() => "partial",
            _ => continue,
        };
        return Err(format!("{anomaly}: {transaction:?}"));
    }
    Ok(())
}

/// Returns the successors of each transaction, followed by those of points in time.
fn dependencies(history: &[Transaction], last: &Lists) -> Vec<Vec<usize>> {
    let indexed = || history.iter().enumerate();
    let writers = indexed()
        .flat_map(|(index, each)| each.appends.iter().map(move |(key, value)| ((key, value), index)));
    let writers: BTreeMap<_, _> = writers.collect();
    let mut edges = Vec::new();
    for (key, values) in last {
        edges.extend(values.windows(2).map(|pair| (writers[&(key, &pair[0])], writers[&(key, &pair[1])])));
    }
    // A chain of commit times needs a linear number of edges; linking the transactions would need a quadratic one.
    let mut ends: Vec<_> = indexed()
        .filter(|(_, each)| each.fate == Fate::Committed)
        .map(|(index, each)| (each.end, index))
        .collect();
    ends.sort_unstable();
    for (point, &(_, index)) in (history.len()..).zip(&ends) {
        edges.extend([(index, point), (point, point + 1)]);
    }
    for (index, transaction) in indexed() {
        let earlier = ends.partition_point(|(end, _)| *end < transaction.start);
        edges.extend(earlier.checked_sub(1).map(|point| (history.len() + point, index)));
        edges.extend(transaction.follows.map(|previous| (previous, index)));
        for (key, values) in &transaction.reads {
            edges.extend(values.last().map(|seen| (writers[&(key, seen)], index)));
            edges.extend(last[key].get(values.len()).map(|unseen| (index, writers[&(key, unseen)])));
        }
    }
    let mut successors = vec![Vec::new(); history.len() + ends.len() + 1];
    edges.into_iter().filter(|(from, to)| from != to).for_each(|(from, to)| successors[from].push(to));
    successors
}

/// Searches depth first, and returns the vertices of a cycle.
fn find_cycle(successors: &[Vec<usize>]) -> Option<Vec<usize>> {
    let mut next_edge = vec![0; successors.len()];
    let mut is_on_path = vec![false; successors.len()];
    for root in 0..successors.len() {
        let mut path = vec![root];
        while let Some(&vertex) = path.last() {
            let successor = successors[vertex].get(next_edge[vertex]).copied();
            next_edge[vertex] += 1;
            is_on_path[vertex] = successor.is_some();
            match successor {
                Some(next) if is_on_path[next] => {
                    return Some(path.split_off(path.iter().position(|&on| on == next)?));
                }
                Some(next) => path.push(next),
                None => _ = path.pop(),
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lists(text: &str) -> Vec<(String, Vec<String>)> {
        let pairs = text.split_whitespace().filter_map(|pair| pair.split_once('='));
        pairs.map(|(key, values)| (key.to_owned(), values.chars().map(String::from).collect())).collect()
    }

    /// Returns a committed transaction. `appends` and `reads` are written as `x=12 y=`.
    fn committed(start: u64, end: u64, appends: &str, reads: &str) -> Transaction {
        Transaction {
            start: Duration::from_secs(start),
            end: Duration::from_secs(end),
            fate: Fate::Committed,
            appends: lists(appends).into_iter().map(|(key, values)| (key, values.concat())).collect(),
            reads: lists(reads),
            follows: None,
        }
    }

    fn verdict(history: &[Transaction], last: &str) -> String {
        let anomaly = check(history, &lists(last).into_iter().collect()).err().unwrap_or_default();
        anomaly.split(':').next().unwrap().to_owned()
    }

    #[test]
    fn a_read_may_miss_only_a_concurrent_write() {
        assert_eq!(verdict(&[committed(1, 4, "x=1", ""), committed(3, 5, "", "x=")], "x=1"), "");
        assert_eq!(verdict(&[committed(1, 2, "x=1", ""), committed(3, 5, "", "x=")], "x=1"), "cycle");
    }

    #[test]
    fn write_skew_and_a_reordered_pipeline_are_cycles() {
        assert_eq!(
            verdict(&[committed(1, 9, "x=1", "y="), committed(1, 9, "y=2", "x=")], "x=1 y=2"),
            "cycle"
        );
        let second = Transaction { follows: Some(0), ..committed(1, 9, "x=2", "") };
        assert_eq!(verdict(&[committed(1, 9, "x=1", ""), second], "x=21"), "cycle");
    }

    #[test]
    fn the_final_lists_must_agree_with_the_replies() {
        let with = |fate| [Transaction { fate, ..committed(1, 2, "x=1 y=2", "") }];
        assert_eq!(verdict(&with(Fate::Committed), "x=1 y="), "lost");
        assert_eq!(verdict(&with(Fate::Aborted), "x=1 y=2"), "aborted but visible");
        assert_eq!(verdict(&with(Fate::Unknown), "x=1 y="), "partial");
        assert_eq!(verdict(&with(Fate::Unknown), "x=11 y=2"), "phantom or duplicated append");
        assert_eq!(verdict(&[committed(1, 2, "x=1", "x=3")], "x=1"), "divergent read");
    }
}
