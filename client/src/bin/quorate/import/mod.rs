//! `quorate import`: copies strings and hashes from a running Redis or Valkey.
//!
//! The `source` lists names, page by page. The `reader` gets their values, while tasks of the
//! `writer` store earlier ones.
//!
//! Invariant: the source is only read. The exit code is 0 only if each listed key is in the
//! cluster, or has expired or was deleted in the source.

mod info;
mod key;
mod nodes;
mod pipeline;
mod reader;
mod report;
mod source;
mod writer;

use std::mem::take;
use std::os::unix::ffi::OsStringExt as _;
use std::process::ExitCode;
use std::time::Duration;

use bytes::Bytes;
use quorate_client::{Connector, Error, Options};
use quorate_protocol::limits::DATABASES;
use quorate_security::SourceUrl;
use tokio::task::{JoinError, JoinSet};
use tokio::time::timeout;

use crate::arguments::ImportArgs;
use crate::connection::Cluster;
use crate::ctrl_c::CtrlC;
use crate::error::{CliError, INTERRUPTED, REFUSED};
use crate::output::Screen;
use key::{Key, Outcomes, Reason};
use nodes::{Clock, Nodes};
use reader::Reader;
use report::Report;
use source::{PASSWORD_VARIABLE, Source};
use writer::Writer;

/// The batches that are written at a time, and the size of their values.
const WRITES_MAX: usize = 16;
const WRITES_BYTES_MAX: usize = 8 << 20;
/// How often a key is read if it changes in between.
const READS_MAX: usize = 5;
/// How long the import waits for a cluster without a leader.
const OUTAGE_MAX: Duration = Duration::from_secs(30);
/// A write gets the time that a link with this many bytes per second needs.
const LINK_RATE_MIN: usize = 32 << 10;

const QUORATE_SOURCE_WARNING: &str = "\
warning: the source is a Quorate cluster, and an import copies only its keys
  It leaves out, and does not count as skipped: jobs with their steps and inboxes, dead letters, job names,
  deduplication IDs, histories, topic settings, consumer groups, locks, users and scripts.
  The target has its own fencing tokens, key versions and job ids, which may be lower than the source's.
  A new job can then get the copied result of an old job, so give a --match that omits *:result:* keys.
  To move the data and keep the tokens rising, use `quorate snapshot save` and `quorate-server restore`.
  A restore keeps the number of shards; to get more, see docs/operating/scaling.md";

pub(crate) async fn run(
    cluster: &mut Cluster,
    screen: &Screen,
    args: &ImportArgs,
) -> Result<ExitCode, CliError> {
    let to_database = args.to_database.or(Some(cluster.database()).filter(|&database| database > 0));
    let url = source_url(args, to_database)?;
    let mut source = Source::open(&url, args).await?;
    if source.is_quorate {
        screen.note(QUORATE_SOURCE_WARNING);
    }
    let databases = match url.database {
        Some(database) => vec![database],
        None if source.is_quorate => Source::open(&url, args).await?.databases_of_quorate().await?,
        None => source.databases().await?,
    };
    let nodes = Nodes::find(cluster).await?;
    note_missing_checks(&source, &nodes, screen);
    let options = Options { timeout: None, retry: OUTAGE_MAX, ..Options::default() };
    let mut import = Import {
        args,
        connector: cluster.connector().clone().addresses(cluster.servers()).options(options),
        clock: nodes.clock().await?,
        reader: Reader::new(source),
        writer: None,
        writes: JoinSet::new(),
        writes_bytes: 0,
        report: Report::new(screen, args.dry_run),
    };
    let mut ctrl_c = CtrlC::default();
    ctrl_c.catch();
    let result = ctrl_c.unless_pressed(import.copy(&databases, to_database)).await;
    let result = match result.unwrap_or_else(|| Err(CliError::new(INTERRUPTED, "interrupted"))) {
        Ok(()) => import.check_complete(&nodes).await,
        Err(error) => {
            Err(CliError { text: error.text + "; the import is incomplete, and can be repeated", ..error })
        }
    };
    import.report.finish(result.is_ok(), import.reader.source.evicted_keys);
    result.map(|()| ExitCode::SUCCESS)
}

fn source_url(args: &ImportArgs, to_database: Option<u8>) -> Result<SourceUrl, CliError> {
    if !args.surplus.is_empty() {
        return Err(CliError::usage("give one source; name the cluster with --url or QUORATE_URL"));
    }
    let password = std::env::var_os(PASSWORD_VARIABLE).filter(|password| !password.is_empty());
    let url = SourceUrl::parse(&args.source, password.map(|password| password.into_vec()))?;
    match (url.database, to_database) {
        (None, Some(database)) => Err(CliError::usage(format!(
            "to copy into database {database}, name one database of the source, as in redis://host/0; to copy \
             all, name none in the URL of the cluster or with --to-database"
        ))),
        _ => Ok(url),
    }
}

/// Says what the import cannot check.
fn note_missing_checks(source: &Source, nodes: &Nodes, screen: &Screen) {
    if source.info.evicted_keys().is_none() {
        screen.note(
            "the source does not report its memory usage, so the import reads in small batches, and cannot \
             detect keys that the source evicts; give its user +info",
        );
    }
    if source.info.is_evicting() {
        screen.note(
            "the source is at its maxmemory and evicts keys, maybe also for this connection, which the import \
             cannot count; raise its maxmemory",
        );
    }
    if source.info.hides_link() {
        screen.note("the source is a replica, and may lack keys: only INFO shows the link to its primary");
    }
    if !nodes.knows_evictions {
        screen.note("no node answers INFO for this user, so the import cannot detect evicted keys");
    }
}

