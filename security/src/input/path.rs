//! Paths that no shell has expanded: those in variables, in settings files and behind `--flag=`.

use std::path::{Path, PathBuf};

use super::text::{quoted, trim};
use crate::error::Error;

/// Returns `typed` if a file has exactly that name, and otherwise [`expand_path`] of it.
pub fn path(typed: impl AsRef<Path>) -> Result<PathBuf, Error> {
    let typed = typed.as_ref();
    if typed.symlink_metadata().is_ok() { Ok(typed.to_owned()) } else { expand_path(typed) }
}

/// Removes white space and quotes around a path, and replaces a leading `~` or `$HOME`.
pub fn expand_path(typed: &Path) -> Result<PathBuf, Error> {
    expand(typed, std::env::home_dir())
}

fn expand(typed: &Path, home: Option<PathBuf>) -> Result<PathBuf, Error> {
    let Some(text) = typed.to_str().map(trim) else { return Ok(typed.to_owned()) };
    if text.is_empty() {
        return Err(Error("the path is empty".to_owned()));
    }
    let (first, rest) = text.split_once('/').unwrap_or((text, ""));
    if ["~", "$HOME", "${HOME}"].contains(&first) {
        let home = home.filter(|home| home.is_absolute());
        let home =
            home.ok_or_else(|| Error(format!("{first} needs the variable HOME; write the whole path")))?;
        return Ok(home.join(rest.trim_start_matches('/')));
    }
    if first.starts_with(['~', '$']) && text.contains('/') {
        let first = quoted(first);
        return Err(Error(format!(
            "only a shell expands {first}; write the whole path, or begin it with ./"
        )));
    }
    Ok(text.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_own_home_directory_is_expanded() {
        let expanded = |text: &str| expand(Path::new(text), Some("/users/me".into()));
        for text in ["~/q", "~//q/", "$HOME/q", "${HOME}/q", "\"~/q\"\r", " /users/me/q "] {
            assert_eq!(expanded(text), Ok("/users/me/q".into()), "{text}");
        }
        for text in ["./~/q", "a/~", "~backup", "a b"] {
            assert_eq!(expanded(text), Ok(text.into()));
        }
        assert!(["~you/q", "$DATA/q", " "].map(expanded).iter().all(Result::is_err));
        assert!(expand(Path::new("~/q"), None).is_err());
    }
}
