//! Keeps the names of keys out of the log, unless the node has `--log-keys on`.
//!
//! A name can be a secret: Django and others name a session's key after its cookie.

use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_engine::effect;
use quorate_engine::log_event::{KEY_SUFFIX, LogEvent};

use super::log_limit;

/// The log belongs to the process, and so does this setting.
static IS_ON: AtomicBool = AtomicBool::new(false);

pub(crate) fn set(is_on: bool) {
    IS_ON.store(is_on, Ordering::Relaxed);
}

fn is_on() -> bool {
    IS_ON.load(Ordering::Relaxed)
}

/// Returns a line that may end with `KEY_SUFFIX` and a key, as the log may show it.
pub(crate) fn shown(line: &str) -> Cow<'_, str> {
    match line.split_once(KEY_SUFFIX) {
        Some((start, _)) if !is_on() => format!("{start}; --log-keys on shows the name").into(),
        _ => line.into(),
    }
}

/// Logs an event of the engine, or counts it.
pub(crate) fn log_event(level: effect::Level, event: &LogEvent) {
    let (level, subject) = (log_limit::level_of(level), event.subject());
    match event {
        LogEvent::Notice(line) => log_limit::log(level, subject, shown(line)),
        _ if event.is_only_about_key() && !is_on() => {}
        _ => log_limit::log(level, subject, event),
    }
}
