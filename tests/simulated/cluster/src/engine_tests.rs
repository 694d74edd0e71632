//! The disk and the effects of the engine's own tests. Those must not wait for the compilation of
//! the server, so they keep the files, and this crate includes them.

#[allow(dead_code, reason = "the engine's tests use further functions")]
#[path = "../../../../engine/tests/simulated_cluster/disk.rs"]
pub(crate) mod disk;
#[path = "../../../../engine/tests/simulated_cluster/effects.rs"]
pub(crate) mod effects;
