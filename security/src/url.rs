//! The URL of a cluster: `quorates://user:password@host1,host2:7411/3?prefer=first`.
//!
//! Invariant: no error quotes a part of a URL. In a malformed one, any part may be the password.

use std::fmt;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

use crate::error::Error;
use crate::input::{self, CLIENT_PORT, Endpoint, LOOPBACK};

/// Each scheme, whether it means TLS, and its default port. The URL of an application that also
/// uses a Redis client must name the same port for both.
const SCHEMES: [(&str, bool, u16); 4] = [
    ("quorate", false, CLIENT_PORT),
    ("quorates", true, CLIENT_PORT),
    ("redis", false, 6379),
    ("rediss", true, 6379),
];
/// The further schemes of a server from which keys are imported.
const VALKEY_SCHEMES: [(&str, &str); 2] = [("valkey", "redis"), ("valkeys", "rediss")];
/// The number of databases of a cluster.
const DATABASES: u32 = 16;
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

    /// `other_password` counts if the text has none.
    fn parse(text: &str, other_password: Option<Vec<u8>>) -> Result<Login, &'static str> {
        let (user, password) = text.split_once(':').unwrap_or((text, ""));
        let user = if user.is_empty() { Login::DEFAULT_USER } else { user };
        let decode = |part| percent_decode_str(part).collect();
        let password = if password.is_empty() { other_password } else { Some(decode(password)) };
        Ok(Login { user: decode(user), password: password.ok_or("it has a login without a password")? })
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
    pub(crate) database: Option<u32>,
    pub(crate) options: Options,
}

/// The node that a client uses, which the URL option `prefer` selects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Preference {
    /// Without the option: `Leader` in a cluster with one shard, and otherwise `First`.
    #[default]
    Automatic,
    /// The leader of shard 0, if it is near.
    Leader,
    /// The first node that answers.
    First,
}

/// What follows the `?` of a URL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Options {
    pub(crate) preference: Preference,
    /// `tls=off`.
    pub(crate) allows_plain_login: bool,
}

/// The URL of a Redis or Valkey server from which keys are imported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceUrl {
    /// True for `rediss://` and `valkeys://`.
    pub is_tls: bool,
    /// The arguments of AUTH.
    pub login: Option<Login>,
    /// `host:port`.
    pub address: String,
    /// Such a server may have more databases than a cluster.
    pub database: Option<u32>,
    /// True for `?tls=off`.
    pub allows_plain_login: bool,
}

impl SourceUrl {
    /// Parses a URL. `password` counts if the URL has none.
    pub fn parse(text: &UrlText, password: Option<Vec<u8>>) -> Result<SourceUrl, Error> {
        let invalid = |fault: &str| {
            Error(format!("the URL of the source is invalid: {fault}; write redis://user:password@host:6379"))
        };
        let (typed, rest) = input::trim(&text.0).split_once("://").unwrap_or_default();
        let is_typed = |name: &str| name.eq_ignore_ascii_case(typed);
        let (_, scheme) =
            VALKEY_SCHEMES.iter().find(|(valkey, redis)| is_typed(valkey) || is_typed(redis)).ok_or_else(
                || invalid("it must begin with redis:// or valkey://, or rediss:// or valkeys:// for TLS"),
            )?;
        let after_login = rest.rsplit_once('@').map_or(rest, |(_, after)| after);
        if after_login.split_once('?').is_some_and(|(_, options)| options != "tls=off") {
            return Err(invalid(
                "it may have no options but ?tls=off, and no path but the number of a database, such as /1",
            ));
        }
        let Url { is_tls, login, addresses, database, options } =
            Url::parse_parts(&format!("{scheme}://{rest}"), password).map_err(|fault| invalid(&fault))?;
        let [address] = addresses.try_into().map_err(|_| invalid("it has several hosts"))?;
        Ok(SourceUrl { is_tls, login, address, database, allows_plain_login: options.allows_plain_login })
    }
}

impl Url {
    /// Parses a URL. `source` says in an error where the URL comes from.
    pub(crate) fn parse(source: &str, text: &str) -> Result<Url, Error> {
        let url = Url::parse_parts(input::trim(text), None).and_then(|url| match url.database {
            Some(DATABASES..) => Err(format!("its database must be from /0 to /{}", DATABASES - 1)),
            _ => Ok(url),
        });
        url.map_err(|fault| {
            Error(format!("{source} is invalid: {fault}; write quorates://user:password@host1,host2:7411"))
        })
    }

