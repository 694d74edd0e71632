//! Says what a job, a group or a tenant waits for, and answers QTENANTS.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::op::{ListTenants, Rate};
use quorate_protocol::reply::Reply;

use super::jobs::number;
use crate::state::list_page::rows_of_page;
use crate::state::queues::parts::deliveries::{Accepts, Delivery, Share};
use crate::state::queues::parts::tenants::TenantRow;
use crate::state::queues::types::{
    DeliveryKey, GroupNumber, MessageState, NEVER, Tenant, TenantThrottle, TopicNumber, is_at_max_leased,
};
use crate::state::queues::views::View;
use crate::state::read_context::{Field, ReadContext, count, map};

/// Returns the name of the first hold that applies.
fn first_of<const N: usize>(holds: [(bool, &'static str); N]) -> Option<&'static str> {
    holds.into_iter().find(|(applies, _)| *applies).map(|(_, name)| name)
}

pub(crate) fn rate_reply(rate: Option<Rate>) -> Reply {
    rate.map_or(Reply::Nil, |rate| Reply::Array([rate.count.into(), rate.window_ms].map(Reply::int).into()))
}

impl View<'_> {
    /// The field `waits_for` of a message that its group has not settled. Of several causes, it
    /// names the one that usually lasts longest.
    pub(crate) fn awaited(
        &self,
        DeliveryKey { group, id }: DeliveryKey,
        row: Option<&Delivery>,
    ) -> Option<&'static str> {
        if let Some(entries) = self.awaited_entries(DeliveryKey { group, id }) {
            return Some(entries);
        }
        match row.map(|row| &row.state) {
            Some(MessageState::Leased(_)) => return None,
            Some(MessageState::Delayed(NEVER..)) => return Some("unique"),
            Some(MessageState::Delayed(_) | MessageState::Scheduled(_)) => return Some("time"),
            None | Some(MessageState::Ready | MessageState::ReadySince(_)) => {}
        }
        let (rows, throttle) = (self.deliveries.of(group), self.throttles.get(group));
        let rules = throttle.map(|throttle| throttle.rules).unwrap_or_default();
        let share = row.and_then(|row| rows.share(row.tenant.as_ref()?));
        let tenant = share.map(Share::throttle).unwrap_or_default();
        // If no other hold applies although a consumer has room, the cause is a suspect: the
        // connection of this consumer holds one or is reserved for one, and so does not accept the
        // message.
        let is_passed_over = self.deliveries.restricts_connections()
            && (self.consumers.waiters().reached(group).next().is_some()
                || self.consumers.subscriptions().with_credit(group).next().is_some());
        first_of([
            (rules.is_paused, "pause"),
            (tenant.is_paused, "tenant_pause"),
            (row.is_some_and(|row| rows.waits_for_key(id, row)), "key"),
            (tenant.is_at_rate, "tenant_rate"),
            (is_at_max_leased(tenant.max_leased, share.map_or(0, Share::leased)), "tenant_maxleased"),
            (throttle.is_some_and(|throttle| throttle.recent.used_up_until(rules.rate).is_some()), "rate"),
            (is_at_max_leased(rules.max_leased, rows.leased()), "maxleased"),
            (self.hold_by_crashes(group).is_some(), "crashes"),
            (self.is_throttled(group) || self.waits_for_room(DeliveryKey { group, id }), "memory"),
            (is_passed_over, "suspect"),
            (true, "worker"),
        ])
    }

    /// The setting that keeps all ready messages of a group from its consumers. They then wait on
    /// purpose, and cause no alert.
    pub(crate) fn hold_of_group(&self, group: GroupNumber) -> Option<&'static str> {
        if self.ready(group) == 0 {
            return None;
        }
        let (rows, throttle) = (self.deliveries.of(group), self.throttles.get(group));
        let rules = throttle.map(|throttle| throttle.rules).unwrap_or_default();
        let offers_nothing = rows.next(self.next_new(group), Accepts::All).is_none();
        first_of([
            (rules.is_paused, "pause"),
            (throttle.is_some_and(|throttle| throttle.recent.used_up_until(rules.rate).is_some()), "rate"),
            (is_at_max_leased(rules.max_leased, rows.leased()), "maxleased"),
            (offers_nothing && rows.has_tenants() && self.ready_since_ms(&[group]).is_none(), "tenant"),
            (offers_nothing, "key"),
        ])
    }

    /// Like `hold_of_group`, for a group whose jobs only crash. Nobody has chosen this hold, so the
    /// messages still cause an alert.
    pub(crate) fn hold_by_crashes(&self, group: GroupNumber) -> Option<&'static str> {
        let streak = self.throttles.crash_streak(group)?;
        (self.ready(group) > 0 && !streak.admits(self.deliveries.of(group).leased())).then_some("crashes")
    }

    /// The fields of QINFO about tenants.
    pub(crate) fn tenant_fields(&self, topic: TopicNumber) -> impl Iterator<Item = Field> {
        let defaults = self.topics.get(topic).tenant_defaults();
        [
            ("tenants", count(self.tenants.counts(self.topics.get(topic).tenant_scope()).all)),
            ("tenant_rate", rate_reply(defaults.rate.flatten())),
            ("tenant_maxleased", number(defaults.max_leased.flatten().map(u64::from))),
            ("tenant_maxlen", number(defaults.max_len.flatten())),
        ]
        .into_iter()
        .chain(self.paused_tenants(topic))
        .chain(self.tenants_with_rate(topic))
    }

    /// A field of QINFO, if the topic has tenants. Stored replies have it even if it is 0.
    fn tenants_with_rate(&self, topic: TopicNumber) -> Option<Field> {
        let counts = self.tenants.counts(self.topics.get(topic).tenant_scope());
        (counts.all > 0).then(|| ("tenants_with_rate", count(counts.with_rate)))
    }

    /// A field of a group in QINFO, if such tenants have messages in it.
    pub(crate) fn tenants_with_max_leased(&self, group: GroupNumber) -> Option<Field> {
        let tenants = self.deliveries.of(group).tenants_with_max_leased();
        (tenants > 0).then(|| ("tenants_with_maxleased", count(tenants)))
    }

    /// A field of QINFO and QSTATS, if the topic has such tenants.
    pub(crate) fn paused_tenants(&self, topic: TopicNumber) -> Option<Field> {
        let paused = self.tenants.counts(self.topics.get(topic).tenant_scope()).paused;
        (paused > 0).then(|| ("paused_tenants", count(paused)))
    }

    /// Answers QTENANTS.
    pub(crate) fn list_tenants(&self, cx: &ReadContext<'_>, op: &ListTenants) -> Reply {
        let (next, rows) = match self.topics.find_group(&op.topic, op.group.as_ref()) {
            Err(unknown) => return unknown,
            Ok(None) => (None, Vec::new()),
            Ok(Some(group)) => {
                let topic = self.topics.topic_of(group);
                let rows_from = |first: &Bytes, _| {
                    let tenants =
                        self.tenants.starting_at(self.topics.get(topic).tenant_key(&Tenant::new(first)));
                    tenants.map(|(name, row)| (&name[..], 0, (name, row)))
                };
                // After a PURGE, a row stays until the deleted messages are removed.
                rows_of_page(&op.page, rows_from, |(name, row)| {
                    (row.is_lasting() || self.deliveries.has_messages_of(self.topics.groups_of(topic), name))
                        .then(|| self.describe_tenant(cx, group, name, row))
                })
            }
        };
        if !op.has_cursor {
            return Reply::Array(rows);
        }
        let cursor = next.map_or_else(|| Reply::text("0"), |next| Reply::text(alloc::format!("{next}")));
        Reply::Array([cursor, Reply::Array(rows)].into())
    }

    fn describe_tenant(
        &self,
        cx: &ReadContext<'_>,
        group: GroupNumber,
        name: &Tenant,
        row: &TenantRow,
    ) -> Reply {
        let share = self.deliveries.of(group).share(name);
        let [all, ready, leased] = [Share::len, Share::ready, Share::leased].map(|of| share.map_or(0, of));
        // A message that a restore has made ready has no time of its own.
        let since = share
            .and_then(|share| share.ready_since_ms().or_else(|| self.messages.time_of(share.next_id(0)?)));
        let TenantThrottle { is_paused, is_at_rate, max_leased } =
            row.throttle(&self.topics.group(group).name);
        let hold = first_of([
            (is_paused, "pause"),
            (is_at_rate, "rate"),
            (is_at_max_leased(max_leased, leased), "maxleased"),
        ]);
        map([
            ("tenant", Reply::Bulk(name.to_bytes())),
            ("ready", count(ready)),
            ("delayed", count(all - ready - leased)),
            ("leased", count(leased)),
            ("age", if ready > 0 { cx.since(since) } else { Reply::Int(0) }),
            ("rate", rate_reply(row.rules.rate)),
            ("maxleased", number(max_leased.map(u64::from))),
            ("maxlen", number(self.tenants.max_len(self.topics.get(row.topic), name))),
            ("held_by", hold.map_or(Reply::Nil, Reply::text)),
        ])
    }
}