/// The end of a batch.
struct Written {
    bytes: usize,
    outcomes: Outcomes,
    result: Result<(), Error>,
}

struct Import<'a> {
    args: &'a ImportArgs,
    connector: Connector,
    clock: Clock,
    reader: Reader,
    /// For the present database, from its first key on.
    writer: Option<Writer>,
    writes: JoinSet<Written>,
    writes_bytes: usize,
    report: Report<'a>,
}

impl Import<'_> {
    async fn copy(&mut self, databases: &[u32], to_database: Option<u8>) -> Result<(), CliError> {
        for &from in databases {
            let to =
                to_database.or(u8::try_from(from).ok().filter(|&database| usize::from(database) < DATABASES));
            let mut result = self.copy_database(from, to).await;
            // Also after an error, so that the report counts what was written.
            while !self.writes.is_empty() {
                result = result.and(self.finish_write().await);
            }
            if let Some(writer) = self.writer.take() {
                writer.client.shutdown().await;
            }
            result?;
        }
        self.reader.source.finish().await
    }

    async fn check_complete(&self, nodes: &Nodes) -> Result<(), CliError> {
        let mut losses = Vec::new();
        if self.reader.source.evicted_keys > 0 {
            losses.push(
                "the source has evicted keys during the import, so the copy may lack them; raise its maxmemory \
                 before the next import",
            );
        }
        if !self.args.dry_run && nodes.have_evicted().await {
            losses.push(
                "the cluster has evicted keys during the import, so copied keys may be missing; raise \
                 --store-max-memory, and repeat the import",
            );
        }
        if self.report.skipped() > 0 {
            losses.push("some keys cannot be copied; the output names them and says why");
        }
        if losses.is_empty() { Ok(()) } else { Err(CliError::new(REFUSED, losses.join(". Also, "))) }
    }

    async fn copy_database(&mut self, from: u32, to: Option<u8>) -> Result<(), CliError> {
        let (keys, pattern) = (self.reader.source.select(from).await?, self.args.pattern.as_deref());
        self.report.begin_database(from, keys.filter(|_| pattern.is_none()));
        let mut cursor = Bytes::from("0");
        loop {
            let (next, names) = self.reader.source.scan(&cursor, pattern).await?;
            match to {
                Some(to) => self.copy_page(names, to).await?,
                None => names.into_iter().for_each(|name| self.reader.skip(name, Reason::Database)),
            }
            self.report.add(take(&mut self.reader.outcomes));
            self.count_finished_writes()?;
            if next == "0" {
                return Ok(());
            }
            cursor = next;
        }
    }

    async fn copy_page(&mut self, mut names: Vec<Bytes>, to: u8) -> Result<(), CliError> {
        for _ in 0..READS_MAX {
            for group in self.reader.measure(names).await? {
                let writer = self.writer(to).await?;
                for batch in writer.batches(self.reader.read(group).await?) {
                    self.start_write(writer.clone(), batch).await?;
                }
            }
            names = take(&mut self.reader.changed);
            if names.is_empty() {
                break;
            }
        }
        names.into_iter().for_each(|name| self.reader.skip(name, Reason::Changing));
        Ok(())
    }

    async fn writer(&mut self, database: u8) -> Result<Writer, Error> {
        if let Some(writer) = &self.writer {
            return Ok(writer.clone());
        }
        let client = self.connector.clone().database(database).connect().await?;
        let writer =
            Writer { client, clock: self.clock, replaces: self.args.replace, is_dry_run: self.args.dry_run };
        Ok(self.writer.insert(writer).clone())
    }

    async fn start_write(&mut self, writer: Writer, batch: Vec<Key>) -> Result<(), CliError> {
        self.count_finished_writes()?;
        let bytes = batch.iter().map(|key| key.value.bytes()).sum();
        while self.writes.len() >= WRITES_MAX
            || (!self.writes.is_empty() && self.writes_bytes + bytes > WRITES_BYTES_MAX)
        {
            self.finish_write().await?;
        }
        self.writes_bytes += bytes;
        let limit = 2 * OUTAGE_MAX + Duration::from_secs((self.writes_bytes / LINK_RATE_MIN) as u64);
        let late = move |_| Err(Error::InDoubt(format!("the cluster has not responded for {limit:?}")));
        self.writes.spawn(async move {
            let mut outcomes = Outcomes::default();
            let result = timeout(limit, writer.write(&batch, &mut outcomes)).await.unwrap_or_else(late);
            Written { bytes, outcomes, result }
        });
        Ok(())
    }

    async fn finish_write(&mut self) -> Result<(), CliError> {
        self.writes.join_next().await.map_or(Ok(()), |written| self.count(written))
    }

    fn count_finished_writes(&mut self) -> Result<(), CliError> {
        while let Some(written) = self.writes.try_join_next() {
            self.count(written)?;
        }
        Ok(())
    }

    fn count(&mut self, written: Result<Written, JoinError>) -> Result<(), CliError> {
        let Written { bytes, outcomes, result } =
            written.map_err(|error| CliError::internal(error.to_string()))?;
        self.writes_bytes -= bytes;
        self.report.add(outcomes);
        Ok(result?)
    }
}
