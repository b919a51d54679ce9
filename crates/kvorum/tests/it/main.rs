//! Integration tests of the program and of the workspace as a whole.

mod backup;
mod bench;
mod certificates;
mod cluster;
mod doors;
mod folder;
mod format_2;
mod functions;
mod hangup;
mod health;
mod kill;
mod log;
mod namespaces;
mod playground;
mod process;
mod prompt;
mod released;
mod repair;
mod start;
mod tidy;
mod tls;
mod users;
