//! Integration tests of the engine, with one module for each scenario.

mod admission;
mod agreement;
mod atomic;
mod basics;
mod crash;
mod damage;
mod edits;
mod found;
mod ingest_model;
mod limits;
mod model;
mod mutations;
mod order;
mod purge;
mod rebuild;
mod reopen;
mod replace;
mod replay;
mod rows;
mod rows_threads;
mod scan;
mod settings;
mod shipping;
mod space;
mod throttle;
