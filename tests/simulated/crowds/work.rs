//! Counts work in executed basic blocks.
//!
//! `.ci/crowds` lets the compiler put a call into the basic blocks of the engine and the protocol,
//! with their collections. So every loop counts, also one that its author took for short, and the
//! count does not depend on the load of the machine. `memcpy` and the allocator are not counted.

use std::cell::Cell;

/// A simulated node executes this many blocks in a microsecond, about as a real one does.
pub(crate) const BLOCKS_PER_US: u64 = 300;

thread_local!(static BLOCKS: Cell<u64> = const { Cell::new(0) });

#[allow(unsafe_code, reason = "LLVM prescribes this name, and nothing else defines it")]
#[unsafe(no_mangle)]
extern "C" fn __sanitizer_cov_trace_pc() {
    BLOCKS.with(|blocks| blocks.set(blocks.get().wrapping_add(1)));
}

/// Returns the work of a call of the engine.
pub(crate) fn count(call: impl FnOnce()) -> u64 {
    let before = BLOCKS.get();
    call();
    let blocks = BLOCKS.get() - before;
    assert!(blocks > 0, "this build counts no work; run .ci/crowds");
    blocks
}
