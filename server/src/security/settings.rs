//! The settings `--secret-file`, `--tls-names`, `--tls-cert`, `--tls-key` and `--allow`.

use std::path::PathBuf;

use quorate_security::{Secret, certificate_name, input};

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
    pub(crate) fn list(values: &[Self]) -> String {
        values.iter().map(|value| value.name()).collect::<Vec<_>>().join(",")
    }
}

/// The settings as they were given.
pub(crate) struct SecurityFlags {
    pub(crate) secret_file: Option<PathBuf>,
    pub(crate) tls_names: Vec<String>,
    pub(crate) tls_cert: Option<PathBuf>,
    pub(crate) tls_key: Option<PathBuf>,
    pub(crate) allow: Vec<String>,
}

/// The checked settings of a node that has a secret. All paths are absolute.
#[derive(Debug, Clone)]
pub struct SecuritySettings {
    pub(super) secret_file: PathBuf,
    pub(super) tls_names: Vec<String>,
    /// The files of `--tls-cert` and `--tls-key`.
    pub(super) own_certificate: Option<(PathBuf, PathBuf)>,
}

impl SecurityFlags {
    /// Returns the values of `--allow`.
    pub(crate) fn allowed(&self) -> Result<Vec<Allow>, String> {
        parse_allowed(&self.allow)
    }

    /// Checks the settings, but reads no file. Returns `None` for a node without a secret.
    pub(crate) fn check(self) -> Result<Option<SecuritySettings>, String> {
        let Some(secret_file) = self.secret_file else {
            // If these were ignored, the operator would take an open node for a protected one.
            let given = [
                ("--tls-names", !self.tls_names.is_empty()),
                ("--tls-cert", self.tls_cert.is_some()),
                ("--tls-key", self.tls_key.is_some()),
                // Without a secret, `anonymous` opens the node beyond loopback.
                ("--allow", self.allowed()?.iter().any(|&value| value != Allow::Anonymous)),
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
        let names = self.tls_names.iter().map(|name| certificate_name(name));
        Ok(Some(SecuritySettings {
            secret_file: absolute("--secret-file", secret_file)?,
            tls_names: names.collect::<Result<_, _>>().map_err(|error| format!("--tls-names: {error}"))?,
            own_certificate,
        }))
    }
}

/// So the output of `--print-config` means the same wherever it is saved. Links stay unresolved,
/// because Kubernetes replaces a file by changing a link.
fn absolute(flag: &str, path: PathBuf) -> Result<PathBuf, String> {
    let path = input::path(path).map_err(|error| format!("{flag}: {error}"))?;
    if Secret::is_given_as(&path) {
        return Err(format!("{flag} takes the path of a file, not the secret itself"));
    }
    std::path::absolute(&path).map_err(|error| format!("{flag} '{}': {error}", path.display()))
}

fn parse_allowed(words: &[String]) -> Result<Vec<Allow>, String> {
    let names = |word: &String, value: Allow| word.replace('_', "-").eq_ignore_ascii_case(value.name());
    if let Some(unknown) = words.iter().find(|word| !Allow::ALL.iter().any(|&value| names(word, value))) {
        return Err(format!("--allow: '{unknown}' is unknown; use some of {}", Allow::list(&Allow::ALL)));
    }
    Ok(Allow::ALL.into_iter().filter(|&value| words.iter().any(|word| names(word, value))).collect())
}

impl SecuritySettings {
    pub(crate) fn tls_names(&self) -> &[String] {
        &self.tls_names
    }

    /// Returns the settings that are in use, as names and values.
    pub(crate) fn settings(&self) -> impl Iterator<Item = (&'static str, String)> {
        let (chain, key) = self.own_certificate.clone().unwrap_or_default();
        [
            ("secret-file", self.secret_file.display().to_string()),
            ("tls-names", self.tls_names.join(",")),
            ("tls-cert", chain.display().to_string()),
            ("tls-key", key.display().to_string()),
        ]
        .into_iter()
        .filter(|(_, value)| !value.is_empty())
    }
}
