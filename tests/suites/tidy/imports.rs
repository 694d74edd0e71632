//! Finds modules that import each other in a cycle.
//!
//! The rule holds for each folder of each crate. The members of a folder are its files, its
//! subfolders and its root file (`lib.rs`, `main.rs`, `mod.rs`, or `x.rs` beside `x/`). Each `use`
//! and each path is an import, also `pub use`. `mod x;` is none. Unit tests are exempt.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The text of each Rust file, by its path in the workspace.
pub(crate) type Files<'a> = BTreeMap<&'a str, &'a str>;

/// The names that lead from the root of a crate to a module or an item.
type ModulePath<'a> = Vec<&'a str>;

/// Describes the cycles in these files. No import is part of two descriptions.
pub(crate) fn cycles(files: &Files<'_>) -> Vec<String> {
    let outlines: BTreeMap<_, _> = files.iter().map(|(file, text)| (*file, Outline::of(text))).collect();
    let mut crate_roots: BTreeSet<&str> = files.keys().copied().collect();
    for (file, outline) in &outlines {
        for name in outline.modules.iter().chain(&outline.test_modules) {
            crate_roots.remove(module_file(files, file, name).unwrap_or_default());
        }
    }
    let mut cycles = Vec::new();
    for root in crate_roots {
        let mut modules = BTreeMap::new();
        let mut pending = vec![(ModulePath::new(), root)];
        while let Some((module, file)) = pending.pop() {
            for name in &outlines[file].modules {
                let child = [&module[..], &[name]].concat();
                pending.extend(module_file(files, file, name).map(|file| (child, file)));
            }
            modules.insert(module, file);
        }
        for mut folder in folders(&modules, &outlines).into_values() {
            cycles.extend(std::iter::from_fn(|| folder.remove_shortest_cycle()));
        }
    }
    cycles
}

/// Returns the file that `mod name;` in the file `parent` declares.
fn module_file<'a>(files: &Files<'a>, parent: &str, name: &str) -> Option<&'a str> {
    let folders = [parent.strip_suffix(".rs")?, parent.rsplit_once('/')?.0];
    let candidates = folders.map(|folder| [format!("{folder}/{name}.rs"), format!("{folder}/{name}/mod.rs")]);
    let mut found = candidates.iter().flatten().filter_map(|file| files.get_key_value(file.as_str()));
    found.find(|(file, _)| **file != parent).map(|(file, _)| *file)
}

/// Assigns each import of a crate to the innermost folder that contains both of its ends.
fn folders<'a>(
    modules: &BTreeMap<ModulePath<'a>, &'a str>,
    outlines: &BTreeMap<&'a str, Outline<'a>>,
) -> BTreeMap<ModulePath<'a>, Folder<'a>> {
    let mut folders: BTreeMap<_, Folder<'_>> = BTreeMap::new();
    for (importer, file) in modules {
        for path in &outlines[file].paths {
            let Some(imported) = path.resolve(importer, modules).filter(|imported| imported != importer)
            else {
                continue;
            };
            let depth = importer.iter().zip(&imported).take_while(|(a, b)| a == b).count();
            let member = |module: &[&str]| modules[&module[..module.len().min(depth + 1)]];
            let folder = folders.entry(importer[..depth].to_vec()).or_default();
            let place = || format!("{file}:{}: {}", path.line, path.names.join("::"));
            folder.imports.entry((member(importer), member(&imported))).or_insert_with(place);
        }
    }
    folders
}

/// The imports between the members of one folder. A subfolder is named by its root file.
#[derive(Default)]
struct Folder<'a> {
    /// The place of the first import, for each pair of an importer and an imported member.
    imports: BTreeMap<(&'a str, &'a str), String>,
}

impl<'a> Folder<'a> {
    fn remove_shortest_cycle(&mut self) -> Option<String> {
        let cycles = self.imports.keys().filter_map(|(importer, _)| self.shortest_cycle_through(importer));
        let cycle = cycles.min_by_key(Vec::len)?;
        let places = cycle.windows(2).filter_map(|pair| self.imports.remove(&(pair[0], pair[1])));
        let places: Vec<String> = places.collect();
        let names = cycle.iter().filter_map(|file| file.trim_end_matches("/mod.rs").rsplit('/').next());
        Some(format!("{}\n    {}", names.collect::<Vec<_>>().join(" -> "), places.join("\n    ")))
    }

