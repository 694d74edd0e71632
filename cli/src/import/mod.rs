//! `quorate import`: copies strings and hashes from a running Redis or Valkey.
//!
//! The `source` lists names, page by page. The `reader` gets their values, while tasks of the
//! `writer` store earlier ones.
//!
//! Invariant: the source is only read. The exit code is 0 only if the cluster has the keys of the
//! source and no others, and no job stays behind, unless a flag accepts that. If the source may
//! have changed during the copy, a second pass compares all keys again.

mod extra_keys;
mod info;
mod key;
mod library_keys;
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
use quorate_client::{Client, Code, Connector, Error, Options};
use quorate_protocol::limits::DATABASES;
use quorate_security::SourceUrl;
use tokio::task::{JoinError, JoinSet};
use tokio::time::timeout;

use crate::arguments::{ExtraKeysAction, ImportArgs};
use crate::cells;
use crate::connection::Cluster;
use crate::ctrl_c::CtrlC;
use crate::error::{CliError, INTERRUPTED, REFUSED};
use crate::output::Screen;
use extra_keys::ExtraKeys;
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

const QUORATE_SOURCE_NOTE: &str = "\
the source is a Quorate cluster, and an import copies only its keys: no jobs, names, histories, topic settings, \
locks, users or scripts. The target has its own fencing tokens. To move all of it, use `quorate snapshot save` and \
`quorate-server restore`";

pub(crate) async fn run(
    cluster: &mut Cluster,
    screen: &Screen,
    args: &ImportArgs,
) -> Result<ExitCode, CliError> {
    let to_database = args.to_database.or(Some(cluster.database()).filter(|&database| database > 0));
    let url = source_url(args, to_database)?;
    let mut source = Source::open(&url, args).await?;
    if source.is_quorate {
        screen.note(QUORATE_SOURCE_NOTE);
    }
    let databases = match url.database {
        Some(database) => vec![database],
        None if source.is_quorate => Source::open(&url, args).await?.databases_of_quorate().await?,
        None => source.databases().await?,
    };
    let in_cluster =
        |from: u32| u8::try_from(from).ok().filter(|&database| usize::from(database) < DATABASES);
    let routes = |from: Vec<u32>| {
        Vec::from_iter(from.into_iter().map(|from| (from, to_database.or(in_cluster(from)))))
    };
    // A database that is empty in the source may have extra keys in the cluster.
    let searched = routes(url.database.map_or_else(|| (0..).take(DATABASES).collect(), |only| vec![only]));
    let copied = routes(databases);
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
        compares_only: args.dry_run,
        report: Report::new(screen, args.dry_run, args.extra_keys == ExtraKeysAction::Delete),
    };
    let mut ctrl_c = CtrlC::default();
    ctrl_c.catch();
    let result = ctrl_c.unless_pressed(import.copy_and_compare(&copied, &searched)).await;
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
    if source.info.hides_link() {
        screen.note("the source is a replica, and may lack keys: only INFO shows the link to its primary");
    }
    if !nodes.knows_evictions {
        screen.note("no node answers INFO for this user, so the import cannot detect evicted keys");
    }
}

/// A database of the source, and the one of the cluster that gets its keys, if there is one.
type Route = (u32, Option<u8>);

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
    compares_only: bool,
    report: Report<'a>,
}

impl Import<'_> {
    async fn copy_and_compare(&mut self, copied: &[Route], searched: &[Route]) -> Result<(), CliError> {
        let before = self.reader.source.info.write_marker();
        self.copy(copied).await?;
        let may_have_changed = before.is_none() || before != self.reader.source.info.write_marker();
        // After a skipped key, the import fails in any case.
        if may_have_changed && !self.args.dry_run && self.report.skipped() == 0 {
            self.compares_only = true;
            self.report.begin_second_pass();
            self.copy(copied).await?;
        }
        if self.args.extra_keys == ExtraKeysAction::Keep {
            return Ok(());
        }
        let client = self.connector.clone().database(0).connect().await?;
        let result = self.find_extra_keys(&client, searched).await;
        client.shutdown().await;
        result
    }

    async fn find_extra_keys(&mut self, client: &Client, routes: &[Route]) -> Result<(), CliError> {
        let deletes = self.args.extra_keys == ExtraKeysAction::Delete && !self.args.dry_run;
        for (from, to) in routes.iter().filter_map(|&(from, to)| Some((from, to?))) {
            match client.switch_database(to).await {
                // This user cannot have imported keys there.
                Err(error) if error.code() == Some(Code::NoPerm) => continue,
                result => result?,
            }
            let mut extra_keys = ExtraKeys::new(client, self.args.pattern.as_ref());
            while let Some(names) = extra_keys.next(&mut self.reader.source, from).await? {
                if deletes && !names.is_empty() {
                    if !self.report.has_found_keys() {
                        let text = "the source has none of the requested keys, so nothing is deleted; check its database and --match";
                        return Err(CliError::new(REFUSED, text));
                    }
                    client.del(names.clone()).await?;
                }
                names.into_iter().for_each(|name| self.report.add_extra(to, name));
            }
        }
        Ok(())
    }

    async fn copy(&mut self, routes: &[Route]) -> Result<(), CliError> {
        for &(from, to) in routes {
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

    async fn check_complete(&mut self, nodes: &Nodes) -> Result<(), CliError> {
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
        if self.report.changed() > 0 {
            losses.push(
                "keys have changed during the import; stop the programs that write them, and repeat the import \
                 with --replace",
            );
        }
        if self.report.extra() > 0 && self.args.extra_keys == ExtraKeysAction::Fail {
            losses.push(
                "the cluster has keys that the source lacks, maybe from an earlier import; add --extra-keys \
                 delete, or --extra-keys keep if other programs own them",
            );
        }
        let jobs = self.describe_jobs_left_behind().await;
        losses.extend(jobs.as_deref());
        if losses.is_empty() { Ok(()) } else { Err(CliError::new(REFUSED, losses.join(". Also, "))) }
    }

    async fn describe_jobs_left_behind(&mut self) -> Option<String> {
        if !self.reader.source.is_quorate || self.args.leave_jobs {
            return None;
        }
        Some(match self.reader.source.topic_with_jobs(self.args.pattern.as_deref()).await.transpose()? {
            Ok(topic) => format!(
                "the source has jobs that stay behind, for example in {}; let its workers finish them, or accept \
                 that with --leave-jobs",
                cells::name(&topic)
            ),
            Err(error) => error.text,
        })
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
            Writer { client, clock: self.clock, replaces: self.args.replace, is_dry_run: self.compares_only };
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
