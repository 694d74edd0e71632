//! Where a client connects and how it logs in, from a URL, flags and environment variables.
//!
//! Invariants:
//! - If any source asks for TLS, then TLS is used. So a contradiction between sources never sends a
//!   password in plain text.
//! - Without TLS, a password leaves this machine only if the URL has `?tls=off`.

use std::ffi::OsString;
use std::net::IpAddr;
use std::path::PathBuf;

use crate::error::Error;
use crate::input::{self, CLIENT_PORT, LOOPBACK};
use crate::url::{Login, Preference, Url, UrlText};

const URL_VARIABLE: &str = "QUORATE_URL";
const CA_FILE_VARIABLE: &str = "QUORATE_CA_FILE";
const SECRET_FILE_VARIABLE: &str = "QUORATE_SECRET_FILE";

/// A cluster as a client sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Target {
    /// The client addresses of nodes, as `host:port`.
    pub addresses: Vec<String>,
    /// True if TLS is wanted also without a file. The CAs of the system are then trusted.
    pub wants_tls: bool,
    /// Without it, the client is root if it has the secret file, and otherwise sends no AUTH.
    pub login: Option<Login>,
    /// The CAs that are trusted, unless there is a secret file.
    pub ca_file: Option<PathBuf>,
    /// The file with the secret of the cluster.
    pub secret_file: Option<PathBuf>,
    /// The database of the keys.
    pub database: u8,
    /// Which of the nodes the client should use.
    pub preference: Preference,
    /// True if the login may go to other machines without TLS.
    pub allows_plain_login: bool,
    /// True if the Rust client does not check the feature level of the cluster.
    pub allows_previous_level: bool,
}

/// The addresses that a program has besides those of a URL, by their source. Each text is as it was
/// typed, and may be a list.
#[derive(Clone, Debug)]
pub enum Servers {
    /// They replace those of every URL.
    Flag(Vec<String>),
    /// They replace those of `QUORATE_URL`, but not those of `--url`.
    Variable(Vec<String>),
    /// They are used if there is no URL.
    Default(Vec<String>),
}

/// The flags of a program. Each has an environment variable, which counts if the flag is absent.
#[derive(Clone, Debug, Default)]
pub struct Flags {
    /// `--url`, or `QUORATE_URL`.
    pub url: Option<UrlText>,
    /// `--ca-file`, or `QUORATE_CA_FILE`.
    pub ca_file: Option<PathBuf>,
    /// `--secret-file`, or `QUORATE_SECRET_FILE`.
    pub secret_file: Option<PathBuf>,
}

impl Target {
    /// Parses `quorate://user:password@host1,host2:7411`, or `quorates://…` for TLS.
    pub fn from_url(text: &str) -> Result<Target, Error> {
        Url::parse("the URL", text).map(Target::from)
    }

    /// Combines the flags of a program with its environment variables.
    pub fn from_flags(flags: Flags, servers: Servers) -> Result<Target, Error> {
        Target::combine(flags, servers, |name| std::env::var_os(name))
    }

