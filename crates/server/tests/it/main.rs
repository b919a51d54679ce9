//! Tests of the server over real sockets. Each server runs on a node in its own directory.
#![expect(clippy::unwrap_used, reason = "a test ends at the first failure")]

mod acl;
mod acl_cluster;
mod acl_matrix;
mod acl_told;
mod admin;
mod available_cluster;
mod blocking;
mod blocking_cluster;
mod client;
mod cluster_endpoint;
mod compare;
mod compare_acl;
mod console_api;
mod every_path;
mod function;
mod hot_keys;
mod http;
mod http_rules;
mod info;
mod limits;
mod long_replies;
mod metrics;
mod namespaces;
mod notifications;
mod openapi;
mod pubsub;
mod pubsub_cluster;
mod script;
mod session;
mod shutdown;
mod slow_log;
mod streams;
mod tracking;
mod transaction;
mod types;
