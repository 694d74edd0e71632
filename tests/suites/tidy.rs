//! Checks rules for the source text: file lengths, comments, words, and which modules may import
//! which others.

mod imports;

use std::fs;
use std::path::PathBuf;

use quorate_harness::repository;

/// The maximum number of lines in a file, not counting its unit tests.
const LINES_MAX: usize = 1000;
/// The maximum width of a line with a comment, including its indentation.
const COMMENT_WIDTH_MAX: usize = 100;
/// Old names that must not be used any more. docs/glossary.md contains the names that replace them.
const RETIRED_WORDS: [&str; 14] = [
    "household",
    "gateway",
    "outbox",
    "system group",
    "trash",
    "heir",
    "ambition",
    "reluctant",
    "hungry",
    "bury",
    "town",
    "charter:",
    "whoever",
    "somebody",
];

struct Source {
    /// The path of the file in the workspace, with `/` as the separator.
    name: String,
    text: String,
}

impl Source {
    /// Returns the text without the unit tests, because some rules do not apply to tests.
    fn without_tests(&self) -> &str {
        self.text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default()
    }

    fn is_in(&self, room: &str) -> bool {
        self.name.starts_with(room)
    }
}

/// Returns all Rust files of the workspace.
fn sources() -> Vec<Source> {
    let mut found = Vec::new();
    let mut waiting: Vec<PathBuf> = [
        "protocol",
        "engine",
        "security",
        "inspection",
        "server",
        "client",
        "cli",
        "bench-client",
        "benches",
        "tests",
    ]
    .map(|room| repository().join(room))
    .into();
    while let Some(path) = waiting.pop() {
        if path.is_dir() {
            // Directories with the name `target` contain generated files, so they are skipped. The
            // fuzzers have such a directory.
            let entries =
                fs::read_dir(&path).expect("it can be read").map(|entry| entry.expect("it is there").path());
            waiting
                .extend(entries.filter(|path| !path.ends_with("target") && !path.ends_with("node_modules")));
        } else if path.extension().is_some_and(|end| end == "rs") {
            let name = path.strip_prefix(repository()).expect("it lies in the workspace");
            let name = name.to_string_lossy().replace('\\', "/");
            found.push(Source { name, text: fs::read_to_string(&path).expect("it is text") });
        }
    }
    assert!(found.len() > 50, "the workspace was found");
    found.sort_by(|a, b| a.name.cmp(&b.name));
    found
}

/// Returns all lines that contain one of these words, in the files that `looks` selects. Comments
/// and unit tests are ignored.
fn lines_with(words: &[&str], looks: impl Fn(&Source) -> bool) -> Vec<String> {
    let mut hits = Vec::new();
    for source in sources().iter().filter(|source| looks(source)) {
        for (number, line) in (1..).zip(source.without_tests().lines()) {
            let code = line.split("//").next().unwrap_or_default();
            if words.iter().any(|word| code.contains(word)) {
                hits.push(format!("{}:{number}: {}", source.name, line.trim()));
            }
        }
    }
    hits
}

fn none(what: &str, hits: &[String]) {
    assert!(hits.is_empty(), "{what}:\n{}", hits.join("\n"));
}

/// Returns false for this file, because it contains the forbidden words itself.
fn is_not_this(source: &Source) -> bool {
    source.name != "tests/suites/tidy.rs"
}

#[test]
fn files_are_short_and_have_a_module_comment() {
    let lines = |source: &Source| source.without_tests().lines().count();
    let sources = sources();
    let long = sources.iter().filter(|source| lines(source) > LINES_MAX);
    let long: Vec<String> = long.map(|source| format!("{}: {} lines", source.name, lines(source))).collect();
    none(&format!("files of more than {LINES_MAX} lines"), &long);
    let silent =
        sources.iter().filter(|source| !source.text.starts_with("//!") && source.text.lines().count() > 3);
    none("files without a module comment", &silent.map(|source| source.name.clone()).collect::<Vec<_>>());
}

