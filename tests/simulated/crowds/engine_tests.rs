//! The code that this test shares with those of the engine.

#[path = "../../../engine/tests/simulated_cluster/mod.rs"]
pub(crate) mod simulated_cluster;
#[path = "../../../engine/tests/generated_requests/syntax.rs"]
pub(crate) mod syntax;
