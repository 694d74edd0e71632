//! Shows the progress of an import, the keys that it skips, and its result.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_client::reply::Reply;
use serde_json::json;
use tokio::time::Instant;

use super::key::{Outcomes, Reason, now};
use crate::cells;
use crate::output::{Screen, json, json_line};
use crate::progress::Progress;

/// For each reason, the text names so many keys. JSON names all.
const NAMED_KEYS_MAX: usize = 20;
const SHOWN_NAME_BYTES: usize = 120;
/// The time between lines of progress if there is no terminal.
const NOTE_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Report<'a> {
    screen: &'a Screen,
    progress: Progress,
    noted_at: Instant,
    is_dry_run: bool,
    /// The database of the source that is being read.
    database: u32,
    totals: Outcomes,
    skipped: BTreeMap<&'static str, usize>,
    /// The keys of the cluster that the source lacks, and whether they are deleted.
    extra: usize,
    deletes_extra: bool,
    /// During the second pass, the number of keys that have changed since the first one.
    changed: Option<usize>,
}

impl<'a> Report<'a> {
    pub(super) fn new(screen: &'a Screen, is_dry_run: bool, deletes_extra: bool) -> Self {
        let (totals, skipped) = Default::default();
        Self {
            screen,
            progress: Progress::start(),
            noted_at: now(),
            is_dry_run,
            database: 0,
            totals,
            skipped,
            extra: 0,
            deletes_extra,
            changed: None,
        }
    }

    pub(super) fn begin_database(&mut self, database: u32, keys: Option<u64>) {
        self.database = database;
        let pass = if self.changed.is_some() { "comparing " } else { "" };
        self.progress.count(format!("{pass}database {database}"), "keys", keys);
    }

    /// From now on, `add` only counts the keys that the cluster does not have as the source has
    /// them.
    pub(super) fn begin_second_pass(&mut self) {
        self.changed = Some(0);
    }

    pub(super) fn changed(&self) -> usize {
        self.changed.unwrap_or(0)
    }

    pub(super) fn has_found_keys(&self) -> bool {
        self.totals.keys() > 0 || self.skipped() > 0
    }

    pub(super) fn extra(&self) -> usize {
        self.extra
    }

    /// Notes a key in this database of the cluster that the source lacks.
    pub(super) fn add_extra(&mut self, database: u8, name: Bytes) {
        self.extra += 1;
        let text = "the source lacks it";
        let line = if self.screen.is_json() {
            json_line(
                &json!({ "database": database, "key": json(&Reply::Bulk(name)), "reason": "extra", "text": text }),
            )
        } else if self.extra <= NAMED_KEYS_MAX {
            format!("extra key {} in database {database}: {text}", shown(&name))
        } else {
            return;
        };
        self.progress.suspend(|| self.screen.line(&line));
    }

    pub(super) fn add(&mut self, mut outcomes: Outcomes) {
        self.progress.advance(outcomes.keys());
        if let Some(changed) = &mut self.changed {
            *changed += outcomes.copied + outcomes.replaced + outcomes.skipped.len();
            return;
        }
        let skipped = outcomes.skipped.drain(..);
        let lines: Vec<String> =
            skipped.filter_map(|(name, reason)| self.count_skipped(name, &reason)).collect();
        if !lines.is_empty() {
            self.progress.suspend(|| self.screen.line(&lines.join("\n")));
        }
        self.totals.add(outcomes);
        if self.progress.is_hidden() && !self.screen.is_json() && now() - self.noted_at >= NOTE_INTERVAL {
            self.screen.note(&format!("in database {}; so far: {}", self.database, self.summary()));
            self.noted_at = now();
        }
    }

    /// Returns the line to print.
    fn count_skipped(&mut self, name: Bytes, reason: &Reason) -> Option<String> {
        let (database, word) = (self.database, reason.word());
        let count = self.skipped.entry(word).or_default();
        *count += 1;
        if self.screen.is_json() {
            let key = json(&Reply::Bulk(name));
            let line = json!({ "database": database, "key": key, "reason": word, "text": reason.text() });
            return Some(json_line(&line));
        }
        (*count <= NAMED_KEYS_MAX)
            .then(|| format!("skipped {} in database {database}: {}", shown(&name), reason.text()))
    }

    pub(super) fn skipped(&self) -> usize {
        self.skipped.values().sum()
    }

    fn summary(&self) -> String {
        let Outcomes { copied, replaced, equal, gone, .. } = self.totals;
        let (copy, replace) =
            if self.is_dry_run { ("to copy", "to replace") } else { ("copied", "replaced") };
        let reasons: Vec<String> =
            self.skipped.iter().map(|(word, count)| format!("{word}: {count}")).collect();
        let reasons = if reasons.is_empty() { String::new() } else { format!(" ({})", reasons.join(", ")) };
        format!(
            "{copied} {copy}, {replaced} {replace}, {equal} equal, {gone} gone, {} skipped{reasons}",
            self.skipped()
        )
    }

    pub(super) fn finish(self, is_complete: bool, source_evicted: u64) {
        let (summary, skipped) = (self.summary(), self.skipped());
        drop(self.progress);
        let Outcomes { copied, replaced, equal, gone, omitted, .. } = self.totals;
        if self.screen.is_json() {
            return self.screen.value(&json!({
                "copied": copied, "replaced": replaced, "equal": equal, "gone": gone, "skipped": skipped,
                "dry_run": self.is_dry_run, "complete": is_complete, "source_evicted": source_evicted,
                "omitted": omitted, "extra": self.extra, "changed": self.changed.unwrap_or(0),
            }));
        }
        self.screen.line(&format!("{}{summary}", if self.is_dry_run { "dry run: " } else { "" }));
        if omitted > 0 {
            self.screen
                .line(&format!("{omitted} omitted, because they belong to the source's jobs and libraries"));
        }
        if self.extra > 0 {
            let fate = match (self.deletes_extra, self.is_dry_run) {
                (false, _) => "kept",
                (true, true) => "to delete",
                (true, false) => "deleted",
            };
            self.screen.line(&format!("{} extra, {fate}", self.extra));
        }
        if source_evicted > 0 {
            self.screen.line(&format!("{source_evicted} evicted by the source"));
        }
        if self.skipped.values().chain([&self.extra]).any(|&count| count > NAMED_KEYS_MAX) {
            self.screen.note("for a list of all these keys, add --output json");
        }
    }
}

fn shown(name: &[u8]) -> String {
    let more = if name.len() > SHOWN_NAME_BYTES { "…" } else { "" };
    format!("{}{more}", cells::name(&name[..name.len().min(SHOWN_NAME_BYTES)]))
}
