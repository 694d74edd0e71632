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
}

impl<'a> Report<'a> {
    pub(super) fn new(screen: &'a Screen, is_dry_run: bool) -> Self {
        let (totals, skipped) = Default::default();
        Self {
            screen,
            progress: Progress::start(),
            noted_at: now(),
            is_dry_run,
            database: 0,
            totals,
            skipped,
        }
    }

    pub(super) fn begin_database(&mut self, database: u32, keys: Option<u64>) {
        self.database = database;
        self.progress.count(format!("database {database}"), "keys", keys);
    }

    pub(super) fn add(&mut self, mut outcomes: Outcomes) {
        self.progress.advance(outcomes.keys());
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
        (*count <= NAMED_KEYS_MAX).then(|| {
            let shown = cells::name(&name[..name.len().min(SHOWN_NAME_BYTES)]);
            let more = if name.len() > SHOWN_NAME_BYTES { "…" } else { "" };
            format!("skipped {shown}{more} in database {database}: {}", reason.text())
        })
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
        let Outcomes { copied, replaced, equal, gone, .. } = self.totals;
        if self.screen.is_json() {
            return self.screen.value(&json!({
                "copied": copied, "replaced": replaced, "equal": equal, "gone": gone, "skipped": skipped,
                "dry_run": self.is_dry_run, "complete": is_complete, "source_evicted": source_evicted,
            }));
        }
        self.screen.line(&format!("{}{summary}", if self.is_dry_run { "dry run: " } else { "" }));
        if source_evicted > 0 {
            self.screen.line(&format!("{source_evicted} evicted by the source"));
        }
        if self.skipped.values().any(|&count| count > NAMED_KEYS_MAX) {
            self.screen.note("for a list of all skipped keys, add --output json");
        }
    }
}