    fn parse_parts(text: &str, password: Option<Vec<u8>>) -> Result<Url, String> {
        let (is_tls, port, rest) =
            split_scheme(text).ok_or("it must begin with quorate://, or quorates:// for TLS")?;
        // The last `@` ends the login, so that a password may contain `@` and `/` unescaped.
        let (login, rest) = match rest.rsplit_once('@') {
            Some((login, rest)) => (Some(Login::parse(login, password)?), rest),
            None => (Login::parse("", password).ok(), rest),
        };
        let (hosts, tail) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        let (path, options) = split_options(tail)?;
        if is_tls && options.allows_plain_login {
            return Err("its scheme asks for TLS, but it has the option tls=off".to_owned());
        }
        let database = parse_database(path)?;
        // In a URL, the brackets are required.
        if input::list(hosts).any(|host| !host.starts_with('[') && host.matches(':').count() > 1) {
            return Err(
                "an address has several colons (an IPv6 address needs brackets: [::1]:7411)".to_owned()
            );
        }
        let addresses = input::list(hosts).zip(1..).map(|(host, number)| {
            parse_address(host, port).map_err(|fault| format!("its address number {number} {fault}"))
        });
        let addresses = addresses.collect::<Result<Vec<_>, _>>()?;
        if addresses.is_empty() {
            return Err("it has no host".to_owned());
        }
        Ok(Url { is_tls, login, addresses, database, options })
    }

    /// Parses a list of client addresses. An address may lack its port. It may have a scheme, which
    /// then also counts for the addresses behind it. Ports alone name nodes on this machine.
    pub(crate) fn parse_servers(text: &str) -> Result<Url, String> {
        if text.contains('@') {
            return Err("it has a login; give a URL with --url or QUORATE_URL".to_owned());
        }
        let (mut is_tls, mut default_port, mut endpoints) = (false, CLIENT_PORT, Vec::new());
        for (item, number) in input::list(text).zip(1..) {
            let mut address = input::without_scheme(item, &[]);
            if let Some((has_tls, port, rest)) = split_scheme(item) {
                (is_tls, default_port, address) = (is_tls || has_tls, port, rest);
            }
            if let Some(slash) = address.find('/')
                && let Ok(Some(1..)) = parse_database(&address[slash..])
            {
                return Err("it names a database; give a URL with --url or QUORATE_URL".to_owned());
            }
            let endpoint = Endpoint::parse(address.strip_suffix("/0").unwrap_or(address));
            let name =
                if text.contains("://") { format!("address number {number}") } else { input::quoted(item) };
            endpoints.push((endpoint.map_err(|fault| format!("{name} {fault}"))?, default_port));
        }
        if endpoints.is_empty() {
            return Err("it is empty; write HOST:PORT".to_owned());
        }
        // In `db 7421` and `db:7411,7421`, the port was not meant for this machine.
        if endpoints.iter().any(|(endpoint, _)| endpoint.host.is_empty() != endpoints[0].0.host.is_empty()) {
            return Err("it has a port without a host; write each address as HOST:PORT".to_owned());
        }
        let addresses = endpoints.into_iter().map(|(Endpoint { host, port }, default_port)| {
            Endpoint { host: if host.is_empty() { LOOPBACK } else { host }, port }.with_port(default_port)
        });
        Ok(Url {
            is_tls,
            login: None,
            addresses: addresses.collect(),
            database: None,
            options: Options::default(),
        })
    }
}

/// Returns whether the scheme of a URL means TLS, its default port, and the text behind it.
fn split_scheme(text: &str) -> Option<(bool, u16, &str)> {
    let (scheme, rest) = text.split_once("://")?;
    let &(_, is_tls, port) = SCHEMES.iter().find(|(name, ..)| name.eq_ignore_ascii_case(scheme))?;
    Some((is_tls, port, rest))
}

/// Splits what follows the hosts of a URL into the path and the options.
fn split_options(tail: &str) -> Result<(&str, Options), &'static str> {
    let mut options = Options::default();
    let Some((path, query)) = tail.split_once('?') else { return Ok((tail, options)) };
    for option in query.split('&') {
        match option.split_once('=').unwrap_or((option, "")) {
            ("prefer", "leader") => options.preference = Preference::Leader,
            ("prefer", "first") => options.preference = Preference::First,
            ("prefer", _) => return Err("its option prefer must be leader or first"),
            ("tls", "off") => options.allows_plain_login = true,
            _ => {
                return Err(
                    "it may have no options but ?prefer and ?tls=off; a database is a path, such as /1",
                );
            }
        }
    }
    Ok((path, options))
}