    fn combine(
        flags: Flags,
        servers: Servers,
        environment: impl Fn(&str) -> Option<OsString>,
    ) -> Result<Target, Error> {
        let variable =
            |name| environment(name).filter(|value| !input::trim(&value.to_string_lossy()).is_empty());
        let url = match (&flags.url, variable(URL_VARIABLE)) {
            (Some(UrlText(text)), _) => Some(Url::parse("--url", text)?),
            (None, Some(text)) => Some(Url::parse(URL_VARIABLE, &text.to_string_lossy())?),
            (None, None) => None,
        };
        let mut target = url.map(Target::from).unwrap_or_default();
        match servers {
            Servers::Flag(typed) => target.set_servers(&typed)?,
            Servers::Variable(typed) if input::list(&typed.join(",")).next().is_none() => {}
            Servers::Variable(typed) if flags.url.is_none() => target.set_servers(&typed)?,
            Servers::Default(typed) if target.addresses.is_empty() => target.set_servers(&typed)?,
            Servers::Variable(_) | Servers::Default(_) => {}
        }
        if target.addresses.is_empty() {
            target.addresses.push(format!("{LOOPBACK}:{CLIENT_PORT}"));
        }
        if flags.secret_file.is_some() && flags.url.is_none() {
            target.login = None;
        }
        // A node reads the same variable. So on its machine, the variable does not show that the
        // caller wants to be root.
        let inherited_secret = variable(SECRET_FILE_VARIABLE).filter(|_| target.login.is_none());
        let file = |name: &str, flag: Option<PathBuf>, variable: Option<OsString>| {
            let path = flag.or(variable.map(PathBuf::from)).map(input::path).transpose();
            path.map_err(|error| Error(format!("the {name}: {error}")))
        };
        target.secret_file = file("secret file", flags.secret_file, inherited_secret)?;
        target.ca_file = file("CA file", flags.ca_file, variable(CA_FILE_VARIABLE))?;
        Ok(target)
    }

    /// Replaces the addresses by typed ones, such as `a, b:7421` or `redis://a:7411`. A scheme may
    /// switch TLS on, but never off. They are used in their order.
    pub fn set_servers(&mut self, typed: &[String]) -> Result<(), Error> {
        let url = Url::parse_servers(&typed.join(","))
            .map_err(|fault| Error(format!("the list of servers is invalid: {fault}")))?;
        self.addresses = url.addresses;
        self.preference = Preference::First;
        self.wants_tls |= url.is_tls;
        Ok(())
    }

    /// Refuses a URL in the place of an address, because errors quote addresses.
    pub fn check_address(address: &str) -> Result<(), Error> {
        if address.contains('@') || address.contains("://") {
            return Err(Error(
                "an address must be host:port; give a URL with --url or QUORATE_URL, or in Rust to \
                 Connector::from_url"
                    .to_owned(),
            ));
        }
        Ok(())
    }

    /// Returns true if connections use TLS.
    pub fn uses_tls(&self) -> bool {
        self.wants_tls || self.ca_file.is_some() || self.secret_file.is_some()
    }

    /// Refuses a login that would go to another machine in plain text.
    pub fn check_login(&self) -> Result<(), Error> {
        self.addresses.iter().try_for_each(|address| self.reach().check(address))
    }

    pub(crate) fn reach(&self) -> Reach {
        let is_exposed = self.login.is_some() && !self.uses_tls() && !self.allows_plain_login;
        if is_exposed { Reach::ThisMachine } else { Reach::Anywhere }
    }
}

/// Where a client may connect with its login.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Reach {
    #[default]
    Anywhere,
    ThisMachine,
}

impl Reach {
    /// Resolves no name, because its answer may change before the connection.
    pub(crate) fn check(self, address: &str) -> Result<(), Error> {
        let host = host_of(address);
        let ip = host.parse().map(|ip: IpAddr| ip.to_canonical());
        let is_local = host.eq_ignore_ascii_case("localhost")
            || ip.is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified());
        if self == Reach::Anywhere || is_local {
            return Ok(());
        }
        Err(Error(
            "the password would go to another machine in plain text; use quorates:// or rediss:// for TLS, or add \
             ?tls=off to the URL if the network is safe"
                .to_owned(),
        ))
    }
}

/// Returns the host of `host:port` or of `[IPv6%zone]:port`.
pub(crate) fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_matches(['[', ']']).split('%').next().unwrap_or(host)
}