#[test]
fn comments_are_narrow_and_use_todays_terms() {
    let (mut wide, mut retired) = (Vec::new(), Vec::new());
    for source in sources().iter().filter(|source| is_not_this(source)) {
        for (number, line) in (1..).zip(source.text.lines()) {
            // Lines with `─` belong to diagrams, and may be longer.
            let is_comment = line.trim_start().starts_with("//") && !line.contains('─');
            if is_comment && line.chars().count() > COMMENT_WIDTH_MAX {
                wide.push(format!("{}:{number}", source.name));
            }
            let words = line.to_ascii_lowercase();
            let is_word = |word: &&&str| {
                words.split(**word).count() > 1
                    && words.match_indices(**word).any(|(at, _)| {
                        let beside =
                            [words[..at].chars().next_back(), words[at + word.len()..].chars().next()];
                        !beside.into_iter().flatten().any(char::is_alphanumeric)
                    })
            };
            retired.extend(
                RETIRED_WORDS.iter().find(is_word).map(|word| format!("{}:{number}: {word}", source.name)),
            );
        }
    }
    none(&format!("comments beyond column {COMMENT_WIDTH_MAX}"), &wide);
    none("retired words", &retired);
}

#[test]
fn imports_run_one_way_in_every_folder() {
    let sources = sources();
    let files = sources.iter().map(|source| (source.name.as_str(), source.text.as_str())).collect();
    none("modules that import each other in a cycle", &imports::cycles(&files));
}

#[test]
fn nothing_is_left_for_later_without_saying_so() {
    let words = ["todo!", "unimplemented!", "FIXME", "XXX", "#[ignore"];
    let hits: Vec<String> = sources()
        .iter()
        .filter(|source| is_not_this(source))
        .flat_map(|source| {
            let lines = source.text.lines().filter(|line| words.iter().any(|word| line.contains(word)));
            lines.map(|line| format!("{}: {}", source.name, line.trim())).collect::<Vec<_>>()
        })
        .collect();
    none("marks of unfinished work", &hits);
}

#[test]
fn the_engine_is_pure() {
    let engine = |source: &Source| source.is_in("engine/src/") && !source.name.ends_with("/tests.rs");
    none(
        "engine code that uses std, tokio or random numbers",
        &lines_with(&["std::", "tokio", "thread_rng", "getrandom"], engine),
    );
    let lib = fs::read_to_string(repository().join("engine/src/lib.rs")).expect("it is there");
    assert!(lib.contains("#![no_std]"));
    none(
        "engine code that uses hash tables, whose order is random",
        &lines_with(&["HashMap", "HashSet", "hashbrown"], engine),
    );
}

#[test]
fn deliberate_bugs_are_enabled_in_one_place() {
    let is_in_engine = |source: &Source| source.is_in("engine/src/");
    let hits = lines_with(&["feature = \"bugs\""], |source| {
        is_in_engine(source) && source.name != "engine/src/deliberate_bugs.rs"
    });
    let is_production = |hit: &String| !hit.contains("/model_fingerprint.rs:");
    none(
        "production code that depends on the feature `bugs`",
        &hits.into_iter().filter(is_production).collect::<Vec<_>>(),
    );
}

#[test]
fn subsystems_do_not_know_each_other() {
    let parts = ["locks", "queues", "keys"];
    for part in parts {
        let inside = |source: &Source| source.is_in(&format!("engine/src/state/{part}/"));
        assert!(sources().iter().any(inside), "the module {part} exists");
        let others = parts.iter().filter(|other| **other != part).map(|other| format!("state::{other}"));
        let others: Vec<String> = others.collect();
        let words: Vec<&str> = others.iter().map(String::as_str).collect();
        none(&format!("{part} imports another part of the state"), &lines_with(&words, inside));
    }
    let raft = |source: &Source| source.is_in("engine/src/") && !source.is_in("engine/src/consensus/");
    none("types of the raft crate outside of engine/src/consensus", &lines_with(&["raft::"], raft));
    none(
        "the protocol crate imports another crate of the workspace",
        &lines_with(&["quorate_"], |source| source.is_in("protocol/src/")),
    );
    none(
        "the client imports the engine or the server",
        &lines_with(&["quorate_engine", "quorate_server"], |source| {
            source.is_in("client/src/") || source.is_in("cli/src/")
        }),
    );
}

