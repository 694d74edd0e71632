//! The server from which keys are imported: its login, its kind, its databases and their names.
//!
//! Invariant: if the source may have keys that this connection cannot list, the import fails.

use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::limits::DATABASES;
use quorate_security::{DialError, Dialer, Login, OwnCertificate, SourceUrl, Target};
use tokio::time::{Instant, timeout};

use super::info::Info;
use super::key::now;
use super::library_keys::holds_ticks;
use super::pipeline::{Answer, Pipeline};
use crate::arguments::ImportArgs;
use crate::error::{CliError, REFUSED, UNAVAILABLE};

pub(super) const PASSWORD_VARIABLE: &str = "QUORATE_SOURCE_PASSWORD";
/// Some proxies accept SELECT with any number.
const PROBED_DATABASES_MAX: u32 = 4096;
/// The source may fill up, or lose its primary, during the import.
const INFO_INTERVAL: Duration = Duration::from_secs(1);
const PAGE_KEYS_MAX: usize = 2000;
/// What a listed key counts towards a batch.
const LISTED_KEY_BYTES: usize = 128;

#[derive(Debug)]
pub(super) struct Source {
    pipeline: Pipeline,
    address: String,
    database: u32,
    pub(super) info: Info,
    info_at: Instant,
    /// The keys that the source has evicted between the first INFO and the last one.
    pub(super) evicted_keys: u64,
    has_shown_keys: bool,
    pub(super) is_quorate: bool,
}

pub(super) fn refusal(command: &str, answer: &Answer) -> CliError {
    let text = match answer {
        Answer::Error(error) if error.starts_with("NOPERM") => {
            format!("the source refuses {command}: {error}; give its user +@read +select +info")
        }
        Answer::Error(error) => format!("the source refuses {command}: {error}"),
        _ => format!("the reply of the source to {command} is unexpected or too large"),
    };
    CliError::new(REFUSED, text)
}

fn is_missing_database(error: &str) -> bool {
    ["out of range", "invalid DB index", "in cluster mode"].iter().any(|text| error.contains(text))
}

fn unavailable(address: &str, why: impl Display) -> CliError {
    CliError::new(UNAVAILABLE, format!("cannot read the source {address}: {why}"))
}

async fn dial(url: &SourceUrl, args: &ImportArgs) -> Result<Pipeline, CliError> {
    let wants_tls = url.is_tls || args.source_tls_cert.is_some();
    let target = Target {
        addresses: vec![url.address.clone()],
        wants_tls: wants_tls || args.source_pinned_cert.is_some(),
        login: url.login.clone(),
        ca_file: args.source_ca_file.clone(),
        allows_plain_login: url.allows_plain_login,
        ..Target::default()
    };
    let mut dialer = match &args.source_pinned_cert {
        Some(path) => Dialer::pinning(path)?,
        None => Dialer::load(&target)?,
    };
    if let (Some(chain), Some(key)) = (&args.source_tls_cert, &args.source_tls_key) {
        dialer = dialer.with_certificate(OwnCertificate::read(chain, key)?);
    }
    let silence = Duration::from_millis(args.source_timeout);
    let why = match timeout(silence, dialer.dial(&url.address)).await {
        Ok(Ok(stream)) => return Ok(Pipeline::new(stream, silence)),
        Ok(Err(DialError::Untrusted(why))) if args.source_pinned_cert.is_some() => {
            format!("{why}; --source-pinned-cert needs the file that the source has as tls-cert-file")
        }
        // The advice after the semicolon is for nodes of Quorate.
        Ok(Err(DialError::Untrusted(why))) => {
            let why = why.split(';').next().unwrap_or_default();
            format!(
                "{why}; check its URL and --source-ca-file, or give its own certificate with --source-pinned-cert"
            )
        }
        Ok(Err(error)) => format!("{error}; check its URL"),
        Err(_) => format!("no connection within {silence:?}; check its URL, and whether it has TLS"),
    };
    Err(unavailable(&url.address, why))
}

