//! Changes the settings of a topic, and computes the values that follow from them.

use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::limits::{DEDUPE_WINDOW, KEY_LIMIT, MAX_DELIVER, MESSAGE_LEASE, TOPIC_MESSAGES_MAX};
use quorate_protocol::op::{DEAD_LETTERS, OnExpiry, QSet, TenantLimits, holds_dead_letters};

use super::Topics;
use crate::state::queues::types::{
    CRASHES_OFF, DeadLetterRules, DeliveryKey, GroupNumber, Settings, ThrottleRules, TopicNumber,
};

/// NACK BACKOFF doubles this delay with each failure, up to the maximum.
const FIRST_DELAY_MS: u64 = 1000;
const DELAY_MAX_MS: u64 = 300_000;

impl Topics {
    /// The settings of a group's topic.
    pub(crate) fn settings_of(&self, group: GroupNumber) -> &Settings {
        &self.get(self.topic_of(group)).settings
    }

    pub(crate) fn max_deliver(&self, group: GroupNumber) -> u32 {
        self.settings_of(group).max_deliver.unwrap_or(MAX_DELIVER)
    }

    pub(crate) fn max_crashes(&self, group: GroupNumber) -> Option<u32> {
        self.settings_of(group).dead_letter_rules.0?.max_crashes
    }

    pub(crate) fn dead_ttl_ms(&self, topic: TopicNumber) -> Option<u64> {
        self.get(topic).settings.dead_letter_rules.0?.ttl_ms
    }

    /// Returns true if a topic has this name as its setting DLQ.
    pub(crate) fn is_chosen_dlq(&self, name: &Bytes) -> bool {
        self.chosen_dlqs.range((name.clone(), 0)..).next().is_some_and(|(dlq, _)| dlq == name)
    }

    /// The length of a lease in milliseconds. `requested` is the option LEASE of the consumer.
    pub(crate) fn lease_length(&self, group: GroupNumber, requested: Option<u64>) -> u64 {
        requested.or_else(|| self.settings_of(group).lease).unwrap_or(MESSAGE_LEASE)
    }

    /// The delay that QSET BACKOFF gives after this number of failures, if the topic has any.
    pub(crate) fn configured_delay_ms(&self, group: GroupNumber, failures: u32) -> Option<u64> {
        let backoff = &self.settings_of(group).backoff;
        backoff.get((failures as usize).saturating_sub(1)).or(backoff.last()).copied()
    }

    /// The delay for NACK BACKOFF, of a message that has had `earlier` failures before this one.
    /// Such a consumer asks for a delay even after QSET BACKOFF 0.
    pub(crate) fn backoff_ms(&self, DeliveryKey { group, id }: DeliveryKey, earlier: u32) -> u64 {
        let configured = self.configured_delay_ms(group, earlier.saturating_add(1));
        configured
            .filter(|_| self.settings_of(group).backoff != [0])
            .unwrap_or_else(|| doubled_ms(earlier, id))
    }

    /// The delay for a NACK without options, after this number of failures. Without one, a short
    /// outage of the consumer's database would use up MAXDELIVER.
    pub(crate) fn plain_backoff_ms(&self, DeliveryKey { group, id }: DeliveryKey, failures: u32) -> u64 {
        let default = || failures.checked_sub(2).map_or(0, |times| doubled_ms(times, id));
        self.configured_delay_ms(group, failures).unwrap_or_else(default)
    }

    /// The topic to which the dead letters of a topic move.
    pub(crate) fn dead_letter_topic(&self, number: TopicNumber) -> Bytes {
        let default = || Bytes::from([self.name(number), DEAD_LETTERS].concat());
        self.get(number).settings.dlq.clone().unwrap_or_else(default)
    }

    /// The name of the topic that gets the dead letters of a topic, which need not exist. A topic
    /// of dead letters has none: its messages stay until they are acknowledged.
    pub(crate) fn dlq_name(&self, name: &Bytes) -> Option<Bytes> {
        let chosen = self.find(name).and_then(|topic| topic.settings.dlq.clone());
        chosen.or_else(|| (!holds_dead_letters(name)).then(|| [name, DEAD_LETTERS].concat().into()))
    }

