//! Decides whether a command (`commands.rs`, `histories.rs`, `locks.rs`), an entry or a snapshot
//! (`storage.rs`), or a whole replica (`offers.rs`) may take room.

pub(crate) mod commands;
pub(crate) mod histories;
pub(crate) mod locks;
pub(crate) mod offers;
pub(crate) mod storage;