impl Source {
    pub(super) async fn open(url: &SourceUrl, args: &ImportArgs) -> Result<Self, CliError> {
        let pipeline = dial(url, args).await?;
        let mut source = Self {
            pipeline,
            address: url.address.clone(),
            database: 0,
            info: Info::default(),
            info_at: now(),
            evicted_keys: 0,
            has_shown_keys: false,
            is_quorate: false,
        };
        source.greet(url.login.as_ref()).await.map_err(|mut error| {
            if error.exit == UNAVAILABLE {
                error.text += "; check the port, and whether it needs rediss:// or --source-tls-cert";
            }
            error
        })?;
        source.complete_info().await?;
        source.check_mode(args.one_node)?;
        source.check_is_ready()?;
        if source.info.is_evicting() && !args.full_source {
            let text = "the source is at its maxmemory, and would evict keys to make room for the import; raise its \
                        maxmemory by 16 MB, or accept the evictions with --full-source";
            return Err(CliError::new(REFUSED, text));
        }
        source.allow_reads_of_replica().await?;
        if source.info.has_no_touch() {
            // Otherwise all keys look recently used, and the source later evicts the wrong ones. A
            // user without this right may still import.
            source.call(&[b"CLIENT", b"NO-TOUCH", b"ON"]).await?;
        }
        Ok(source)
    }

    pub(super) fn push(&mut self, words: &[&[u8]]) {
        self.pipeline.push(words);
    }

    /// Sends the pushed commands, and returns one answer for each.
    pub(super) async fn exchange(&mut self) -> Result<Vec<Answer>, CliError> {
        self.pipeline.exchange().await.map_err(|error| unavailable(&self.address, error))
    }

    async fn call(&mut self, words: &[&[u8]]) -> Result<Answer, CliError> {
        self.push(words);
        Ok(self.exchange().await?.remove(0))
    }

    async fn greet(&mut self, login: Option<&Login>) -> Result<(), CliError> {
        let refused = |why| {
            let advice =
                format!("check the user in its URL, and the password there or in {PASSWORD_VARIABLE}");
            Err(CliError::new(REFUSED, format!("the source {why}; {advice}")))
        };
        if let Some(Login { user, password }) = login {
            // Before Redis 6, AUTH takes no user.
            let is_default = user == Login::DEFAULT_USER.as_bytes();
            let words: &[&[u8]] = if is_default { &[b"AUTH", password] } else { &[b"AUTH", user, password] };
            // The text is not shown, because the error for an unknown command quotes its arguments.
            match self.call(words).await? {
                Answer::Error(error)
                    if error.contains("without any password") || error.contains("no password is set") =>
                {
                    return refused("has no password");
                }
                Answer::Error(_) => return refused("refuses the login"),
                _ => {}
            }
        }
        match self.call(&[b"INFO"]).await? {
            Answer::Text(info) => self.info = Info(String::from_utf8_lossy(&info).into_owned()),
            Answer::Error(error) if error.starts_with("NOAUTH") => return refused("needs a login"),
            Answer::Error(error)
                if error.starts_with("DENIED") || error.contains("max number of clients") =>
            {
                return Err(refusal("the connection", &Answer::Error(error)));
            }
            _ => {}
        }
        Ok(())
    }

    /// Asks other commands for what INFO has not told.
    async fn complete_info(&mut self) -> Result<(), CliError> {
        self.is_quorate = self.info.field("quorate_node").is_some();
        // Every user may send HELLO, and versions without HELLO have no users.
        if self.info.mode().is_none()
            && let Answer::List(fields) = self.call(&[b"HELLO", b"2"]).await?
        {
            let field = |wanted: &str| {
                fields.chunks(2).find_map(|pair| match pair {
                    [Answer::Text(name), Answer::Text(value)] if name == wanted => str::from_utf8(value).ok(),
                    _ => None,
                })
            };
            let version = if field("server") == Some("valkey") { "valkey_version" } else { "redis_version" };
            for (in_hello, in_info) in [("mode", "redis_mode"), ("role", "role"), ("version", version)] {
                if let Some(value) = field(in_hello) {
                    self.info.add(in_info, value);
                }
            }
            // Quorate answers HELLO as Redis does. Redis lacks HELP, which Quorate cannot deny.
            self.is_quorate |= !matches!(self.call(&[b"HELP", b"FENCE"]).await?, Answer::Error(_));
        }
        if self.info.mode().is_none() && matches!(self.call(&[b"CLUSTER", b"INFO"]).await?, Answer::Text(_)) {
            self.info.add("redis_mode", "cluster");
        }
        // Only the reply of a replica has this form.
        if (self.info.field("role").is_none() || self.info.hides_link())
            && let Answer::List(role) = self.call(&[b"ROLE"]).await?
            && let [_, _, _, Answer::Text(link), _] = &role[..]
        {
            self.info.add("master_link_status", if link == "connected" { "up" } else { "down" });
        }
        Ok(())
    }

