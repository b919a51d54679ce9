//! Integration tests of the command model, in one binary with a module for each subject.

#![expect(clippy::unwrap_used, reason = "a helper of tests may fail as a test does")]

mod bits;
mod cases;
mod collections;
mod compare;
mod compare_dumps;
mod compare_lists;
mod compare_newer;
mod compare_sorted_sets;
mod compare_streams;
mod compare_strings;
mod documents;
mod elements;
mod encodings;
mod field_expiry;
mod field_expiry_cost;
mod limits;
mod lists;
mod long_strings;
mod page;
mod random;
mod random_members;
mod sorted_sets;
mod sparse_lists;
mod store;
mod stored_results;
mod stream_claims;
mod table;
mod tied_members;
mod words;
