//! Tests of handlers, and of the workers that run them.

mod cancellation;
mod children;
mod errors;
mod fixture;
mod locks;
mod plain;
mod proxy;
mod runs;
mod steps;
mod values;
mod waits;