impl From<Url> for Target {
    fn from(Url { is_tls, login, addresses, database, options }: Url) -> Target {
        let database = database.unwrap_or(0).try_into().expect("`Url::parse` has checked the database");
        Target {
            allows_previous_level: false,
            addresses,
            wants_tls: is_tls,
            login,
            ca_file: None,
            secret_file: None,
            database,
            preference: options.preference,
            allows_plain_login: options.allows_plain_login,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const URL: (&str, &str) = (URL_VARIABLE, "quorates://app:word@variable:1");
    const SECRET: (&str, &str) = (SECRET_FILE_VARIABLE, "inherited");

    fn combine(flags: Flags, servers: Servers, variables: &[(&str, &str)]) -> Result<Target, Error> {
        let find = |name: &str| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| value.into());
        Target::combine(flags, servers, find)
    }

    fn url_flag(text: &str) -> Flags {
        Flags { url: Some(text.to_owned().into()), ..Flags::default() }
    }

    fn servers(source: fn(Vec<String>) -> Servers) -> Servers {
        source(vec!["server:1".to_owned()])
    }

    #[test]
    fn flags_choose_the_nodes_before_variables_and_servers_before_urls() {
        let nodes =
            |flags, source, variables: &[_]| combine(flags, servers(source), variables).unwrap().addresses;
        let flag = || url_flag("quorate://flag:1");
        assert_eq!(nodes(flag(), Servers::Flag, &[URL]), ["server:1"]);
        assert_eq!(nodes(flag(), Servers::Variable, &[URL]), ["flag:1"]);
        assert_eq!(nodes(Flags::default(), Servers::Variable, &[URL]), ["server:1"]);
        assert_eq!(nodes(Flags::default(), Servers::Default, &[URL]), ["variable:1"]);
        assert_eq!(nodes(Flags::default(), Servers::Default, &[(URL_VARIABLE, "")]), ["server:1"]);
    }

    #[test]
    fn the_url_gives_the_login_and_tls_for_other_nodes_too() {
        let target = combine(Flags::default(), servers(Servers::Flag), &[URL]).unwrap();
        assert!(target.uses_tls());
        assert_eq!(target.login.unwrap().user, b"app");
    }

    #[test]
    fn only_the_nodes_of_the_url_have_its_preference() {
        let preference = |source: fn(Vec<String>) -> Servers| {
            let flags = url_flag("quorate://a,b?prefer=leader");
            combine(flags, servers(source), &[]).unwrap().preference
        };
        assert_eq!(preference(Servers::Default), Preference::Leader);
        assert_eq!(preference(Servers::Flag), Preference::First);
    }

    #[test]
    fn only_the_flag_of_the_secret_file_overrides_the_login_of_the_variable() {
        let login = |flags, variables: &[_]| {
            let target = combine(flags, servers(Servers::Default), variables).unwrap();
            (target.login.is_some(), target.secret_file)
        };
        let secret_file = Some(PathBuf::from("flag"));
        assert_eq!(login(Flags::default(), &[SECRET]), (false, Some("inherited".into())));
        assert_eq!(login(Flags::default(), &[SECRET, URL]), (true, None));
        let flags = Flags { secret_file: secret_file.clone(), ..Flags::default() };
        assert_eq!(login(flags, &[SECRET, URL]), (false, secret_file.clone()));
        let flags = Flags { secret_file: secret_file.clone(), ..url_flag(URL.1) };
        assert_eq!(login(flags, &[]), (true, secret_file));
    }

    #[test]
    fn a_file_turns_tls_on() {
        let uses_tls = |variables: &[_]| {
            combine(url_flag("quorate://a"), servers(Servers::Default), variables).unwrap().uses_tls()
        };
        assert_eq!(
            [uses_tls(&[]), uses_tls(&[SECRET]), uses_tls(&[(CA_FILE_VARIABLE, "ca")])],
            [false, true, true]
        );
    }

    #[test]
    fn a_login_is_no_part_of_an_address() {
        let error = combine(Flags::default(), Servers::Flag(vec![URL.1.to_owned()]), &[]).unwrap_err();
        assert!(error.0.contains("--url") && !error.0.contains("word"), "{error}");
    }
}
