//! Decides whether a command (`commands.rs`), an entry or a snapshot (`storage.rs`) may take room.

pub(crate) mod commands;
pub(crate) mod storage;
