//! The directive `save` of Redis.

use std::fmt;
use std::time::Duration;

/// Says when a snapshot is due: pairs of a number of seconds and a number of changes since the last one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SaveRules(Vec<[u64; 2]>);

impl SaveRules {
    /// Returns the rules that Redis has without the directive.
    pub fn of_redis() -> SaveRules {
        SaveRules(vec![[3600, 1], [300, 100], [60, 10_000]])
    }

    /// Parses the words of the directive. Returns `None` unless they are pairs of numbers, with at least one second.
    pub fn parse<'w>(words: impl IntoIterator<Item = &'w str>) -> Option<SaveRules> {
        let numbers: Vec<u64> = words.into_iter().map(|word| word.parse().ok()).collect::<Option<_>>()?;
        let (rules, []) = numbers.as_chunks() else { return None };
        rules.iter().all(|[seconds, _]| *seconds > 0).then(|| SaveRules(rules.to_vec()))
    }

    /// Adds the rules of a further directive.
    pub fn extend(&mut self, more: SaveRules) {
        self.0.extend(more.0);
    }

    /// Returns whether snapshots are made only on request.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether a rule applies, given the age of the last snapshot and the number of changes since then.
    pub fn is_due(&self, age: Duration, changes: u64) -> bool {
        self.0.iter().any(|[seconds, changes_min]| age.as_secs() >= *seconds && changes >= *changes_min)
    }
}

impl fmt::Display for SaveRules {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let numbers: Vec<String> = self.0.as_flattened().iter().map(u64::to_string).collect();
        to.write_str(&numbers.join(" "))
    }
}
