//! Whether a node is open to strangers or has lost its secret, which `quorate status` shows.

use quorate_client::reply::Reply;
use quorate_client::{Error, Node};

/// What a node says in `INFO security`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Exposure {
    pub(crate) has_tls: bool,
    /// `everyone`, or the values of the node's `--allow`. Empty if the node is not open.
    pub(crate) open_to: Vec<String>,
    /// True if the node could not start again with its files of the secret and the certificate.
    pub(crate) has_broken_file: bool,
}

pub(crate) const BROKEN_FILE: &str =
    "its secret, certificate or key file is broken, so it could not restart; see its log";

impl Exposure {
    /// Returns `None` if the user may not run INFO.
    pub(crate) async fn read(node: &mut Node) -> Result<Option<Self>, Error> {
        match node.call(["INFO", "security"]).await {
            Ok(Reply::Bulk(text)) => Ok(Self::parse(&String::from_utf8_lossy(&text))),
            Ok(_) | Err(Error::Refused(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn parse(info: &str) -> Option<Self> {
        let field = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        let open_to = field("open_to")?.split(',').filter(|value| !value.is_empty());
        Some(Self {
            has_tls: field("tls")? == "yes",
            open_to: open_to.map(str::to_owned).collect(),
            has_broken_file: field("key_file_broken") == Some("1"),
        })
    }

    /// Returns a line about the node if it is open, or has a broken file.
    pub(crate) fn warning(&self, node: u64) -> Option<String> {
        if self.has_broken_file {
            return Some(format!("node {node} must not stop: {BROKEN_FILE}"));
        }
        let cure = if self.has_tls { "restart it without --allow" } else { "give it a --secret-file" };
        let open_to = self.open_to.join(",");
        (!open_to.is_empty()).then(|| format!("node {node} is open to {open_to}; to close it, {cure}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_open_nodes_get_a_warning() {
        let warning = |info| Exposure::parse(info).map(|exposure| exposure.warning(2));
        assert_eq!(warning(""), None);
        assert_eq!(warning("# Security\r\ntls:yes\r\nopen_to:\r\n"), Some(None));
        assert_eq!(
            warning("# Security\r\ntls:no\r\nopen_to:everyone\r\n").flatten().as_deref(),
            Some("node 2 is open to everyone; to close it, give it a --secret-file")
        );
    }
}
