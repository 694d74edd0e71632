//! Tests that the interface of the previous release is still there: commands, options, reply
//! shapes, flags, variables, settings, exit codes, JSON fields, routes and metrics.
//!
//! A *probe* is a command, a shell line or an HTTP request. Its result is reduced to *facts*, such
//! as "the field `lease` is an integer". `tests/data/RELEASE/interface.txt` contains the probes
//! that a release has answered, with their facts. The tests send these probes to the present
//! programs, and fail if a fact is missing. Further facts are allowed.
//!
//! `probes.txt` contains the probes for the next release, and explains their syntax. This command
//! records the present programs as a release:
//!
//! ```sh
//! QUORATE_RECORD=RELEASE cargo test --workspace --test releases interface::every_probe
//! ```
//!
//! `QUORATE_RECORD_PROGRAMS` can name a directory with other programs.

mod commands;
mod node;
mod programs;
mod shapes;
mod transcript;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{env, fs};

use bytes::Bytes;
use quorate_harness::releases::{LEVEL_8, LEVEL_9, recorded};
use quorate_protocol::command::TABLE;
use quorate_protocol::reply::Code;
use quorate_protocol::wire::Wire;

use node::present_programs;
use transcript::{Channel, Scenario, probes};

const RECORDING: &str = "interface.txt";

/// The recorded probes of names that the manual has not shown, and that are gone.
const REMOVED_PROBES: &[&str] = &["WRITEBACK", "PARTITIONS", "--explain 1 --group"];

/// The parts of recorded probes that a person must now type in another way. The changelog has the
/// step.
const RETYPED_PARTS: &[(&str, &str)] = &[
    ("WAIT 1 ", "WAIT 1ms "),
    ("--wait 1 ", "--wait 1ms "),
    ("BLOCK 1 ", "BLOCK 1ms "),
    ("FILL 1 ", "FILL 1ms "),
    ("DELAY 5 ", "DELAY 5ms "),
    ("RATE 9 9 ", "RATE 9 9ms "),
    ("BACKOFF 1 2 ", "BACKOFF 1ms 2ms "),
    (" AT 1 ", " AT 1000000000000 "),
];

/// The recorded facts that are gone on purpose: a part of the probe, and parts of its facts.
const REMOVED_FACTS: &[(&str, &[&str])] = &[
    // The changelog has the steps for these changed defaults.
    (
        "--help",
        &["--initial-quorum defaults", "--sentinel-fail-fast defaults", "--store-max-memory defaults"],
    ),
    ("--print-config", &["initial-quorum =", "store-max-memory ="]),
    // A node on a busy machine warns of its slow disk.
    ("MEMBERS", &[">warnings: empty"]),
    // No write waits for dropped events.
    ("/metrics", &["write_waits_total{reason=\"disk\"}", "write_waits_total{reason=\"history\"}"]),
    // The manual has not shown these names.
    ("/metrics", &["cache_absorbed", "cache_dirty_lines", "cache_write_backs", "quorate_leader_groups"]),
    ("STATUS", &["group", "writeback", ">absorbed:", ">dirty:", ">flushed:", ">lost:"]),
    ("SHARDS", &["partition"]),
    ("(lists) 67", &["partition"]),
    ("CACHEINFO", &["partition", "owned"]),
    ("QINFO", &["leaving"]),
    ("json status", &[".groups"]),
    ("json snapshot", &[".groups"]),
];

/// Sends the probes to the programs in a directory, and returns them with their facts. A scenario
/// ends with the first probe that fails in an unexpected way.
fn observe(scenarios: &[Scenario], programs: &Path) -> Vec<Scenario> {
    let (mut nodes, shell) = (commands::Nodes::start(programs), programs::Shell::start(programs));
    let run = |scenario: &Scenario| match scenario.channels[..] {
        [Channel::Shell] => scenario.run(|probe| vec![shell.run(probe)]),
        [Channel::Http] => scenario.run(|probe| vec![shell.request(probe)]),
        _ => nodes.run(scenario),
    };
    scenarios.iter().map(run).collect()
}