/// Reads the path of a URL.
fn parse_database(tail: &str) -> Result<Option<u32>, &'static str> {
    if ["", "/"].contains(&tail) {
        return Ok(None);
    }
    let digits = tail.strip_prefix('/').filter(|digits| digits.bytes().all(|byte| byte.is_ascii_digit()));
    let database = digits.and_then(|digits| digits.parse().ok());
    database.map(Some).ok_or("it may have no path but the number of a database, such as /1")
}

fn parse_address(text: &str, default_port: u16) -> Result<String, &'static str> {
    let endpoint = Endpoint::parse(text)?;
    if endpoint.host.is_empty() {
        return Err("has no host name or IP address");
    }
    if endpoint.port.is_some_and(|port| port.parse() == Ok(0_u16)) {
        return Err("has a port that is not a number from 1 to 65535");
    }
    Ok(endpoint.with_port(default_port))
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
            ("redis://a,/0", false, "a:6379"),
            ("rediss://a:7411", true, "a:7411"),
        ] {
            let addresses = addresses.split(' ').map(str::to_owned).collect();
            let database = text.ends_with("/0").then_some(0);
            assert_eq!(
                parse(text),
                Url { is_tls, login: None, addresses, database, options: Options::default() }
            );
        }
    }

    #[test]
    fn the_option_follows_the_hosts_or_the_database() {
        for (text, database) in
            [("quorate://a,b?prefer=leader", None), ("quorate://a,b/3?prefer=leader", Some(3))]
        {
            let url = parse(text);
            assert_eq!(
                (url.addresses.len(), url.database, url.options.preference),
                (2, database, Preference::Leader)
            );
        }
    }

    #[test]
    fn servers_may_lack_a_port_or_have_a_scheme() {
        for (text, is_tls, addresses) in [
            ("a:1, b:2, ", false, "a:1 b:2"),
            ("localhost ::1 ::1:9", false, "localhost:7411 [::1]:7411 ::1:9"),
            (":1,2", false, "127.0.0.1:1 127.0.0.1:2"),
            ("redis://a:7411/0", false, "a:7411"),
            ("tcp://a:1,REDIS://b/,c", false, "a:1 b:6379 c:6379"),
            ("quorates://a,quorate://b", true, "a:7411 b:7411"),
        ] {
            let addresses = addresses.split(' ').map(str::to_owned).collect();
            let expected =
                Url { is_tls, login: None, addresses, database: None, options: Options::default() };
            assert_eq!(Url::parse_servers(text), Ok(expected));
        }
        for text in [" ,", "db 7421", "http://a:1", "redis://a/1", "redis://app:x,hunter2!", "app:hunter2@a"]
        {
            assert!(Url::parse_servers(text).is_err_and(|error| !error.contains("hunter2")), "{text}");
        }
    }

    #[test]
    fn a_source_has_any_database_and_may_get_its_password_from_elsewhere() {
        let source = |text: &str| SourceUrl::parse(&text.to_owned().into(), Some(b"%40".into()));
        let expected = SourceUrl {
            is_tls: true,
            login: login("app", b"%40"),
            address: "a:6379".into(),
            database: Some(300),
            allows_plain_login: false,
        };
        assert_eq!(source("valkeys://app@a/300").unwrap(), expected);
        assert_eq!(source("redis://a").unwrap().login, login("default", b"%40"));
        assert_eq!(source("redis://:own@a").unwrap().login, login("default", b"own"));
        for text in ["a:6379", "quorate://a", "redis://a,b", "redis://a?db=1", "redis://a?prefer=leader"] {
            assert!(source(text).is_err(), "{text}");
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
            ("quorate://", "it has no host"),
            ("quorate://app:hunter2", "number 1 has a port"),
            ("quorate://app:x/hunter2", "no path"),
            ("quorate://hunter2@a", "without a password"),
            ("quorate://hunter2:@a", "without a password"),
            ("quorate://app:hunter2@a,:1", "number 2 has no host"),
            ("quorate://app:hunter2@a:0", "has a port"),
            ("quorate://app:hunter2@a:65536", "has a port"),
            ("quorate://app:hunter2@::1", "needs brackets"),
            ("quorate://app:hunter2@[::1", "has no host"),
            ("quorate://app:hunter2@[::1]7", "has no host"),
            ("quorate://app:hunter2@é", "has no host"),
            ("quorate://a/16", "from /0 to /15"),
            ("quorate://a/+1", "such as /1"),
            ("quorate://a/1/2", "such as /1"),
            ("quorate://a?db=1", "such as /1"),
            ("quorate://a?password=hunter2", "no options"),
            ("quorate://a?prefer=leader&password=hunter2", "no options"),
            ("quorate://a?prefer=hunter2", "leader or first"),
            ("quorate://a/1?prefer", "leader or first"),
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
