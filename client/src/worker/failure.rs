//! What the worker reads from the error of a handler or a step.
//!
//! A wrapper such as `anyhow::Error` hides the types of its error and of its context, so a downcast
//! would miss a `Reject`. But each wrapper prints them. So such errors report themselves while the
//! worker prints a handler's error and its sources.

use std::any::Any;
use std::cell::RefCell;
use std::error::Error as StdError;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::cause::Cause;
use quorate_protocol::limits::REASON_BYTES_MAX;
use quorate_protocol::op::cut_text;

use crate::error::Error;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Choice {
    Reject,
    /// Like `Reject`, for an error of this library.
    Fatal,
    Retry(Duration),
    Postpone(Duration),
    /// A call has decided the outcome already.
    Decided,
}

/// The outermost choice and the outermost refusal among the errors that were printed.
#[derive(Default)]
struct Printed {
    choice: Option<Choice>,
    refusal: Option<Error>,
}

tokio::task_local! {
    /// It exists only within `HandlerFailure::of`.
    static PRINTED: RefCell<Printed>;
}

pub(crate) fn report_choice(choice: Choice) {
    _ = PRINTED.try_with(|printed| _ = printed.borrow_mut().choice.get_or_insert(choice));
}

pub(crate) fn report_refusal(error: &Error) {
    _ = PRINTED.try_with(|printed| _ = printed.borrow_mut().refusal.get_or_insert_with(|| error.clone()));
}

pub(crate) struct HandlerFailure {
    pub(crate) reason: String,
    pub(crate) choice: Option<Choice>,
    /// The error of a request, if that is among the sources.
    pub(crate) refusal: Option<Error>,
}

impl HandlerFailure {
    pub(crate) fn new(reason: String) -> Self {
        let reason = String::from_utf8_lossy(&cut_text(&Bytes::from(reason), REASON_BYTES_MAX)).into_owned();
        Self { reason, choice: None, refusal: None }
    }

    pub(crate) fn choosing(choice: Choice, reason: String) -> Self {
        Self { choice: Some(choice), ..Self::new(reason) }
    }

    pub(crate) fn of_panic(panic: &(dyn Any + Send)) -> Self {
        let text =
            panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
        Self::new(format!("panic: {}", text.unwrap_or("(no text)")))
    }

    pub(crate) fn of(error: &(dyn StdError + 'static)) -> Self {
        PRINTED.sync_scope(RefCell::default(), || {
            let reason = with_sources(error);
            let Printed { choice, refusal } = PRINTED.with(RefCell::take);
            let refusal =
                refusal.or_else(|| sources(error).find_map(|it| it.downcast_ref::<Error>()).cloned());
            Self { choice, refusal, ..Self::new(reason) }
        })
    }
}

fn with_sources(error: &(dyn StdError + 'static)) -> String {
    let mut reason = error.to_string();
    for source in sources(error).skip(1) {
        // Many errors repeat the text of their source.
        let text = source.to_string();
        if !reason.ends_with(&text) {
            reason = format!("{reason}: {text}");
        }
    }
    if reason.is_empty() { format!("{error:?}") } else { reason }
}

fn sources<'a>(error: &'a (dyn StdError + 'static)) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

/// Returns whether the commit lacks room.
pub(crate) fn may_commit_later(error: &Error) -> bool {
    let lack_of_room =
        [Cause::TopicFull, Cause::TenantFull, Cause::ShardFull, Cause::MemoryFull, Cause::DiskFull];
    lack_of_room.into_iter().any(|cause| error.has_cause(cause))
}
