//! Opens the sockets of a client that is built without the feature `tls`.

use tokio::net::TcpStream;

use crate::error::{DialError, Error};
use crate::target::{Reach, Target};
use crate::url::Login;

/// A connection to a node.
pub type Stream = TcpStream;

/// Connects in plain text.
#[derive(Clone, Debug, Default)]
pub struct Dialer {
    login: Option<Login>,
    reach: Reach,
}

impl Dialer {
    /// Refuses a target that needs TLS, so that its password is never sent in plain text.
    pub fn load(target: &Target) -> Result<Dialer, Error> {
        if target.uses_tls() {
            return Err(Error(
                "this program is built without TLS; enable the feature tls of quorate-client".into(),
            ));
        }
        target.check_login()?;
        Ok(Dialer { login: target.login.clone(), reach: target.reach() })
    }

    /// Returns the arguments of the AUTH with which each connection begins.
    pub fn login(&self) -> Option<&Login> {
        self.login.as_ref()
    }

    /// Opens a socket to `host:port`. The caller limits the time.
    pub async fn dial(&self, address: &str) -> Result<Stream, DialError> {
        // The address may come from the cluster, and not from the target.
        self.reach.check(address).map_err(|error| DialError::Untrusted(error.0))?;
        let socket = TcpStream::connect(address).await.map_err(DialError::Io)?;
        socket.set_nodelay(true).map_err(DialError::Io)?;
        Ok(socket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_with_tls_is_refused() {
        let load = |url| Dialer::load(&Target::from_url(url).unwrap());
        assert!(load("quorates://app:password@node").unwrap_err().to_string().contains("feature tls"));
        assert!(load("quorate://app:password@localhost").unwrap().login().is_some());
    }
}
