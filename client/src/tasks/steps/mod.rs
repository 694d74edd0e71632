//! The stored steps, signals, messages and children of a job, which are its *entries*.

pub(super) mod cache;
pub(super) mod entries;
pub(super) mod store;