    /// Stores the settings that a QSET names, except for RATE and MAXLEASED.
    pub(crate) fn apply_settings(&mut self, level: FeatureLevel, number: TopicNumber, op: QSet) {
        self.change(number, |topic| topic.settings.apply(level, op));
    }

    pub(crate) fn set_history_off(&mut self, number: TopicNumber, is_off: bool) {
        self.change(number, |topic| topic.settings.is_history_off.0 = is_off.then_some(()));
    }

    /// Changes the rules with which new groups of a topic begin.
    pub(crate) fn change_throttle_rules(
        &mut self,
        number: TopicNumber,
        change: impl FnOnce(&mut ThrottleRules),
    ) {
        self.change(number, |topic| {
            let mut rules = topic.settings.throttle.unwrap_or_default();
            change(&mut rules);
            topic.settings.throttle.0 = (rules != ThrottleRules::default()).then_some(rules);
        });
    }

    /// Replaces the limits of the tenants that have no own ones. Returns true if the rate or the
    /// limit for leases has changed, of which each tenant has a copy.
    pub(crate) fn set_tenant_defaults(&mut self, number: TopicNumber, limits: TenantLimits) -> bool {
        let old = self.get(number).tenant_defaults();
        // OFF is stored as no value, so that an empty topic without limits can be removed.
        let new = TenantLimits {
            rate: limits.rate.filter(Option::is_some),
            max_leased: limits.max_leased.filter(Option::is_some),
            max_len: limits.max_len.filter(Option::is_some),
        };
        let stored = (new != TenantLimits::default()).then(|| Box::new(new));
        self.change(number, |topic| topic.settings.tenant_defaults.0 = stored);
        (new.rate, new.max_leased) != (old.rate, old.max_leased)
    }
}

impl Settings {
    fn apply(&mut self, level: FeatureLevel, op: QSet) {
        self.lease = changed(self.lease.take(), op.lease, MESSAGE_LEASE);
        self.max_deliver = changed(self.max_deliver.take(), op.max_deliver, MAX_DELIVER);
        self.dedup = changed(self.dedup.take(), op.dedup, DEDUPE_WINDOW);
        self.max_len = changed(self.max_len.take(), op.max_len, TOPIC_MESSAGES_MAX as u64);
        self.key_limit = changed(self.key_limit.take(), op.key_limit, KEY_LIMIT);
        self.on_expiry.0 = changed(*self.on_expiry, *op.on_expiry, OnExpiry::Drop);
        self.shows_retention.0 = self.shows_retention.or(*op.at_least);
        let old = self.dead_letter_rules.unwrap_or_default();
        let off = level.has(LevelChange::SuspectsRunAlone).then_some(CRASHES_OFF);
        let rules = DeadLetterRules {
            max_crashes: op.max_crashes.map_or(old.max_crashes, |max| max.or(off)),
            ttl_ms: op.dead_ttl.unwrap_or(old.ttl_ms),
        };
        self.dead_letter_rules.0 = (rules != DeadLetterRules::default()).then_some(rules);
        if let Some(backoff) = op.backoff {
            let no_delays = Vec::from_iter(level.has(LevelChange::NacksBackOff).then_some(0));
            self.backoff = if backoff.iter().all(|delay| *delay == 0) { no_delays } else { backoff };
        }
        if let Some(dlq) = op.dlq {
            let is_default = dlq.strip_suffix(DEAD_LETTERS) == Some(&op.topic[..]);
            self.dlq = (!is_default).then(|| Bytes::copy_from_slice(&dlq));
        }
    }
}

/// Returns the value of a setting that QSET must store. It is `None` for the default value, so that
/// a topic with default settings can be removed.
fn changed<T: PartialEq>(old: Option<T>, new: Option<T>, default: T) -> Option<T> {
    match new {
        None => old,
        Some(new) => Some(new).filter(|new| *new != default),
    }
}

/// The first delay, doubled `times` times, plus a jitter of up to a quarter. So jobs that fail
/// together do not return together. The jitter is a hash, because all replicas need the same.
fn doubled_ms(times: u32, id: u64) -> u64 {
    let delay_ms = FIRST_DELAY_MS << times.min(10);
    let hash = xxhash_rust::xxh3::xxh3_64_with_seed(&id.to_le_bytes(), times.into());
    (delay_ms + hash % (delay_ms / 4)).min(DELAY_MAX_MS)
}
