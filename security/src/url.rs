//! The URL of a cluster: `quorates://user:password@host1,host2:7411`.
//!
//! Invariant: no error quotes a part of a URL. In a malformed one, any part may be the password.

use std::fmt;
use std::net::Ipv6Addr;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

use crate::error::Error;

/// Each scheme, whether it means TLS, and its default port. The URL of an application that also
/// uses a Redis client must name the same port for both.
const SCHEMES: [(&str, bool, u16); 4] =
    [("quorate", false, 7411), ("quorates", true, 7411), ("redis", false, 6379), ("rediss", true, 6379)];
/// All bytes but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The arguments of AUTH.
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    /// The name of the user.
    pub user: Vec<u8>,
    /// The password, which `Debug` does not show.
    pub password: Vec<u8>,
}

impl Login {
    /// The user of a login that consists of a password only.
    pub const DEFAULT_USER: &str = "default";

    fn parse(text: &str) -> Result<Login, &'static str> {
        let parts = text.split_once(':').filter(|(_, password)| !password.is_empty());
        let (user, password) = parts.ok_or("it has a login without a password")?;
        let user = if user.is_empty() { Login::DEFAULT_USER } else { user };
        let decode = |part| percent_decode_str(part).collect();
        Ok(Login { user: decode(user), password: decode(password) })
    }

    /// Returns `user:password`, escaped for a URL.
    pub fn to_url_part(&self) -> String {
        format!("{}:{}", percent_encode(&self.user, ESCAPED), percent_encode(&self.password, ESCAPED))
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("user", &String::from_utf8_lossy(&self.user)).finish_non_exhaustive()
    }
}

/// A URL that is not parsed yet, for a flag. The parser of flags would quote an invalid value.
#[derive(Clone)]
pub struct UrlText(pub(crate) String);

impl From<String> for UrlText {
    fn from(text: String) -> UrlText {
        UrlText(text)
    }
}

impl fmt::Debug for UrlText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UrlText").finish_non_exhaustive()
    }
}

/// The parts of a URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Url {
    pub(crate) is_tls: bool,
    pub(crate) login: Option<Login>,
    /// At least one `host:port`.
    pub(crate) addresses: Vec<String>,
}

impl Url {
    /// Parses a URL. `source` says in an error where the URL comes from.
    pub(crate) fn parse(source: &str, text: &str) -> Result<Url, Error> {
        Url::parse_parts(text.trim_start_matches('\u{feff}').trim()).map_err(|fault| {
            Error(format!("{source} is invalid: {fault}; write quorates://user:password@host1,host2:7411"))
        })
    }

    fn parse_parts(text: &str) -> Result<Url, String> {
        let (scheme, rest) = text.split_once("://").unwrap_or_default();
        let known = SCHEMES.iter().find(|(name, ..)| name.eq_ignore_ascii_case(scheme));
        let &(_, is_tls, port) = known.ok_or("it must begin with quorate://, or quorates:// for TLS")?;
        // The last `@` ends the login, so that a password may contain `@` and `/` unescaped.
        let (login, rest) = match rest.rsplit_once('@') {
            Some((login, rest)) => (Some(Login::parse(login)?), rest),
            None => (None, rest),
        };
        let (hosts, tail) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        // Database 0 is the only one.
        if !["", "/", "/0"].contains(&tail) {
            return Err("it may have no path and no options".to_owned());
        }
        let addresses = hosts.split(',').zip(1..).map(|(host, number)| {
            parse_address(host.trim(), port).map_err(|fault| format!("its address number {number} {fault}"))
        });
        Ok(Url { is_tls, login, addresses: addresses.collect::<Result<_, _>>()? })
    }
}

