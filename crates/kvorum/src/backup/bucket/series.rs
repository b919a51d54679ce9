//! A value that changes although no object is overwritten: each version is a new object in a directory.
//!
//! The numbers of the versions count down, so that the newest is on the first page of a listing however many of the
//! older ones the bucket keeps.

use super::client::Client;
use std::collections::BTreeSet;

const FIRST_NUMBER: u64 = 999_999_999_999;

/// The name of the directory, with its slash.
#[derive(Clone, Copy)]
pub(super) struct Series(pub(super) &'static str);

impl Series {
    pub(super) fn name(self, number: u64) -> String {
        format!("{}{number:012}", self.0)
    }

    /// Returns the name of the version that follows `newest`.
    pub(super) fn next_name(self, newest: Option<u64>) -> String {
        self.name(newest.map_or(FIRST_NUMBER, |number| number.saturating_sub(1)))
    }

    /// Returns the number of the newest version, which is the lowest one. Reads only the first page of the
    /// listing, unless that has no version.
    pub(super) fn newest(self, client: &Client) -> Result<Option<u64>, String> {
        let mut numbers = BTreeSet::new();
        let next_page = client.list_page(self.0, None, &mut |name, _| numbers.extend(number_of(name)))?;
        if numbers.is_empty() && next_page.is_some() {
            client.list(self.0, &mut |name, _| numbers.extend(number_of(name)))?;
        }
        Ok(numbers.first().copied())
    }

    /// Deletes the versions before the newest, from the oldest on, until the bucket refuses that.
    pub(super) fn prune(self, client: &Client) -> Result<(), String> {
        let mut numbers = BTreeSet::new();
        client.list(self.0, &mut |name, _| numbers.extend(number_of(name)))?;

        numbers.pop_first();
        for number in numbers.into_iter().rev() {
            client.delete(&self.name(number))?;
        }
        Ok(())
    }
}

fn number_of(name: &str) -> Option<u64> {
    name.parse().ok().filter(|number| format!("{number:012}") == name)
}