    fn shortest_cycle_through(&self, start: &'a str) -> Option<Vec<&'a str>> {
        let mut visited = BTreeSet::new();
        let mut routes = VecDeque::from([vec![start]]);
        while let Some(route) = routes.pop_front() {
            for (_, next) in self.imports.keys().filter(|(importer, _)| route.last() == Some(importer)) {
                let longer = [&route[..], &[next]].concat();
                if *next == start {
                    return Some(longer);
                } else if visited.insert(next) {
                    routes.push_back(longer);
                }
            }
        }
        None
    }
}

/// A path as it stands in a file. Each entry of a `use` list is a path of its own.
struct SourcePath<'a> {
    names: Vec<&'a str>,
    /// The modules of the form `mod x { … }` that enclose the path.
    inline_modules: Vec<&'a str>,
    line: usize,
}

impl<'a> SourcePath<'a> {
    /// Returns the innermost module with a file that the path enters. A path into another crate
    /// enters none, so it stays in the importer.
    fn resolve(
        &self,
        importer: &[&'a str],
        modules: &BTreeMap<ModulePath<'a>, &'a str>,
    ) -> Option<ModulePath<'a>> {
        let mut module = [importer, &self.inline_modules].concat();
        for name in &self.names {
            match *name {
                "crate" => module.clear(),
                "super" => _ = module.pop()?,
                "self" => {}
                name => module.push(name),
            }
        }
        while !modules.contains_key(&module) {
            module.pop()?;
        }
        Some(module)
    }
}

/// The modules that a file declares, and the paths that it contains outside of unit tests.
#[derive(Default)]
struct Outline<'a> {
    modules: Vec<&'a str>,
    test_modules: Vec<&'a str>,
    paths: Vec<SourcePath<'a>>,
}

impl<'a> Outline<'a> {
    fn of(text: &'a str) -> Self {
        let (tokens, lines) = tokenize(text);
        let mut outline = Self::default();
        // The name of each enclosing inline module, and the position of its end.
        let mut inline_modules: Vec<(&str, usize)> = Vec::new();
        let mut at = 0;
        while at < tokens.len() {
            inline_modules.retain(|(_, end)| at < *end);
            at += match tokens[at..] {
                ["#", "[", "cfg", "(", "test", ")", "]", ..] => {
                    let item = &tokens[at..at + item_len(&tokens[at..])];
                    if let [.., "mod", name, ";"] = item {
                        outline.test_modules.push(name);
                    }
                    item.len()
                }
                ["mod", name, ";", ..] => {
                    outline.modules.push(name);
                    3
                }
                ["mod", name, "{", ..] => {
                    inline_modules.push((name, at + item_len(&tokens[at..])));
                    3
                }
                // A visibility, or a method with type arguments.
                ["pub", "(", "in", ..] => tokens[at..].iter().take_while(|token| **token != ")").count(),
                [".", _, "::", "<", ..] => 4,
                [first, "::", next, ..] if is_name(first) && next != "<" => {
                    read_paths(&tokens[at..], Vec::new(), &mut |names| {
                        let inline_modules = inline_modules.iter().map(|(name, _)| *name).collect();
                        outline.paths.push(SourcePath { names, inline_modules, line: lines[at] });
                    })
                }
                _ => 1,
            };
        }
        outline
    }
}

/// Reads one path, or a tree of paths such as `a::{b, c::{self, D as E}}`. Returns the number of
/// its tokens.
fn read_paths<'a>(tokens: &[&'a str], mut names: Vec<&'a str>, found: &mut dyn FnMut(Vec<&'a str>)) -> usize {
    match tokens {
        ["{", ..] => {
            let mut at = 1;
            while let Some(token) = tokens.get(at).filter(|token| **token != "}") {
                at += if *token == "," { 1 } else { read_paths(&tokens[at..], names.clone(), found) };
            }
            at + 1
        }
        [name, "::", next, ..] if *next != "<" => {
            names.push(name);
            2 + read_paths(&tokens[2..], names, found)
        }
        [name, rest @ ..] => {
            names.push(name);
            found(names);
            if rest.first() == Some(&"as") { 3 } else { 1 }
        }
        [] => 0,
    }
}

/// Returns the number of tokens of the first item, statement or field.
fn item_len(tokens: &[&str]) -> usize {
    let (mut depth, mut has_generics) = (0, false);
    for (at, token) in tokens.iter().enumerate() {
        match (*token, depth) {
            ("fn" | "impl" | "struct" | "enum" | "type" | "const" | "static", 0) => has_generics = true,
            (",", 0) if has_generics => {}
            (";" | ",", 0) | ("}", 1) => return at + 1,
            (")" | "]" | "}", 0) => return at,
            ("(" | "[" | "{", _) => depth += 1,
            (")" | "]" | "}", _) => depth -= 1,
            _ => {}
        }
    }
    tokens.len()
}

fn is_name(token: &str) -> bool {
    token.starts_with(is_in_name)
}

