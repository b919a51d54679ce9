//! Integration tests of a node on a real store.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod shared_work;
mod support;

mod available;
mod backup;
mod becomes_replicated;
mod blocked_requests;
mod cache_miss;
mod census;
mod cluster;
mod cluster_fixture;
mod cluster_of_one;
mod collections;
mod commands;
mod crash;
mod databases;
mod decommission;
mod durability;
mod expiry;
mod expiry_events;
mod fixture;
mod folders;
mod history;
mod holds;
mod long_commands;
mod long_commands_cluster;
mod namespaces;
mod problems;
mod restart;
mod scan;
mod scripts;
mod threads;
mod transactions;
mod upkeep;
mod watch;
mod world;
mod wrong_clock;
