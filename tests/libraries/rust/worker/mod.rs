//! Tests of handlers, and of the workers that run them.

mod apps;
mod cancellation;
mod children;
mod deaths;
mod errors;
mod fixture;
mod locks;
mod plain;
mod presence;
mod round_trips;
mod runs;
mod steps;
mod values;
mod waits;
