//! The settings file. Each setting in it goes through the parser of its flag.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use clap::{Args as _, Command, FromArgMatches as _};
use quorate_security::input;
use toml::{Spanned, Value};

use super::error::SettingsError;
use super::flags::NodeFlags;
use super::values::usage_error;

/// Reads a settings file.
pub(super) fn read(path: &Path) -> Result<NodeFlags, SettingsError> {
    let name = path.display();
    let bytes = std::fs::read(path)
        .map_err(|error| SettingsError::Unavailable(format!("--config {name}: {error}; check the path")))?;
    let text = input::file_text(&bytes)
        .map_err(|_| format!("--config {name}: the file is not in UTF-8; save it with that encoding"))?;
    let mut flags = parse(&text).map_err(|(offset, fault)| {
        let line = text.bytes().take(offset).filter(|&byte| byte == b'\n').count() + 1;
        format!("--config {name}, line {line}: {fault}")
    })?;
    // These files are copied together with the settings. `data_place.rs` finds `data-dir`.
    for file in [&mut flags.secret_file, &mut flags.tls_cert, &mut flags.tls_key].into_iter().flatten() {
        if !path.with_file_name(&file).exists() {
            *file = input::expand_path(file).map_err(|error| format!("--config {name}: {error}"))?;
        }
        *file = path.with_file_name(&file);
    }
    Ok(flags)
}

/// An error has the offset of the fault in `text`.
fn parse(text: &str) -> Result<NodeFlags, (usize, String)> {
    let settings: BTreeMap<Spanned<String>, Value> = toml::from_str(text).map_err(|error| {
        let offset = error.span().map_or(0, |span| span.start);
        (offset, syntax_fault(text, offset, error.message()))
    })?;
    let command = NodeFlags::augment_args(Command::new("quorate-server").no_binary_name(true));
    let known = command.get_arguments().filter(|arg| arg.get_env().is_some() && arg.get_id() != "config");
    let known: Vec<&str> = known.filter_map(|arg| arg.get_long()).collect();
    let mut parser = command.clone().mut_args(|arg| arg.env(None));
    let (mut flags, mut seen) = (NodeFlags::default(), BTreeSet::new());
    for (key, value) in &settings {
        let failed = |fault| (key.span().start, fault);
        let name = key.get_ref().to_lowercase().replace('_', "-");
        if !known.contains(&name.as_str()) {
            return Err(failed(unknown(key.get_ref(), &known)));
        }
        if !seen.insert(name.clone()) {
            return Err(failed(format!("{name} is set twice; remove one of the lines")));
        }
        let value =
            flag_value(&name, value).ok_or_else(|| failed(format!("{name} takes one value, in quotes")))?;
        // A template that lacks one of these values must not start an open or an empty node, or one
        // that evicts durable keys.
        if input::trim(&value).is_empty()
            && !["secret-file", "data-dir", "store-evict-databases"].contains(&name.as_str())
        {
            continue;
        }
        let matches = parser.try_get_matches_from_mut([format!("--{name}={value}")]);
        let updated = matches.and_then(|matches| flags.update_from_arg_matches(&matches));
        updated.map_err(|error| failed(usage_error(&error)))?;
    }
    Ok(flags)
}

/// Text from a web page often has no-break spaces. They look like plain ones, so the parser's own
/// message would blame a line that seems right.
fn syntax_fault(text: &str, offset: usize, message: &str) -> String {
    let lines_before = text.bytes().take(offset).filter(|&byte| byte == b'\n').count();
    let line = text.lines().nth(lines_before).unwrap_or_default();
    if let Some(space) = line.chars().find(|c| c.is_whitespace() && !c.is_ascii()) {
        let code = u32::from(space);
        return format!("the line has a no-break or other special space (U+{code:04X}); use a plain space");
    }
    let fault = message.lines().next().unwrap_or("the file is not TOML");
    format!("{fault}; write each setting as name = \"value\"")
}

fn unknown(key: &str, known: &[&str]) -> String {
    let hint = match input::nearest(key, known.iter().copied()) {
        Some(meant) => format!("; did you mean {meant}?"),
        None => format!(", expected one of {}", known.join(", ")),
    };
    format!("unknown field `{}`{hint}", key.escape_debug())
}

/// Returns a value as it is written behind its flag, or `None` if the flag takes no such value.
fn flag_value(name: &str, value: &Value) -> Option<String> {
    let items: Option<Vec<String>> = match value {
        Value::String(text) => return Some(text.clone()),
        // `1.000` may mean a thousand. Templates write large integers as floats.
        Value::Float(number) if *number < 1000.0 => return Some(format!("{number:?}")),
        Value::Float(number) => return Some(number.to_string()),
        Value::Integer(_) | Value::Boolean(_) | Value::Datetime(_) => return Some(value.to_string()),
        Value::Array(items)
            if ["initial-cluster", "join", "tls-names", "allow", "store-evict-databases"].contains(&name) =>
        {
            items.iter().map(|item| flag_value(name, item)).collect()
        }
        Value::Table(nodes) if name == "initial-cluster" => {
            nodes.iter().map(|(id, address)| Some(format!("{id}={}", flag_value(name, address)?))).collect()
        }
        Value::Array(_) | Value::Table(_) => None,
    };
    items.map(|items| items.join(","))
}
