//! Generates the lists of commands for the Python, TypeScript and Go libraries from the command
//! table, and fails if their files are out of date. The Rust library reads the table itself.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_protocol::command::{Command, Family, Flags, Resend, Spec, TABLE, parse_as};
use quorate_protocol::op::{Home, Op};

const UPDATE: &str = "QUORATE_BLESS=1 cargo test --test suites command_lists";

/// Parses a command with these arguments.
fn op(spec: &'static Spec, args: &[&'static str]) -> Option<Op> {
    let args: Vec<Bytes> = args.iter().copied().map(Bytes::from).collect();
    if let Ok(Command::Op(op)) = parse_as(spec, &args) { Some(op) } else { None }
}

fn is_read(spec: &Spec) -> bool {
    // These two change only the node that answers, and a repetition does no harm.
    (spec.resend == Resend::Read && spec.family != Family::Scripts && spec.name != "AUTH")
        || ["CONFIG", "SNAPSHOT"].contains(&spec.name)
}

fn is_write(spec: &Spec) -> bool {
    // These belong to their connection or to all shards, unless an option says otherwise.
    let is_special = spec.flags.has(Flags::PUBSUB) || ["LOCK", "KEEPALIVE"].contains(&spec.name);
    spec.flags.has(Flags::WRITE) && (spec.keys.0 == 1 || spec.family == Family::Locks) && !is_special
}

/// The options in the syntax of a command, each with the placeholder of its value.
fn options(spec: &Spec) -> Vec<(&'static str, Option<&'static str>)> {
    let is_option = |word: &str| word.bytes().all(|byte| byte.is_ascii_uppercase());
    let words: Vec<_> = spec.syntax.split([' ', '[', ']', '|']).filter(|word| !word.is_empty()).collect();
    let options = words.iter().enumerate().filter(|(_, word)| is_option(word) && **word != spec.name);
    options.map(|(at, word)| (*word, words.get(at + 1).copied().filter(|next| !is_option(next)))).collect()
}