    /// A replica in a Redis Cluster otherwise answers each read with MOVED.
    async fn allow_reads_of_replica(&mut self) -> Result<(), CliError> {
        if self.info.mode() == Some("cluster")
            && self.info.field("role") != Some("master")
            && let Answer::Error(error) = self.call(&[b"READONLY"]).await?
        {
            let text =
                format!("the source refuses READONLY: {error}; give its user +readonly, or use its primary");
            return Err(CliError::new(REFUSED, text));
        }
        Ok(())
    }

    fn check_mode(&self, one_node: bool) -> Result<(), CliError> {
        let text = match self.info.mode() {
            Some("cluster") if !one_node => {
                "the source is a node of a Redis Cluster, and has only some of the keys; import from each \
                 primary with --one-node"
            }
            Some("sentinel") => "the source is a Sentinel, which has no keys; give the URL of its primary",
            _ => return Ok(()),
        };
        Err(CliError::new(REFUSED, text))
    }

    fn check_is_ready(&self) -> Result<(), CliError> {
        let text = if self.info.field("loading") == Some("1") {
            "the source is loading its keys; repeat the import when it is ready"
        } else if self.info.field("master_link_status") == Some("down") {
            "the source is a replica without a link to its primary, so it may lack keys; wait for the link, \
             or import from a primary"
        } else {
            return Ok(());
        };
        Err(CliError::new(REFUSED, text))
    }

    async fn renew_info(&mut self) -> Result<(), CliError> {
        let Some(before) = self.info.evicted_keys() else { return Ok(()) };
        self.info = match self.call(&[b"INFO"]).await? {
            Answer::Text(info) => Info(String::from_utf8_lossy(&info).into_owned()),
            other => return Err(refusal("INFO", &other)),
        };
        self.info_at = now();
        // After CONFIG RESETSTAT, the source counts from 0.
        let after = self.info.evicted_keys().unwrap_or(before);
        self.evicted_keys = self.evicted_keys.saturating_add(after.checked_sub(before).unwrap_or(after));
        self.check_is_ready()
    }

    /// Called after the last key. Fails if the source may have lacked keys.
    pub(super) async fn finish(&mut self) -> Result<(), CliError> {
        if self.info.hides_link() && !self.has_shown_keys {
            let text = "the source is a replica without keys, which may never have reached its primary; give its \
                        user +info, or import from the primary";
            return Err(CliError::new(REFUSED, text));
        }
        self.renew_info().await
    }

    /// Returns the databases that may have keys.
    pub(super) async fn databases(&mut self) -> Result<Vec<u32>, CliError> {
        let mut databases = vec![0];
        if let Some(keyspace) = self.info.keyspace() {
            databases.extend(keyspace.map(|(database, _)| database).filter(|&database| database > 0));
            return Ok(databases);
        }
        for database in 1..=PROBED_DATABASES_MAX {
            match self.call(&[b"SELECT", database.to_string().as_bytes()]).await? {
                Answer::Text(_) => self.database = database,
                Answer::Error(error) if is_missing_database(&error) => return Ok(databases),
                _ => break,
            }
            databases.push(database);
        }
        let text = "neither INFO nor SELECT shows the databases of the source; allow one of these commands, or \
                    name a database in its URL, as in redis://host/0";
        Err(CliError::new(REFUSED, text))
    }

