#![no_main]

use quorate_engine::deliberate_bugs::ActiveBug;
use quorate_protocol::feature_level::FeatureLevel;

#[path = "../../engine/tests/generated_requests/files.rs"]
mod files;
#[path = "../../engine/tests/generated_requests/generator.rs"]
mod generator;
#[path = "../../engine/tests/generated_requests/run.rs"]
mod run;
#[path = "../../engine/tests/generated_requests/syntax.rs"]
mod syntax;

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let (found, _) = run::run(input, FeatureLevel::NEWEST, ActiveBug::default());
    assert!(found.is_empty(), "{found:#?}");
});