fn wait_options(spec: &'static Spec) -> Vec<&'static str> {
    let waits = |option: &&'static str| {
        let forms: [&[&'static str]; 2] = [&["name", option, "7"], &["name", "AFTER", "0", option, "7"]];
        forms.iter().any(|args| op(spec, args).is_some_and(|op| op.wait_ms() == 7))
    };
    options(spec).into_iter().map(|(option, _)| option).filter(waits).collect()
}

/// The name, the description and the members of each set.
fn sets() -> [(&'static str, &'static str, BTreeSet<&'static str>); 4] {
    let names = |is_member: fn(&Spec) -> bool| {
        TABLE.iter().filter(|spec| is_member(spec)).map(|spec| spec.name).collect()
    };
    let of_waits = TABLE.iter().filter(|spec| !wait_options(spec).is_empty()).flat_map(options);
    let flags = of_waits.filter(|(_, value)| value.is_none()).map(|(option, _)| option).collect();
    [
        ("READS", "The commands that may always be sent again.", names(is_read)),
        ("WRITES", "The commands that may be sent again in a client session.", names(is_write)),
        (
            "TOPIC_COMMANDS",
            "The writes whose first argument is a topic.",
            names(|spec| is_write(spec) && spec.family == Family::Queues),
        ),
        ("FLAGS", "The options without a value of the commands that can wait.", flags),
    ]
}

const WAIT_OPTIONS: &str = "The options that make a command wait.";
const WORDS_PER_KEY: &str = "The writes whose keys may belong to several shards.";

fn waits() -> impl Iterator<Item = (&'static str, Vec<&'static str>)> {
    TABLE.iter().map(|spec| (spec.name, wait_options(spec))).filter(|(_, options)| !options.is_empty())
}

fn words_per_key() -> impl Iterator<Item = (&'static str, i64)> {
    let is_split = |spec| op(spec, &["a", "b"]).is_some_and(|op| matches!(op.home(), Home::Each(_)));
    TABLE.iter().filter(move |spec| is_write(spec) && is_split(*spec)).map(|spec| (spec.name, spec.keys.2))
}

fn lines(words: &BTreeSet<&str>, indent: &str) -> String {
    let words = Vec::from_iter(words.iter().copied());
    words.chunks(8).flat_map(|line| [format!("\n{indent}"), line.join(" ")]).collect()
}

fn python() -> String {
    let mut text = vec![format!(
        r#""""Generated from the command table: {UPDATE}"""


def names(text: str) -> frozenset[bytes]:
    return frozenset(text.encode().split())

"#
    )];
    for (name, about, members) in sets() {
        text.push(format!("# {about}\n{name} = names(\"\"\"{}\"\"\")", lines(&members, "    ")));
    }
    text.push(format!("# {WAIT_OPTIONS}\nWAIT_OPTIONS = {{"));
    text.extend(waits().map(|(name, options)| format!("    b{name:?}: names({:?}),", options.join(" "))));
    text.push(format!("}}\n# {WORDS_PER_KEY}\nWORDS_PER_KEY = {{"));
    text.extend(words_per_key().map(|(name, words)| format!("    b{name:?}: {words},")));
    text.join("\n") + "\n}\n"
}

fn typescript() -> String {
    let mut text = vec![format!(
        r"// Generated from the command table: {UPDATE}

export function names(text: string): Set<string> {{
  return new Set(text.trim().split(/\s+/));
}}
"
    )];
    for (name, about, members) in sets() {
        text.push(format!("/** {about} */\nexport const {name} = names(`{}`);", lines(&members, "  ")));
    }
    text.push(format!("/** {WAIT_OPTIONS} */\nexport const WAIT_OPTIONS: Record<string, string[]> = {{"));
    text.extend(waits().map(|(name, options)| format!("  {name}: {options:?},")));
    text.push(format!(
        "}};\n/** {WORDS_PER_KEY} */\nexport const WORDS_PER_KEY: Record<string, number> = {{"
    ));
    text.extend(words_per_key().map(|(name, words)| format!("  {name}: {words},")));
    text.join("\n") + "\n};\n"
}

/// The entries of a map, aligned as by gofmt.
fn go_entries(entries: &[(&str, String)]) -> String {
    let width = entries.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    let lines =
        entries.iter().map(|(name, value)| format!("\t{name:?}: {}{value},", " ".repeat(width - name.len())));
    lines.collect::<Vec<_>>().join("\n")
}

fn go() -> String {
    let mut text = vec![format!("// Code generated by {UPDATE}. DO NOT EDIT.\n\npackage wire")];
    for (name, about, members) in sets() {
        let words = name.split('_').map(|word| word.split_at(1));
        let name: String = words.flat_map(|(first, rest)| [first.to_owned(), rest.to_lowercase()]).collect();
        text.push(format!("// {about}\nvar {name} = names(`{}`)", lines(&members, "\t")));
    }
    let options = waits().map(|(name, options)| (name, format!("names({:?})", options.join(" "))));
    let options = go_entries(&options.collect::<Vec<_>>());
    text.push(format!("// {WAIT_OPTIONS}\nvar WaitOptions = map[string]map[string]bool{{\n{options}\n}}"));
    let steps = words_per_key().map(|(name, words)| (name, words.to_string()));
    let steps = go_entries(&steps.collect::<Vec<_>>());
    text.push(format!("// {WORDS_PER_KEY}\nvar WordsPerKey = map[string]int{{\n{steps}\n}}"));
    text.join("\n\n") + "\n"
}

#[test]
fn the_lists_of_the_libraries_match_the_command_table() {
    for (file, generated) in [
        ("python/quorate/_protocol/commands.py", python()),
        ("typescript/src/protocol/commands.ts", typescript()),
        ("go/internal/wire/commands.go", go()),
    ] {
        let path = format!("{}/../../client/{file}", env!("CARGO_MANIFEST_DIR"));
        if std::env::var_os("QUORATE_BLESS").is_some() {
            std::fs::write(&path, &generated).unwrap();
        }
        assert!(std::fs::read_to_string(&path).unwrap() == generated, "{file} is out of date; run {UPDATE}");
    }
}
