//! Writes copies of the server's read cache and tracking table, each with one deliberate bug.
//!
//! The tracking table records which client caches which key (CLIENT TRACKING). The tests show that
//! the loom model checker finds each deliberate bug. This script replaces a few words in
//! `server/src/cache/read_cache.rs` and `server/src/cache/client_tracking.rs`, and `loom_cache.rs`
//! includes the result. If a source file no longer contains a text that must be replaced, the
//! constant `AVAILABLE` of the copy is false. Then the test fails and names the bug.

use std::path::Path;
use std::{env, fs};

/// A deliberate bug: the name of the module that will contain it, and the texts to replace in the
/// source: (original text, text with the bug).
type Bug = (&'static str, &'static [(&'static str, &'static str)]);

const READ_CACHE_BUGS: [Bug; 5] = [
    // A cache lease has a generation, which is its number, and an end, which is the time until
    // which it is valid.
    //
    // Deliberate bug: when a new lease is stored, its end becomes visible before its generation. So
    // a value from the old lease may seem valid until the new end.
    (
        "end_first",
        &[("lease.until.store(0, Ordering::Release)", "lease.until.store(until, Ordering::Release)")],
    ),
    // Deliberate bug: a lookup reads the generation (the number) of a cache lease before its end
    // (the time until which it is valid). So the two values can belong to different leases, and a
    // value from the old lease may seem valid.
    (
        "generation_first",
        &[
            (
                "let until = lease.until.load(Ordering::Acquire);",
                "let generation = lease.generation.load(Ordering::Acquire);",
            ),
            (
                "let valid = lease.generation.load(Ordering::Acquire) == cached.generation;",
                "let until = lease.until.load(Ordering::Acquire); let valid = generation == cached.generation;",
            ),
        ],
    ),
    // Deliberate bug: a lookup reads the end of a cache lease with relaxed ordering. So the
    // processor may read the generation (the number) of the lease first, although the code reads it
    // last. Then a value from an old lease may seem valid.
    ("unordered_end", &[("lease.until.load(Ordering::Acquire)", "lease.until.load(Ordering::Relaxed)")]),
    // Deliberate bug: a read of several keys locks one stripe at a time. So it can see half of an
    // MSET.
    (
        "one_by_one",
        &[
            ("let now = clock();", "let now = clock(); locked.fill_with(|| None);"),
            ("locked[stripe_of(key)].as_mut()?", "&mut self.stripe(key).lock()"),
        ],
    ),
    // Deliberate bug: a read of several keys takes the time before it locks their stripes.
    (
        "clock_first",
        &[("let now = clock();", ""), ("let mut is_needed", "let now = clock(); let mut is_needed")],
    ),
];

const TRACKING_BUGS: [Bug; 2] = [
    // Deliberate bug: when a key becomes invalid, the server first looks up which clients to
    // notify, and then removes the key from the read cache. A client that reads the key in between
    // is not notified.
    (
        "table_first",
        &[(
            "read_cache.apply(effect, evicted);
                if used() {
                    self.remove_keys(keys, pushes);
                }",
            "self.remove_keys(keys, pushes); read_cache.apply(effect, evicted);",
        )],
    ),
    // Deliberate bug: when a client reads a key, the server first checks that the value is still
    // valid, and then locks the tracking table. If the value becomes invalid in between, the client
    // is not notified.
    (
        "lookup_before_lock",
        &[(
            "let mut stripe = self.stripe(key).lock();
        let Some(until) = read_cache.valid_until(key, seen, now) else { return false };",
            "let Some(until) = read_cache.valid_until(key, seen, now) else { return false };
        let mut stripe = self.stripe(key).lock();",
        )],
    ),
];

/// Returns Rust code with one module for each bug. The module is a copy of the file with this bug.
/// It does not contain the unit tests of the file, which begin with the text `tests`.
fn copies(path: &Path, tests: &str, bugs: &[Bug]) -> String {
    println!("cargo:rerun-if-changed={}", path.display());
    let text = fs::read_to_string(path).expect("the server's source is readable");
    let text = text.split(tests).next().unwrap_or_default();
    // `include!` does not accept `//!` comments, so the copies omit them. They share the
    // submodule `tracked_reply` with the original, because no deliberate bug is in it.
    let omitted = ["//!", "#[path =", "mod tracked_reply;"];
    let code: Vec<&str> =
        text.lines().filter(|line| !omitted.iter().any(|start| line.starts_with(start))).collect();
    let code = code.join("\n").replace("pub use tracked_reply::", "use super::client_tracking::");
    let mut modules = String::new();
    for (name, replacements) in bugs {
        let available = replacements.iter().all(|(original, _)| code.matches(original).count() == 1);
        let copy =
            replacements.iter().fold(code.clone(), |code, (original, bug)| code.replace(original, bug));
        modules += &format!(
            "/// A copy with a deliberate bug.\npub mod {name} {{\n/// False if the source no longer contains the replaced text.\npub const AVAILABLE: bool = {available};\n{copy}\n}}\n"
        );
    }
    modules
}

fn main() {
    let root = env::var("CARGO_MANIFEST_DIR").expect("cargo sets CARGO_MANIFEST_DIR");
    let server = Path::new(&root).join("../../../server/src");
    println!("cargo:rerun-if-changed=build.rs");
    let mut modules =
        copies(&server.join("cache/read_cache.rs"), "#[cfg(test)]\nmod tests {", &READ_CACHE_BUGS);
    modules += &copies(&server.join("cache/client_tracking.rs"), "#[cfg(test)]\n#[path", &TRACKING_BUGS);
    let out = env::var("OUT_DIR").expect("cargo sets OUT_DIR");
    fs::write(Path::new(&out).join("buggy_copies.rs"), modules).expect("the file is writable");
}
