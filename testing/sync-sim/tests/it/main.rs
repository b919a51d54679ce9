//! Integration tests of the simulator: one binary, a module for each scenario.
mod mutations;
mod queues;
mod replay;
mod swarm;
