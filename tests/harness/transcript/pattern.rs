//! Compares output with expected lines, in which `…` stands for any text and `$name` for a number.

use std::collections::BTreeMap;

/// The values of `$name`. A variable keeps its first value, and only a whole match sets it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Variables(BTreeMap<String, String>);

/// Splits `$name` from the start of a text. A length of RESP, such as `$5`, is no variable.
fn split_variable(text: &str) -> Option<(&str, &str)> {
    let text = text.strip_prefix('$')?;
    let end = text.find(|c: char| !c.is_ascii_lowercase() && c != '_').unwrap_or(text.len());
    (end > 0).then(|| text.split_at(end))
}

impl Variables {
    pub(crate) fn with<'a>(&self, pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        let mut new = self.clone();
        new.0.extend(pairs.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())));
        new
    }

    /// Replaces the variables that have a value.
    pub(crate) fn insert_into(&self, mut text: &str) -> String {
        let mut result = String::new();
        while let Some(at) = text.find('$') {
            let known =
                split_variable(&text[at..]).and_then(|(name, rest)| Some((&**self.0.get(name)?, rest)));
            let (value, rest) = known.unwrap_or(("$", &text[at + 1..]));
            result.extend([&text[..at], value]);
            text = rest;
        }
        result + text
    }

    /// A line with only `…` stands for any number of lines.
    pub(crate) fn match_lines(&mut self, patterns: &[String], lines: &[String]) -> bool {
        match (patterns, lines) {
            ([any, rest @ ..], _) if any == "…" => {
                (0..=lines.len()).any(|at| self.match_lines(rest, &lines[at..]))
            }
            ([pattern, patterns @ ..], [line, lines @ ..]) => {
                let Some(mut new) = self.match_line(pattern, line) else { return false };
                let matches = new.match_lines(patterns, lines);
                if matches {
                    *self = new;
                }
                matches
            }
            _ => patterns.is_empty() && lines.is_empty(),
        }
    }

    fn match_line(&self, mut pattern: &str, mut line: &str) -> Option<Self> {
        loop {
            if let Some((name, rest)) = split_variable(pattern) {
                if let Some(value) = self.0.get(name) {
                    (pattern, line) = (rest, line.strip_prefix(value)?);
                    continue;
                }
                let end = line.find(|c: char| !c.is_ascii_digit()).unwrap_or(line.len());
                let (number, line) = line.split_at(end);
                return self.with([(name, number)]).match_line(rest, line).filter(|_| end > 0);
            }
            let Some(first) = pattern.chars().next() else { return line.is_empty().then(|| self.clone()) };
            pattern = &pattern[first.len_utf8()..];
            if first == '…' {
                return (0..=line.len()).find_map(|at| self.match_line(pattern, line.get(at..)?));
            }
            line = line.strip_prefix(first)?;
        }
    }

    /// Returns the real lines, but keeps each pattern of one line that still matches.
    pub(crate) fn rewrite(&mut self, mut patterns: &[String], lines: &[String]) -> Vec<String> {
        let mut result = lines.to_vec();
        for line in &mut result {
            let mut single = patterns.iter().enumerate().filter(|(_, pattern)| *pattern != "…");
            if let Some((at, new)) =
                single.find_map(|(at, pattern)| Some((at, self.match_line(pattern, line)?)))
            {
                line.clone_from(&patterns[at]);
                (*self, patterns) = (new, &patterns[at + 1..]);
            }
        }
        result
    }
}