#[test]
fn the_rules_of_capacity_take_only_plain_values() {
    let in_capacity = |source: &Source| source.is_in("engine/src/capacity/");
    assert!(sources().iter().any(in_capacity), "the folder exists");
    let hits = lines_with(&["crate::shard::", "crate::engine::", "crate::state::"], in_capacity);
    none("a rule imports what should measure for it", &hits);
}

/// The compiler hides the fields of a part. This also keeps its methods from the other parts.
#[test]
fn the_parts_of_the_queues_do_not_know_each_other() {
    const PARTS: &str = "engine/src/state/queues/parts/";
    let in_parts = |source: &Source| source.is_in(PARTS);
    assert!(sources().iter().any(in_parts), "the folder exists");
    let mut hits = lines_with(&["parts::", "super::super"], in_parts);
    // In the first file of a part, `super` is the folder of all parts.
    hits.extend(lines_with(&["super::"], |source| {
        source.name.strip_prefix(PARTS).is_some_and(|file| !file.trim_end_matches("/mod.rs").contains('/'))
    }));
    none("a part of the queues imports another one", &hits);
}

#[test]
fn only_the_event_loop_steps_and_only_the_clock_reads_time() {
    let server = |source: &Source| source.is_in("server/src/");
    let steps =
        lines_with(&[".step("], |source| server(source) && source.name != "server/src/node/event_loop.rs");
    none("only event_loop.rs steps the engine", &steps);
    let clocks = ["Instant", "SystemTime", "clock_gettime"];
    let hits = lines_with(&clocks, |source| {
        server(source) && source.name != "server/src/os/clock.rs"
            || source.is_in("engine/src/")
            || source.is_in("protocol/src/")
            || source.is_in("inspection/src/")
    });
    none("only clock.rs reads time", &hits);
}

#[test]
fn unsafe_stands_in_few_files() {
    let may_have = [
        "storage/mmap.rs",
        "main.rs",
        "memory/allocator.rs",
        "os/platform/linux.rs",
        "scripts/stack.rs",
        "scripts/work_limit.rs",
    ];
    let mut may_have = may_have.map(|file| format!("server/src/{file}")).to_vec();
    let in_tests = ["harness/network/host.rs", "simulated/crowds/forks.rs", "simulated/crowds/memory.rs"];
    may_have.extend(in_tests.map(|file| format!("tests/{file}")));
    let hits = lines_with(&["unsafe "], |source| is_not_this(source) && !may_have.contains(&source.name));
    none("unsafe code", &hits);
}

#[test]
fn syncing_is_switched_off_in_one_place_that_nothing_shipped_can_reach() {
    let seams = lines_with(&["quorate_no_sync"], is_not_this);
    assert!(
        seams.len() == 1 && seams[0].starts_with("server/src/storage/file_operations.rs:"),
        "only one line may switch syncing off, for tests/tools/power: {seams:?}"
    );
    let configurations =
        [".ci/stages", ".cargo/config.toml", "server/Cargo.toml", "Dockerfile", "compose.yaml"];
    for name in configurations {
        let text = fs::read_to_string(repository().join(name)).unwrap_or_default();
        assert!(!text.contains("no_sync"), "{name} switches syncing off");
    }
}

#[test]
fn no_file_knows_the_machine_it_was_written_on() {
    let hits: Vec<String> = sources()
        .iter()
        .filter(|source| {
            is_not_this(source) && (source.text.contains("/home/") || source.text.contains("/work/"))
        })
        .map(|source| source.name.clone())
        .collect();
    none("paths of one machine", &hits);
}
