//! Finds the data directory that the settings mean.
//!
//! Invariant: a directory that holds data under the path as it was typed is always chosen. So no
//! upgrade starts a node on another directory.

use std::path::{Path, PathBuf};

use quorate_security::input;

use crate::storage::founding_record::founding_meta;

/// The data directory of a node.
pub(super) struct DataPlace {
    pub(super) dir: PathBuf,
    /// Another directory that the settings may mean. Neither holds data.
    pub(super) alternative: Option<PathBuf>,
}

/// `settings_file` is given unless `typed` comes from a flag or a variable.
pub(super) fn find(
    typed: &Path,
    settings_file: Option<&Path>,
    warnings: &mut Vec<String>,
) -> Result<DataPlace, String> {
    let dir = expand(typed, warnings)?;
    let Some(file) = settings_file.filter(|_| dir.is_relative() && !holds_data(&dir)) else {
        return Ok(DataPlace { dir, alternative: None });
    };
    let beside_file = file.with_file_name(&dir);
    if matches!(founding_meta(&beside_file), Ok(Some(_))) {
        return Ok(DataPlace { dir: beside_file, alternative: None });
    }
    // systemd keeps the settings of a service apart from its data, and names the place of the data.
    let state_dirs = std::env::var_os("STATE_DIRECTORY").unwrap_or_default();
    let mut homes = std::env::split_paths(&state_dirs).chain([file.with_file_name(".")]);
    let is_at_home = homes.any(|home| is_working_directory(&home));
    Ok(DataPlace { dir, alternative: (!is_at_home).then_some(beside_file) })
}

/// A damaged directory holds data too.
pub(crate) fn holds_data(dir: &Path) -> bool {
    !matches!(founding_meta(dir), Ok(None))
}

fn is_working_directory(dir: &Path) -> bool {
    dir.canonicalize().is_ok_and(|dir| Path::new(".").canonicalize().is_ok_and(|working| working == dir))
}

/// Expands `~` and `$HOME`, unless a node has already stored data under the literal path.
fn expand(typed: &Path, warnings: &mut Vec<String>) -> Result<PathBuf, String> {
    let expanded = input::expand_path(typed);
    if expanded.as_deref() != Ok(typed) && holds_data(typed) {
        let literal = std::path::absolute(typed).unwrap_or_else(|_| typed.to_owned());
        warnings.push(format!(
            "--data-dir {typed:?} is taken literally, because {literal:?} holds data; to change that, stop the \
             node and move the directory"
        ));
        return Ok(typed.to_owned());
    }
    expanded.map_err(|error| format!("--data-dir: {error}"))
}
