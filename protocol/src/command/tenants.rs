//! Parses the commands and options that name tenants.

use bytes::Bytes;

use super::argument_reader::{Words, check_name, failure, group};
use super::lists::cursor;
use super::parsed::{Parsed, op};
use crate::limits::{TENANT_NAME_MAX, TOPICS_COUNT, TOPICS_COUNT_MAX};
use crate::op::{ListCursor, ListPage, ListTenants, Op, QSet, SetTenant, TenantLimits};
use crate::reply::{Code, Failure};

/// Returns `None` for `*`.
pub(super) fn name_or_all(words: &mut Words<'_>) -> Result<Option<Bytes>, Failure> {
    let name = words.next()?;
    check_name(&name, "tenant", TENANT_NAME_MAX)?;
    Ok(Some(name).filter(|name| name != "*"))
}

pub(super) fn name(words: &mut Words<'_>) -> Result<Bytes, Failure> {
    let text = "the tenant * stands for the default limits in QSET; name one tenant, or leave TENANT out";
    name_or_all(words)?.ok_or_else(|| failure(Code::Err, text))
}

/// Returns `None` for the empty text, which stands for the jobs without a tenant.
pub(super) fn name_or_none(words: &mut Words<'_>) -> Result<Option<Bytes>, Failure> {
    if words.rest.first().is_some_and(Bytes::is_empty) {
        return words.next().map(|_| None);
    }
    name(words).map(Some)
}

/// Converts a QSET that has the option TENANT.
pub(super) fn set(
    words: &Words<'_>,
    set: QSet,
    tenant: Option<Bytes>,
    resets: bool,
    max_len: Option<Option<u64>>,
) -> Parsed {
    if set != (QSet { topic: set.topic.clone(), throttle: set.throttle, ..QSet::default() }) {
        return Err(words.syntax("a tenant has only RATE, MAXLEASED and MAXLEN; set the rest without TENANT"));
    }
    let change = set.throttle.unwrap_or_default();
    let limits = TenantLimits { rate: change.rate, max_leased: change.max_leased, max_len };
    op(Op::SetTenant(SetTenant { topic: set.topic, tenant, resets, limits }.into()))
}

pub(super) fn list(words: &mut Words<'_>) -> Parsed {
    let page = ListPage { cursor: ListCursor::default(), pattern: None, count: TOPICS_COUNT };
    let (mut list, mut seen) =
        (ListTenants { topic: words.topic()?, group: None, page, has_cursor: false }, 0);
    while let Some(option) = words.option(&["GROUP", "CURSOR", "MATCH", "COUNT"], &mut seen)? {
        match option {
            "GROUP" => list.group = group(words)?,
            "CURSOR" => (list.page.cursor, list.has_cursor) = (cursor(words)?, true),
            "MATCH" => list.page.pattern = Some(words.name("pattern")?),
            _ => list.page.count = words.count("COUNT", TOPICS_COUNT_MAX)?,
        }
    }
    op(Op::ListTenants(list.into()))
}
