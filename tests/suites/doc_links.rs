//! Checks the links of the Markdown files, and the paths with which the manual and the code name
//! each other.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use quorate_harness::repository;

/// Directories with generated files or with data. They are not checked.
const SKIPPED_DIRECTORIES: [&str; 7] =
    [".git", "artifacts", "bench-data", "corpus", "node_modules", "quorate-data", "target"];
/// The directories with code, as the manual writes the beginning of a path.
const CODE_DIRECTORIES: [&str; 8] =
    ["bench-client/", "cli/", "client/", "engine/", "inspection/", "protocol/", "server/", "tests/"];

struct TextFile {
    path: PathBuf,
    text: String,
}

impl TextFile {
    fn is_page(&self) -> bool {
        self.path.extension().is_some_and(|extension| extension == "md")
    }

    /// Describes a finding in this file.
    fn hit(&self, what: &str) -> String {
        let name = self.path.strip_prefix(repository()).expect("it lies in the workspace");
        format!("{}: {what}", name.display())
    }
}

/// Returns all text files of the repository, except for the recordings of earlier releases.
fn text_files() -> Vec<TextFile> {
    let mut found = Vec::new();
    let mut waiting = vec![repository().to_owned()];
    while let Some(path) = waiting.pop() {
        if path.is_dir() {
            let entries =
                fs::read_dir(&path).expect("it can be read").map(|entry| entry.expect("it is there").path());
            let is_skipped = |path: &Path| {
                path.ends_with("tests/data") || SKIPPED_DIRECTORIES.iter().any(|name| path.ends_with(name))
            };
            waiting.extend(entries.filter(|path| !is_skipped(path)));
        } else if let Ok(text) = fs::read_to_string(&path) {
            found.push(TextFile { path, text });
        }
    }
    assert!(found.iter().filter(|file| file.is_page()).count() > 20, "the manual was found");
    found.sort_by(|a, b| a.path.cmp(&b.path));
    found
}

fn none(what: &str, hits: &[String]) {
    assert!(hits.is_empty(), "{what}:\n{}", hits.join("\n"));
}

/// Returns a page without its blocks of code.
fn prose(page: &str) -> String {
    page.split("```").step_by(2).collect()
}

/// Returns the anchors of the headings of a page, as GitHub forms them.
fn anchors(page: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for line in prose(page).lines().filter(|line| line.starts_with('#')) {
        let title = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        let plain: String = title.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect();
        // Repeated headings are numbered from 1.
        let (mut anchor, mut repetitions) = (plain.clone(), 0);
        while !anchors.insert(anchor) {
            repetitions += 1;
            anchor = format!("{plain}-{repetitions}");
        }
    }
    anchors
}

/// Returns true if a link in the page at `from` leads to a file, and to a heading if it names one.
fn leads_somewhere(from: &Path, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { from.to_owned() } else { from.with_file_name(file) };
    let has_anchor = || fs::read_to_string(&target).is_ok_and(|page| anchors(&page).contains(anchor));
    target.exists() && (anchor.is_empty() || has_anchor())
}

#[test]
fn relative_links_lead_to_files_and_headings() {
    let mut hits = Vec::new();
    for page in text_files().iter().filter(|file| file.is_page()) {
        let text: String = prose(&page.text).split('`').step_by(2).collect();
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        let broken = links.filter(|link| !link.contains("://") && !leads_somewhere(&page.path, link));
        hits.extend(broken.map(|link| page.hit(link)));
    }
    none("broken links", &hits);
}

#[test]
fn the_pages_that_the_code_names_exist() {
    let is_in_path = |c: char| c.is_ascii_alphanumeric() || "/-_.#".contains(c);
    let readme = repository().join("README.md");
    let mut hits = Vec::new();
    for file in text_files().iter().filter(|file| !file.is_page()) {
        let words = file.text.split(|c| !is_in_path(c));
        let paths = words.map(|word| word.trim_start_matches(['.', '/']).trim_end_matches('.'));
        let broken = paths.filter(|path| path.starts_with("docs/") && !leads_somewhere(&readme, path));
        hits.extend(broken.map(|path| file.hit(path)));
    }
    none("pages that do not exist", &hits);
}

#[test]
fn the_code_that_the_manual_names_exists() {
    let is_code = |span: &&str| {
        CODE_DIRECTORIES.iter().any(|directory| span.starts_with(directory))
            && (span.ends_with('/') || Path::new(span).extension().is_some())
            && !span.contains(' ')
    };
    let mut hits = Vec::new();
    for page in text_files().iter().filter(|file| file.is_page()) {
        let text = prose(&page.text);
        let paths = text.split('`').skip(1).step_by(2).filter(is_code);
        hits.extend(paths.filter(|path| !repository().join(path).exists()).map(|path| page.hit(path)));
    }
    none("files that do not exist", &hits);
}