/// Returns the facts of a release that the present programs lack, each with its probe.
fn missing_facts(release: &str) -> Vec<(String, String)> {
    let mut then = transcript::read(&recorded(release, RECORDING));
    for scenario in &mut then {
        scenario.probes.retain(|probe| !REMOVED_PROBES.iter().any(|name| probe.line.contains(name)));
        for probe in &mut scenario.probes {
            let retype = |line: String, (old, new): &(&str, &str)| line.replace(old, new);
            probe.line = RETYPED_PARTS.iter().fold(format!("{} ", probe.line), retype).trim_end().to_owned();
        }
    }
    assert!(then.len() > 20, "the recording of {release} is incomplete");
    let now = observe(&then, &present_programs());
    let mut missing = Vec::new();
    for (then, now) in then.iter().zip(&now) {
        for (then, now) in then.probes.iter().zip(&now.probes) {
            let facts = then.facts.difference(&now.facts);
            missing.extend(facts.map(|(fact, channel)| (then.line.clone(), format!("{channel}: {fact}"))));
        }
        if let Some(probe) = then.probes.get(now.probes.len()) {
            missing.push((probe.line.clone(), "not sent, because the probe before it failed".to_owned()));
        }
    }
    missing.retain(|(probe, fact)| {
        let mut removed = REMOVED_FACTS.iter().filter(|(part, _)| probe.contains(part)).flat_map(|row| row.1);
        !removed.any(|part| fact.contains(part))
    });
    missing
}

fn assert_lacks_nothing(release: &str) {
    let missing = missing_facts(release);
    let lines: String = missing.iter().map(|(probe, fact)| format!("\n{probe}\n    {fact}")).collect();
    assert!(missing.is_empty(), "programs for release {release} rely on these facts; keep them:{lines}");
}

#[test]
fn the_previous_release_lacks_nothing() {
    assert_lacks_nothing(LEVEL_8);
}

#[test]
fn the_last_recorded_release_lacks_nothing() {
    assert_lacks_nothing(LEVEL_9);
}

/// This test is also the recorder: see the top of this file.
#[test]
fn every_probe_gets_its_expected_result() {
    let other_programs = env::var_os("QUORATE_RECORD_PROGRAMS").map(PathBuf::from);
    let mut scenarios = observe(&probes(), &other_programs.clone().unwrap_or_else(present_programs));
    let failed: Vec<_> = scenarios.iter_mut().filter_map(Scenario::take_failed_probe).collect();
    // Other programs may be older than some probes. Their recording omits these.
    assert!(failed.is_empty() || other_programs.is_some(), "unexpected results: {failed:#?}");
    if let Ok(release) = env::var("QUORATE_RECORD") {
        let path = recorded(&release, RECORDING);
        assert!(!path.exists(), "{} exists, and a recording is never replaced", path.display());
        fs::create_dir_all(recorded(&release, "")).expect("tests/data is writable");
        fs::write(path, transcript::text(&release, &scenarios)).expect("tests/data is writable");
        failed.iter().for_each(|probe| println!("not recorded: {}", probe.line));
    }
}

#[test]
fn every_command_and_option_has_a_probe() {
    let scenarios = probes();
    let probes = scenarios.iter().flat_map(|scenario| &scenario.probes);
    let commands: Vec<Vec<String>> = probes.map(|probe| commands::words(probe.request())).collect();
    let mut unused = BTreeSet::new();
    for spec in TABLE {
        let uses = commands.iter().filter(|words| words.first().is_some_and(|name| name == spec.name));
        let used: BTreeSet<&str> = uses.flatten().map(String::as_str).collect();
        // The syntax shows the command and its options in upper case, and values in lower case.
        let words = spec.syntax.split([' ', '[', ']', '|']);
        let keywords = words.filter(|word| word.starts_with(|first: char| first.is_ascii_uppercase()));
        unused.extend(keywords.filter(|word| !used.contains(word)).map(|word| (spec.name, word)));
    }
    assert!(unused.is_empty(), "add these commands and options to probes.txt: {unused:?}");
}

/// Probes cause only the errors of a healthy node. So this test lists all codes, in the order of
/// their numbers in binary frames. The errors of scripts have no word of their own.
#[test]
fn error_codes_keep_their_words_and_numbers() {
    let words = "ERR,CLUSTERDOWN,TRYAGAIN,BUSY,LOADING,INDOUBT,DEADLOCK,NOTOWNER,NOGROUP,WRONGTYPE,CROSSSLOT,\
                 QFULL,TOOBIG,NOAUTH,NOPERM,NOPROTO,OOM,FENCED,EXECABORT,,NOSCRIPT";
    for (number, word) in (0u8..).zip(words.split(',')) {
        assert_eq!(Code::from_wire(Bytes::from(vec![number])).ok().map(Code::word), Some(word), "{number}");
    }
}
