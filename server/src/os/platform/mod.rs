//! The calls that only Linux has, and what other systems do instead.
//!
//! `linux.rs` and `portable.rs` have the same items. The feature `portable` selects the second file
//! also on Linux, so that tests can run it.
//!
//! Invariant: both keep the same promises of durability and of leases. The portable one is slower,
//! notices vanished clients later, and knows no memory limit of the machine.

#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod linux;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
mod portable;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub(crate) use linux::*;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
pub(crate) use portable::*;
