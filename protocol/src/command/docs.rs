//! Converts the command table into text for users: the replies to COMMAND, and the
//! generated parts of the pages in docs/reference/commands/.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::table::{Family, Resend, Spec, TABLE, find, later};
use crate::reply::Reply;

/// The number of commands.
#[must_use]
pub fn command_count() -> Reply {
    Reply::int(TABLE.len() as u64)
}

/// The reply to COMMAND LIST: the names of all commands.
#[must_use]
pub fn command_list() -> Reply {
    Reply::Array(TABLE.iter().map(|spec| lower(spec.name)).collect())
}

fn lower(name: &str) -> Reply {
    Reply::text(name.to_ascii_lowercase())
}

/// The reply to COMMAND and COMMAND INFO, in the format of Redis 7. If `names` is empty, the reply
/// lists all commands.
#[must_use]
pub fn command_info(names: &[Bytes]) -> Reply {
    if names.is_empty() {
        return Reply::Array(TABLE.iter().map(info_row).collect());
    }
    Reply::Array(names.iter().map(|name| find(name).map_or(Reply::Nil, info_row)).collect())
}

fn info_row(spec: &Spec) -> Reply {
    let flags = spec.flags.words().into_iter().map(Reply::text).collect();
    Reply::Array(vec![
        lower(spec.name),
        Reply::Int(spec.arity as i64),
        Reply::Array(flags),
        Reply::Int(spec.keys.0),
        Reply::Int(spec.keys.1),
        Reply::Int(spec.keys.2),
        Reply::Array(vec![Reply::text(format!("@{}", spec.family.title().to_ascii_lowercase()))]),
        Reply::Array(Vec::new()),
        Reply::Array(Vec::new()),
        Reply::Array(Vec::new()),
    ])
}

/// The reply to COMMAND DOCS: a map from the name of a command to a map with its documentation. If
/// `names` is empty, the reply contains all commands. Unknown names are omitted, as in Redis.
#[must_use]
pub fn command_docs(names: &[Bytes]) -> Reply {
    let specs: Vec<&Spec> = if names.is_empty() {
        TABLE.iter().collect()
    } else {
        names.iter().filter_map(|name| find(name)).collect()
    };
    Reply::Map(specs.into_iter().map(|spec| (lower(spec.name), docs_row(spec))).collect())
}

fn docs_row(spec: &Spec) -> Reply {
    let fields = [
        ("summary", spec.summary),
        ("since", "0.1.0"),
        ("group", spec.family.title()),
        ("complexity", spec.complexity),
        ("syntax", spec.syntax),
        ("reply", spec.reply),
        ("resend", spec.resend.text()),
    ];
    Reply::Map(
        fields.into_iter().map(|(name, text)| (Reply::Bulk(name.into()), Reply::Bulk(text.into()))).collect(),
    )
}

/// The column at which the lines of the manual end.
const LINE_WIDTH_MAX: usize = 120;

const LEGEND_LINK: &str = "See the [legend of **Resend**](../errors.md#after-an-unknown-outcome).";

/// All generated text of the command reference.
#[must_use]
pub fn markdown() -> String {
    reference_pages().into_iter().map(|(_, text)| text).collect()
}

/// The file name and the generated text of each page of the command reference: the index, and one
/// page for each family. A test compares the end of each file with this text.
pub(super) fn reference_pages() -> Vec<(String, String)> {
    let families: BTreeSet<Family> = TABLE.iter().map(|spec| spec.family).collect();
    let mut index = String::new();
    let mut pages = Vec::new();
    for family in families {
        let file = format!("{}.md", family.title().to_ascii_lowercase().replace(' ', "-"));
        let specs = || TABLE.iter().filter(|spec| spec.family == family);
        let link = |spec: &Spec| format!("[{}]({file}#{})", spec.name, spec.name.to_ascii_lowercase());
        let links: Vec<String> = specs().map(link).collect();
        index.extend([
            format!("\n## [{}]({file})\n\n", family.title()),
            wrap(&links.join(", "), LINE_WIDTH_MAX),
        ]);
        let sections: String = specs().map(reference_section).collect();
        pages.push((file, format!("\n## Commands\n\n{LEGEND_LINK}\n{sections}")));
    }
    index.push_str("\n## Unsupported commands\n\n");
    index.extend(later().map(|(name, alternative)| format!("- `{name}`: {alternative}.\n")));
    pages.push(("README.md".to_owned(), index));
    pages
}

fn reference_section(spec: &Spec) -> String {
    let resend = match spec.resend {
        Resend::Read => "Read-only.".to_owned(),
        rule => format!("**Resend:** {}.", rule.term()),
    };
    let paragraphs = [
        format!("`{}`", spec.syntax),
        spec.summary.to_owned(),
        format!("**Reply:** {}. {resend}", spec.reply),
    ];
    format!("\n### {}\n\n{}", spec.name, paragraphs.map(|text| wrap(&text, LINE_WIDTH_MAX)).join("\n"))
}

/// Breaks a paragraph into lines.
pub(super) fn wrap(paragraph: &str, width: usize) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in paragraph.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + 1 + word.len() <= width => line.extend([" ", word]),
            _ => lines.push(word.to_owned()),
        }
    }
    lines.join("\n") + "\n"
}
