//! Finds the programs of this folder in the pages of docs/coding.

use std::fs;

/// Returns the name and the text of each file in a folder.
fn files(folder: &str) -> Vec<(String, String)> {
    let entries =
        fs::read_dir(format!("{}/{folder}", env!("CARGO_MANIFEST_DIR"))).expect("the folder exists");
    let paths = entries.map(|entry| entry.expect("an entry").path());
    paths
        .map(|path| {
            (
                path.file_stem().expect("a name").display().to_string(),
                fs::read_to_string(&path).expect("text"),
            )
        })
        .collect()
}

/// Returns each program's module, and the block with which a page shows it.
fn blocks() -> Vec<(String, String)> {
    let programs = files("guide").into_iter().filter(|(_, source)| source.starts_with("//! The program of "));
    programs
        .map(|(module, source)| {
            (module, format!("```rust{}```", &source[source.find("\nuse ").expect("it has imports")..]))
        })
        .collect()
}

/// Returns the output that a page shows between a program and the next heading, if there is one.
pub(super) fn shown_output(module: &str) -> Vec<String> {
    let (_, block) = blocks().into_iter().find(|(name, _)| name == module).expect("the module exists");
    let pages = files("../../../docs/coding");
    let rest = pages.iter().find_map(|(_, page)| page.split_once(&block)?.1.split("\n## ").next());
    let output =
        rest.and_then(|rest| rest.split_once("prints:\n\n```text\n")).map_or("", |(_, output)| output);
    output.lines().take_while(|&line| line != "```").map(str::to_owned).collect()
}

/// A block with `rust,no_run` is a doctest of tests/suites/manual.rs.
#[test]
fn each_rust_block_of_a_page_is_a_module() {
    let blocks = blocks();
    for (name, page) in files("../../../docs/coding") {
        for (at, _) in page.match_indices("```rust\n") {
            let line = page[..at].lines().count() + 1;
            let is_tested = blocks.iter().any(|(_, block)| page[at..].starts_with(block));
            assert!(is_tested, "{name}.md:{line} differs from each program in tests/libraries/rust/guide");
        }
    }
}
