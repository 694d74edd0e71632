//! Tests that the interface of every release is still there: commands, options, reply shapes,
//! flags, variables, settings, exit codes, JSON fields, routes and metrics.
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
use quorate_harness::releases::{FIRST, recorded};
use quorate_protocol::command::TABLE;
use quorate_protocol::reply::Code;
use quorate_protocol::wire::Wire;

use node::present_programs;
use transcript::{Channel, Scenario, probes};

const RECORDING: &str = "interface.txt";

/// The facts of the first release that later releases exclude: the beginning of the probe, and the
/// beginning of the fact. docs/operating/older-releases.md explains them.
const DIFFERENCES_OF_THE_FIRST_RELEASE: &[(&str, &str)] = &[
    // The reply was the id, and is `[id, shards]`.
    ("SESSION OPEN", "binary: int"),
    // A row had a sixth element, and there were always 17 rows.
    ("SNAPSHOT LIST", ""),
    // A status was `OK`, and is `+OK`. The later recordings guard the other replies that are text.
    ("", "inline: text"),
    // The flag works, as another probe shows, but `--help` hides it.
    ("quorate-server --help", "shell: quorate-server check --group"),
];

/// The facts of earlier releases that were wrong results: the probe, and the fact.
const CORRECTIONS: &[(&str, &str)] = &[
    // A cursor had so many digits that `is_integer` takes it for text.
    ("(lists) SCAN 0 MATCH none COUNT 100 TYPE string", "inline: n) text"),
    // After a change of a watched key, Redis sends the nil of arrays, `*-1`.
    ("EXEC", "resp2: nil($-1)"),
];

/// The ends of facts that describe a mechanism which is gone.
const REMOVALS: &[&str] = &[
    // No write waits for dropped events.
    "quorate_write_waits_total{reason=\"disk\"}",
    "quorate_write_waits_total{reason=\"history\"}",
];

/// The probes that failed in earlier releases only because these lacked a feature.
const NEW_FEATURES: &[&str] = &["(fails ERR) SELECT 1"];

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
    let then = transcript::read(&recorded(release, RECORDING));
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
    missing
        .retain(|(probe, fact)| !CORRECTIONS.contains(&(probe, fact)) && !NEW_FEATURES.contains(&&**probe));
    missing.retain(|(_, fact)| !REMOVALS.iter().any(|removed| fact.ends_with(removed)));
    missing
}

fn assert_nothing_is_missing(release: &str, missing: &[(String, String)]) {
    let lines: String = missing.iter().map(|(probe, fact)| format!("\n{probe}\n    {fact}")).collect();
    assert!(missing.is_empty(), "programs for release {release} rely on these facts; keep them:{lines}");
}

#[test]
fn the_first_release_lacks_only_its_known_differences() {
    let mut missing = missing_facts(FIRST);
    for (probe, fact) in DIFFERENCES_OF_THE_FIRST_RELEASE {
        let before = missing.len();
        missing.retain(|missing| !(missing.0.starts_with(probe) && missing.1.starts_with(fact)));
        assert!(missing.len() < before, "this is no difference; remove it from the list: {probe}, {fact}");
    }
    assert_nothing_is_missing(FIRST, &missing);
}

#[test]
fn later_releases_lack_nothing() {
    let entries = fs::read_dir(recorded("", "")).expect("tests/data is readable");
    let names = entries.map(|entry| entry.expect("an entry").file_name().to_string_lossy().into_owned());
    let releases: Vec<String> =
        names.filter(|name| name != FIRST && recorded(name, RECORDING).exists()).collect();
    assert!(!releases.is_empty(), "no recording was found");
    for release in releases {
        assert_nothing_is_missing(&release, &missing_facts(&release));
    }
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