    /// In Quorate, INFO covers only the replicas of one node, but SCAN covers all shards.
    /// Consumes the connection, because Quorate refuses all keys after a denied SELECT.
    pub(super) async fn databases_of_quorate(mut self) -> Result<Vec<u32>, CliError> {
        let mut databases = self.databases().await?;
        for database in (0_u32..).take(DATABASES) {
            if !databases.contains(&database)
                && let Answer::Text(_) = self.call(&[b"SELECT", database.to_string().as_bytes()]).await?
            {
                databases.push(database);
            }
        }
        databases.sort_unstable();
        Ok(databases)
    }

    /// Returns the answer if the source refuses the database.
    async fn try_select(&mut self, database: u32) -> Result<Option<Answer>, CliError> {
        if database != self.database {
            match self.call(&[b"SELECT", database.to_string().as_bytes()]).await? {
                Answer::Text(_) => self.database = database,
                other => return Ok(Some(other)),
            }
        }
        Ok(None)
    }

    /// Returns false if the source has no such database.
    pub(super) async fn select_if_exists(&mut self, database: u32) -> Result<bool, CliError> {
        match self.try_select(database).await? {
            None => Ok(true),
            Some(Answer::Error(error)) if is_missing_database(&error) => Ok(false),
            Some(other) => Err(refusal(&format!("SELECT {database}"), &other)),
        }
    }

    /// For a Quorate cluster: returns a topic that matches the pattern and has jobs.
    pub(super) async fn topic_with_jobs(
        &mut self,
        pattern: Option<&[u8]>,
    ) -> Result<Option<Bytes>, CliError> {
        let mut cursor = Bytes::from("0");
        loop {
            let mut words: Vec<&[u8]> = vec![b"QLIST", b"CURSOR", &cursor];
            words.extend(pattern.into_iter().flat_map(|pattern| [b"MATCH", pattern]));
            let answer = self.call(&words).await?;
            let page = if let Answer::List(page) = &answer { &page[..] } else { &[] };
            let [Answer::Text(next), Answer::List(topics)] = page else {
                let text = "the source does not list its topics, so jobs may stay behind; give its user +qlist, or \
                            accept that with --leave-jobs";
                return Err(CliError::new(REFUSED, text));
            };
            for topic in topics {
                if let Answer::List(fields) = topic
                    && let [_, Answer::Text(name), _, Answer::Int(1..), ..] = &fields[..]
                    && !holds_ticks(name)
                {
                    return Ok(Some(name.clone()));
                }
            }
            if next == "0" {
                return Ok(None);
            }
            cursor = next.clone();
        }
    }

    /// Returns the number of keys in the database, if the source tells it.
    pub(super) async fn select(&mut self, database: u32) -> Result<Option<u64>, CliError> {
        if let Some(answer) = self.try_select(database).await? {
            return Err(refusal(&format!("SELECT {database}"), &answer));
        }
        let Answer::Int(keys) = self.call(&[b"DBSIZE"]).await? else { return Ok(None) };
        self.has_shown_keys |= keys > 0;
        Ok(keys.try_into().ok())
    }

    /// Returns the next cursor, and different names. A later page may have some of them again.
    pub(super) async fn scan(
        &mut self,
        cursor: &[u8],
        pattern: Option<&[u8]>,
    ) -> Result<(Bytes, Vec<Bytes>), CliError> {
        if now() - self.info_at >= INFO_INTERVAL {
            self.renew_info().await?;
        }
        let count = (self.info.batch_bytes() / LISTED_KEY_BYTES).min(PAGE_KEYS_MAX).to_string();
        let mut words: Vec<&[u8]> = vec![b"SCAN", cursor, b"COUNT", count.as_bytes()];
        words.extend(pattern.into_iter().flat_map(|pattern| [b"MATCH", pattern]));
        let answer = self.call(&words).await?;
        if let Answer::List(page) = &answer
            && let [Answer::Text(cursor), names] = &page[..]
            && let Some(mut names) = texts(names)
        {
            names.sort_unstable();
            names.dedup();
            self.has_shown_keys |= !names.is_empty();
            return Ok((cursor.clone(), names));
        }
        Err(refusal("SCAN", &answer))
    }
}

pub(super) fn texts(answer: &Answer) -> Option<Vec<Bytes>> {
    let Answer::List(items) = answer else { return None };
    items.iter().map(|item| if let Answer::Text(text) = item { Some(text.clone()) } else { None }).collect()
}
