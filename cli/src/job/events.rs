//! Prints the history of a job, or says why it has none.

use quorate_client::reply::Reply;
use quorate_inspection::{HistorySetting, JobEvents, first_line, turn_on_history};

use crate::cells::{self, name_in};
use crate::fields::{bytes_in, number_in};
use crate::hints::Hints;
use crate::output::{Screen, drop_empty_columns, heading};

const REASON_COLUMNS: usize = 60;

pub(super) fn print(screen: &Screen, history: &JobEvents) {
    if history.events.is_empty() {
        return;
    }
    let names = heading(&["time", "event", "group", "attempt", "worker", "ran for", "reason"]);
    let mut table = Vec::from_iter([names].into_iter().chain(history.events.iter().map(row)));
    drop_empty_columns(&mut table, &["worker", "reason"]);
    screen.line("");
    screen.table(&table);
}

fn row(event: &Reply) -> Vec<String> {
    let [started, ended] = ["started_at", "ended_at"].map(|name| number_in(event, name));
    vec![
        cells::time(ended),
        name_in(event, "outcome"),
        name_in(event, "group"),
        cells::number(number_in(event, "attempt").filter(|attempt| *attempt > 0)),
        name_in(event, "worker"),
        cells::duration(ended.zip(started).map(|(ended, started)| ended.saturating_sub(started))),
        cells::start(first_line(bytes_in(event, "reason")), REASON_COLUMNS),
    ]
}

/// Says why events may be missing.
pub(super) fn explain(hints: &Hints<'_>, topic: &[u8], history: &JobEvents) {
    match &history.setting {
        _ if hints.screen.is_json() => {}
        HistorySetting::On if history.has_more => {
            hints.screen.note("older events are omitted; QHISTORY lists all")
        }
        HistorySetting::On => {}
        HistorySetting::Off => suggest_history(hints, "the topic keeps no history", topic),
        HistorySetting::Unknown(failure) => {
            hints
                .screen
                .note(&format!("the history cannot be read: {}", cells::text(failure.text.as_bytes())));
        }
    }
}

pub(super) fn suggest_history(hints: &Hints<'_>, fact: &str, topic: &[u8]) {
    let purpose = format!("{fact}; to keep failed and finished jobs for a week, with their bodies");
    hints.suggest_command(&purpose, &turn_on_history(topic));
}
