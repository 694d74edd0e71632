//! Makes requests from the syntax that the command table gives for each command.

use quorate_protocol::command::{Family, Spec};

/// The values for the placeholders that are no key, lock, topic or channel. An unknown placeholder
/// fails the test, so that the author of a new command must say which kind it is.
const VALUES: &[(&str, &str)] = &[
    ("1", "n limit s seconds token offset start end index increment count slots bits unix-seconds 0-9"),
    ("1000", "ms"),
    ("1000000000000", "unix-ms"),
    ("0", "cursor database shard version revision mark"),
    (
        "word",
        "field value message text g group owner worker argument name tenant user password command section pattern",
    ),
    ("1s", "period"),
    ("string", "type"),
    ("all", "category"),
    ("on", "rule"),
    ("yes", "yes"),
    ("ready", "ready"),
    ("failed", "failed"),
    ("127.0.0.1:1", "ip:port host:peerport"),
    ("return(1)", "script"),
    ("0123456789012345678901234567890123456789", "sha1"),
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Word {
    Fixed(String),
    /// A key, lock, topic or channel, or a pattern or prefix for them. Contains the placeholder.
    Name(String),
    /// The ID of a job or of a node. With true, it needs an attempt.
    Id(bool),
}

/// Returns each form of a command without options, and with each option alone.
#[must_use]
pub fn forms(spec: &Spec) -> Vec<Vec<Word>> {
    let syntax = spec.syntax.replace('[', " [ ").replace(']', " ] ");
    let mut tokens = syntax.split_whitespace().filter(|token| *token != "...");
    let forms = alternatives(&mut tokens).into_iter().map(|mut form| {
        if form[0] != spec.name {
            form.insert(0, spec.name);
        }
        let count = |name| Word::Fixed(form.iter().filter(|token| **token == name).count().to_string());
        let word = |at: usize| match form[at] {
            "number-of-keys" => count("key"),
            "number-of-fields" => count("field"),
            // The ordering key of a message.
            "key" if form[at - 1] == "KEY" => Word::Fixed("word".to_owned()),
            "n" if form[at - 1] == "MAXCRASHES" => Word::Fixed("3".to_owned()),
            token => word(spec, token),
        };
        (0..form.len()).map(word).collect()
    });
    forms.collect()
}

/// Expands `a [b | c] | d` up to the next `]`.
fn alternatives<'a>(tokens: &mut impl Iterator<Item = &'a str>) -> Vec<Vec<&'a str>> {
    // The first of `forms` has no option.
    let (mut all, mut forms) = (Vec::new(), vec![Vec::new()]);
    while let Some(token) = tokens.next().filter(|token| *token != "]") {
        match token {
            "|" => all.extend(std::mem::replace(&mut forms, vec![Vec::new()])),
            "[" => {
                let plain = forms[0].clone();
                forms.extend(alternatives(tokens).into_iter().map(|option| [plain.clone(), option].concat()));
            }
            // Of `ON|OFF`, the first is used.
            token => forms.iter_mut().for_each(|form| form.extend(token.split('|').next())),
        }
    }
    [all, forms].concat()
}

fn word(spec: &Spec, token: &str) -> Word {
    match token {
        "key" | "new-key" | "lock" | "topic" | "dlq" | "channel" | "prefix" => Word::Name(token.to_owned()),
        "name" if spec.family == Family::Locks => Word::Name(token.to_owned()),
        "pattern" if !["CONFIG", "HSCAN", "QTENANTS"].contains(&spec.name) => Word::Name(token.to_owned()),
        "id" => Word::Id(false),
        "id@attempt" => Word::Id(true),
        _ => {
            let value = VALUES.iter().find(|(_, names)| names.split(' ').any(|name| name == token));
            let is_literal = !token.contains(|c: char| c.is_ascii_lowercase());
            let value = value.map(|(value, _)| *value).or(is_literal.then_some(token));
            Word::Fixed(value.unwrap_or_else(|| panic!("is `{token}` of {} a name?", spec.name)).to_owned())
        }
    }
}