fn parse_address(text: &str, default_port: u16) -> Result<String, &'static str> {
    let host_end = if text.starts_with('[') { text.find(']').map(|at| at + 1) } else { text.find(':') };
    let (host, port) = text.split_at(host_end.unwrap_or(text.len()));
    if port.matches(':').count() > 1 {
        return Err("has several colons (an IPv6 address needs brackets: [::1]:7411)");
    }
    let is_valid = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(inner) => inner.parse::<Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b)),
    };
    if !is_valid {
        return Err("has no host name or IP address");
    }
    let port = match port {
        "" => Some(default_port),
        _ => port.strip_prefix(':').and_then(|digits| digits.parse().ok()).filter(|&port| port > 0),
    };
    Ok(format!("{host}:{}", port.ok_or("has a port that is no number from 1 to 65535")?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Url {
        Url::parse("the URL", text).unwrap()
    }

    fn login(user: &str, password: &[u8]) -> Option<Login> {
        Some(Login { user: user.into(), password: password.into() })
    }

    #[test]
    fn each_host_has_its_own_port_or_the_default() {
        for (text, is_tls, addresses) in [
            ("quorate://a", false, "a:7411"),
            ("quorates://a,b:7421,10.0.0.3/", true, "a:7411 b:7421 10.0.0.3:7411"),
            ("quorate://[::1],[fe80::2]:9", false, "[::1]:7411 [fe80::2]:9"),
            ("\u{feff} QUORATES://node_1.example, b:1\r\n", true, "node_1.example:7411 b:1"),
            ("redis://a/0", false, "a:6379"),
            ("rediss://a:7411", true, "a:7411"),
        ] {
            let addresses = addresses.split(' ').map(str::to_owned).collect();
            assert_eq!(parse(text), Url { is_tls, login: None, addresses });
        }
    }

    #[test]
    fn a_login_is_decoded() {
        assert_eq!(parse("quorate://app:word@a").login, login("app", b"word"));
        assert_eq!(parse("quorate://:word@a").login, login("default", b"word"));
        assert_eq!(parse("quorate://a%3Ab:%40%ff+@a").login, login("a:b", b"@\xff+"));
        assert_eq!(parse("quorate://app:a@b/c:d?e#,100%@a").login, login("app", b"a@b/c:d?e#,100%"));
    }

    #[test]
    fn every_login_survives_a_url() {
        let login = login("a:b@c", &(0..=255).collect::<Vec<u8>>()).unwrap();
        assert_eq!(parse(&format!("quorate://{}@a", login.to_url_part())).login, Some(login));
    }

    #[test]
    fn an_error_names_the_fault_and_never_the_password() {
        for (text, fault) in [
            ("", "must begin with"),
            ("app:hunter2@a", "must begin with"),
            ("hunter2://a", "must begin with"),
            ("quorate://", "number 1 has no host"),
            ("quorate://app:hunter2", "number 1 has a port"),
            ("quorate://app:x/hunter2", "no path"),
            ("quorate://hunter2@a", "without a password"),
            ("quorate://hunter2:@a", "without a password"),
            ("quorate://app:hunter2@a,", "number 2 has no host"),
            ("quorate://app:hunter2@a:0", "has a port"),
            ("quorate://app:hunter2@a:65536", "has a port"),
            ("quorate://app:hunter2@::1", "needs brackets"),
            ("quorate://app:hunter2@[::1", "has no host"),
            ("quorate://app:hunter2@[::1]7", "has a port"),
            ("quorate://app:hunter2@é", "has no host"),
            ("quorate://a/1", "no path"),
            ("quorate://a?password=hunter2", "no options"),
        ] {
            let error = Url::parse("the URL", text).unwrap_err().to_string();
            assert!(error.contains(fault) && !error.contains("hunter2"), "{text}: {error}");
        }
    }

    #[test]
    fn debug_output_has_no_password() {
        let text = "quorate://app:hunter2@a";
        assert_eq!(format!("{:?}", parse(text).login), r#"Some(Login { user: "app", .. })"#);
        assert_eq!(format!("{:?}", UrlText::from(text.to_owned())), "UrlText { .. }");
    }
}