fn is_in_name(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Returns the names and the punctuation of a file, and the line of each. Omits comments, strings
/// and characters.
fn tokenize(mut text: &str) -> (Vec<&str>, Vec<usize>) {
    let (mut tokens, mut lines, mut line) = (Vec::new(), Vec::new(), 1);
    while let Some(first) = text.chars().next() {
        let omitted = comment_len(text).or_else(|| literal_len(text));
        let (token, rest) = text.split_at(omitted.unwrap_or_else(|| match first {
            ':' if text.starts_with("::") => 2,
            _ if is_in_name(first) => text.find(|c| !is_in_name(c)).unwrap_or(text.len()),
            _ => first.len_utf8(),
        }));
        if omitted.is_none() && !first.is_whitespace() {
            tokens.push(token);
            lines.push(line);
        }
        line += token.bytes().filter(|byte| *byte == b'\n').count();
        text = rest;
    }
    (tokens, lines)
}

/// Returns the length of the comment at the start of the text.
fn comment_len(text: &str) -> Option<usize> {
    if text.starts_with("//") {
        return Some(text.find('\n').unwrap_or(text.len()));
    }
    let mut rest = text.strip_prefix("/*")?;
    while !rest.starts_with("*/") {
        rest = &rest[comment_len(rest).or(rest.chars().next().map(char::len_utf8))?..];
    }
    Some(text.len() - rest.len() + 2)
}

/// Returns the length of the string or character at the start of the text.
fn literal_len(text: &str) -> Option<usize> {
    if let Some(raw) = ["r", "br", "cr"].iter().find_map(|prefix| text.strip_prefix(prefix)) {
        let quoted = raw.trim_start_matches('#');
        let body = quoted.strip_prefix('"')?;
        let end = format!("\"{}", &raw[..raw.len() - quoted.len()]);
        return Some(text.len() - body.len() + body.find(&end)? + end.len());
    }
    let mut chars = text.char_indices();
    let (_, quote) = chars.next().filter(|(_, c)| matches!(c, '"' | '\''))?;
    let is_lifetime = quote == '\'' && !text.starts_with("'\\") && text.chars().nth(2) != Some('\'');
    while let Some((at, c)) = chars.next().filter(|_| !is_lifetime) {
        if c == '\\' {
            chars.next();
        } else if c == quote {
            return Some(at + 1);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the cycles of a small crate, after `code` has been added to its lowest module.
    fn cycles_with(code: &str) -> Vec<String> {
        cycles(&Files::from([
            ("src/lib.rs", "mod api;\nmod net;\npub use api::Client;"),
            ("src/api.rs", "use crate::{net::{self, Link}};"),
            ("src/net/mod.rs", "mod frame;\nmod socket;\nfn open() { socket::open() }"),
            ("src/net/socket.rs", "\nuse super::frame::Frame;"),
            ("src/net/frame.rs", code),
            ("src/net/frame/tests.rs", "use crate::api::Client;"),
        ]))
    }

    #[test]
    fn a_cycle_is_described_with_the_place_of_each_import() {
        let expected = "frame.rs -> net -> socket.rs -> frame.rs
    src/net/frame.rs:3: super::Link
    src/net/mod.rs:3: socket::open
    src/net/socket.rs:2: super::frame::Frame";
        assert_eq!(cycles_with("/* two\nlines */\nuse super::Link;"), [expected]);
    }

    #[test]
    fn each_form_of_an_import_is_found() {
        for code in [
            "use crate::Client;",
            "use super::*;",
            "pub use self::super::socket;",
            "use crate::{net::{frame::A as B, socket::{self}}};",
            "use {std::fmt, crate::api::Client};",
            "impl<'a> From<&'a crate::api::Client> for Frame<'a> {}",
            "fn f() { g('\"', '\\'', r\"\\\", super::socket::open::<u8>()) }",
            "mod inline { use super::super::socket::Socket; }",
            "mod inline {} use super::socket::Socket;",
            "struct Frame { #[cfg(test)] count: u8, link: super::Link }",
            "#[cfg(test)] mod tests { fn f() {} } use super::Link;",
        ] {
            assert_eq!(cycles_with(code).len(), 1, "{code}");
        }
    }

    #[test]
    fn comments_strings_and_unit_tests_import_nothing() {
        for code in [
            "/// [`crate::Client`]\n/* /* nested */ super::Link */",
            "const A: [&str; 2] = [\"\\\" crate::Client\", r#\"\" super::Link\"#];",
            "pub(super) struct A; pub(in crate::net) struct B;",
            "use other::{api::Client, socket};",
            "mod inline { use super::Frame; }",
            "#[cfg(test)] mod tests;",
            "#[cfg(test)] mod tests { use crate::Client; }",
            "#[cfg(test)] fn f() -> Result<u8, super::Link> { crate::api::f() }",
        ] {
            assert_eq!(cycles_with(code), [""; 0], "{code}");
        }
    }
}
