//! The settings `--secret-file`, `--tls-names`, `--tls-cert`, `--tls-key` and `--allow`.

use std::convert::Infallible;
use std::path::PathBuf;
use std::str::FromStr;

use quorate_security::{Secret, certificate_name};
use serde::Deserialize;

/// Something that a node with a secret refuses, unless `--allow` names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Allow {
    /// Connections with other nodes without TLS.
    PlainPeers,
    /// Clients without TLS from beyond loopback.
    PlainClients,
    /// Commands without a login.
    Anonymous,
}

impl Allow {
    pub(super) const ALL: [Self; 3] = [Self::PlainPeers, Self::PlainClients, Self::Anonymous];

    /// Returns the value in `--allow`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::PlainPeers => "plain-peers",
            Self::PlainClients => "plain-clients",
            Self::Anonymous => "anonymous",
        }
    }

    /// Returns the values as `--allow` takes them.
    pub(super) fn list(values: &[Self]) -> String {
        values.iter().map(|value| value.name()).collect::<Vec<_>>().join(",")
    }
}

/// Words with commas between them. A settings file may also give an array.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(try_from = "toml::Value")]
pub(crate) struct List(Vec<String>);

impl FromStr for List {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Self, Infallible> {
        Ok(Self(text.split(',').map(str::trim).filter(|word| !word.is_empty()).map(str::to_owned).collect()))
    }
}

impl TryFrom<toml::Value> for List {
    type Error = &'static str;

    fn try_from(value: toml::Value) -> Result<Self, Self::Error> {
        let words = value.as_array().map_or(std::slice::from_ref(&value), Vec::as_slice);
        let words: Option<Vec<&str>> = words.iter().map(toml::Value::as_str).collect();
        let Ok(list) = words.ok_or("expected a list such as \"a,b\"")?.join(",").parse();
        Ok(list)
    }
}

/// The settings as they were given.
pub(crate) struct SecurityFlags {
    pub(crate) secret_file: Option<PathBuf>,
    pub(crate) tls_names: List,
    pub(crate) tls_cert: Option<PathBuf>,
    pub(crate) tls_key: Option<PathBuf>,
    pub(crate) allow: List,
}

/// The checked settings of a node that has a secret. All paths are absolute.
#[derive(Debug, Clone)]
pub struct SecuritySettings {
    pub(super) secret_file: PathBuf,
    pub(super) tls_names: Vec<String>,
    /// The files of `--tls-cert` and `--tls-key`.
    pub(super) own_certificate: Option<(PathBuf, PathBuf)>,
    pub(super) allowed: Vec<Allow>,
}

impl SecurityFlags {
    /// Checks the settings, but reads no file. Returns `None` for a node without a secret.
    pub(crate) fn check(self) -> Result<Option<SecuritySettings>, String> {
        let Some(secret_file) = self.secret_file else {
            // If these were ignored, the operator would take an open node for a protected one.
            let given = [
                ("--tls-names", !self.tls_names.0.is_empty()),
                ("--tls-cert", self.tls_cert.is_some()),
                ("--tls-key", self.tls_key.is_some()),
                ("--allow", !self.allow.0.is_empty()),
            ];
            return match given.iter().find(|(_, is_given)| *is_given) {
                Some((flag, _)) => {
                    Err(format!("{flag} needs --secret-file; without it, a node has no TLS and no logins"))
                }
                None => Ok(None),
            };
        };
        let own_certificate = match (self.tls_cert, self.tls_key) {
            (Some(chain), Some(key)) => Some((absolute("--tls-cert", chain)?, absolute("--tls-key", key)?)),
            (None, None) => None,
            _ => return Err("--tls-cert and --tls-key belong together; give both".into()),
        };
        let names = self.tls_names.0.iter().map(|name| certificate_name(name));
        Ok(Some(SecuritySettings {
            secret_file: absolute("--secret-file", secret_file)?,
            tls_names: names.collect::<Result<_, _>>().map_err(|error| format!("--tls-names: {error}"))?,
            own_certificate,
            allowed: parse_allowed(&self.allow.0)?,
        }))
    }
}

/// So the output of `--print-config` means the same wherever it is saved. Links stay unresolved,
/// because Kubernetes replaces a file by changing a link.
fn absolute(flag: &str, path: PathBuf) -> Result<PathBuf, String> {
    if Secret::is_given_as(&path) {
        return Err(format!("{flag} takes the path of a file, not the secret itself"));
    }
    std::path::absolute(&path).map_err(|error| format!("{flag} '{}': {error}", path.display()))
}

fn parse_allowed(words: &[String]) -> Result<Vec<Allow>, String> {
    let names = |word: &String, value: Allow| word.eq_ignore_ascii_case(value.name());
    if let Some(unknown) = words.iter().find(|word| !Allow::ALL.iter().any(|&value| names(word, value))) {
        return Err(format!("--allow: '{unknown}' is unknown; use some of {}", Allow::list(&Allow::ALL)));
    }
    Ok(Allow::ALL.into_iter().filter(|&value| words.iter().any(|word| names(word, value))).collect())
}

impl SecuritySettings {
    /// Returns the settings that are in use, as names and values.
    pub(crate) fn settings(&self) -> impl Iterator<Item = (&'static str, String)> {
        let (chain, key) = self.own_certificate.clone().unwrap_or_default();
        [
            ("secret-file", self.secret_file.display().to_string()),
            ("tls-names", self.tls_names.join(",")),
            ("tls-cert", chain.display().to_string()),
            ("tls-key", key.display().to_string()),
            ("allow", Allow::list(&self.allowed)),
        ]
        .into_iter()
        .filter(|(_, value)| !value.is_empty())
    }
}
