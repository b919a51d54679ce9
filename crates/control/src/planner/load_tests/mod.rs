//! Tests of the decisions about load and size, on a model of a cluster and its clients.

mod places;
mod rules;
mod scale;
mod stability;
mod trials;
mod world;
