//! The settings that have a few possible values, and parsers for the values of flags.

use std::ffi::OsStr;
use std::path::PathBuf;

use clap::builder::{EnumValueParser, PathBufValueParser, PossibleValue, TypedValueParser};
use clap::{Arg, Command, ValueEnum};
use quorate_security::input;

/// These variables count also when they are empty, because the node would otherwise be less
/// protected than its operator thinks. The last then overrides the file; the others are errors.
const NEVER_UNSET: [&str; 3] = ["QUORATE_SECRET_FILE", "QUORATE_STORE_EVICT_DATABASES", "QUORATE_ALLOW"];

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub enum LogFormat {
    /// Plain text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// What a shard does when its keys have reached their memory limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub enum Eviction {
    /// Refuse writes that need more memory.
    #[default]
    #[value(alias = "noeviction")]
    None,
    /// Evict the least recently used keys.
    #[value(alias = "allkeys-lru")]
    Lru,
}

/// The value of a setting that switches a feature on or off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Switch {
    // YAML turns `on` into `true`.
    #[value(aliases = ["true", "yes", "1"])]
    On,
    #[value(aliases = ["false", "no", "0"])]
    Off,
}

/// What the status page shows of a job, and whether it has actions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum PageAccess {
    Limited,
    Full,
}

/// The founders that must answer before a node with a new data directory votes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Quorum {
    Majority,
    All,
}

/// Gives a value to another parser in lower case, and without the white space and quotes around it.
#[derive(Clone)]
struct Cleaned<P>(P);

impl<P: TypedValueParser> TypedValueParser for Cleaned<P> {
    type Value = P::Value;

    fn parse_ref(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
    ) -> Result<P::Value, clap::Error> {
        self.0.parse_ref(command, arg, input::trim(&value.to_string_lossy()).to_lowercase().as_ref())
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        self.0.possible_values()
    }
}

/// Parses one of the values of `T`.
pub(crate) fn choice<T: ValueEnum + Send + Sync + 'static>() -> impl TypedValueParser<Value = T> {
    Cleaned(EnumValueParser::new())
}

/// Parses a path, which may begin with `~`.
pub(crate) fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(input::path)
}

/// Makes a parser treat empty variables as unset.
pub(crate) fn without_blank_variables(command: Command) -> Command {
    let command = command.mut_args(|arg| {
        let name = arg.get_env().filter(|name| !NEVER_UNSET.iter().any(|kept| name == kept));
        if name.is_some_and(input::is_blank_variable) { arg.env(None) } else { arg }
    });
    command.mut_subcommands(without_blank_variables)
}

/// Returns an error of the parser in one line, without the usage text.
pub(crate) fn usage_error(error: &clap::Error) -> String {
    let text = error.to_string();
    // The usage text follows the error and has several lines. So only the lines before it are used.
    let lines = text.lines().map(str::trim).take_while(|line| !line.starts_with("Usage:"));
    // The tip of clap is left out, because it explains how to pass a flag as the name of a file.
    let is_useless =
        |line: &str| ["For more information", "tip: to pass"].iter().any(|it| line.starts_with(it));
    let lines = lines.filter(|line| !line.is_empty() && !is_useless(line));
    lines.collect::<Vec<_>>().join(" ").trim_start_matches("error: ").to_owned()
}
