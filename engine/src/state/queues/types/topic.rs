//! The row of a topic, its settings, and the limits that follow from them.

use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::limits::DEDUPE_WINDOW;
use quorate_protocol::op::{OnExpiry, Rate, TenantLimits};
use quorate_protocol::wire::Added;
use quorate_protocol::wire_struct;

use super::keys::{Tenant, TenantKey, TenantScope};

wire_struct! {
    /// A topic. The key of this row is the topic's name.
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct Topic {
        /// The number by which other rows refer to the topic.
        pub number: u64,
        /// Set by a QDEL that has found tenants. It comes from the series of `number`.
        pub later_tenant_scope: Added<u64>,
        /// The settings that QSET has changed from their defaults.
        pub settings: Settings,
        /// PURGE or QDEL has deleted all messages up to this ID. Some of them may still be stored,
        /// because they are removed in slices.
        pub purged: u64,
        /// How many messages were dropped because their TTL was over.
        pub expired: u64,
        /// The topic stays until this shard time even if it is empty, so that QINFO can show
        /// `expired`. 0 if no message has expired lately.
        pub stays_until: u64,
        /// The highest message ID when QDEL last deleted the topic. A later PUB is not a duplicate
        /// of the messages up to this one, even if it repeats the option ID of one of them.
        pub forgotten: u64,
        /// The numbers of deliveries that deleted groups have used.
        pub used_attempts: UsedAttempts,
    }
}

impl Topic {
    pub(crate) fn dedup_ms(&self) -> u64 {
        self.settings.dedup.unwrap_or(DEDUPE_WINDOW)
    }

    pub(crate) fn tenant_scope(&self) -> TenantScope {
        self.later_tenant_scope.unwrap_or(self.number)
    }

    pub(crate) fn tenant_key(&self, tenant: &Tenant) -> TenantKey {
        (self.tenant_scope(), tenant.clone())
    }

    /// The limits of each tenant that has no own ones.
    pub(crate) fn tenant_defaults(&self) -> TenantLimits {
        self.settings.tenant_defaults.as_deref().copied().unwrap_or_default()
    }
}

wire_struct! {
    /// The numbers of deliveries (attempts) that the deleted groups of a topic may have used. A new
    /// group with the same name must not use them again. Otherwise the late ACK of a former
    /// consumer would settle a new delivery.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct UsedAttempts {
        /// The deleted groups have received no message with a higher ID.
        pub last_message: u64,
        pub highest: u32,
    }
}

wire_struct! {
    /// The settings of a topic (QSET). `None` stands for the default.
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct Settings {
        /// The lease of a delivery in milliseconds.
        pub lease: Option<u64>,
        /// The limits of each tenant that has no own ones.
        pub tenant_defaults: Added<Box<TenantLimits>>,
        /// The number of failures after which a message becomes a dead letter.
        pub max_deliver: Option<u32>,
        /// The encoding is unambiguous because `backoff` has at most `BACKOFF_MAX` delays.
        pub dead_letter_rules: Added<DeadLetterRules>,
        /// The delays before the next attempt, in milliseconds: the first one applies after the
        /// first failure, the second one after the second failure, and so on.
        pub backoff: Vec<u64>,
        /// The last QSET HISTORY was OFF, so one with ATLEAST begins no history.
        pub is_history_off: Added<()>,
        /// The name of the topic for dead letters. The default is the name of this topic followed
        /// by `op::DEAD_LETTERS`.
        pub dlq: Option<Bytes>,
        /// The topic has had a QSET with ATLEAST, so replies have the field `retention`.
        pub shows_retention: Added<()>,
        /// How long a publisher ID is stored, in milliseconds. During this time, a repeated PUB
        /// with the same ID stores no second message.
        pub dedup: Option<u64>,
        /// What happens to a message whose TTL is over.
        pub on_expiry: Added<OnExpiry>,
        /// The maximum number of messages in the topic.
        pub max_len: Option<u64>,
        /// The rate, lease limit and pause with which a new group begins.
        pub throttle: Added<ThrottleRules>,
        /// The maximum number of messages with the same key that are processed at a time.
        pub key_limit: Option<u32>,
    }
}

/// The stored form of MAXCRASHES OFF. Before `LevelChange::SuspectsRunAlone`, OFF was the default,
/// and left no trace.
pub(crate) const CRASHES_OFF: u32 = u32::MAX;

wire_struct! {
    /// QSET MAXCRASHES and QSET DEADTTL.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct DeadLetterRules {
        pub max_crashes: Option<u32>,
        pub ttl_ms: Option<u64>,
    }
}

wire_struct! {
    /// What holds back the deliveries of a group: QSET RATE, QSET MAXLEASED and QPAUSE.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct ThrottleRules {
        pub rate: Option<Rate>,
        pub max_leased: Option<u32>,
        pub is_paused: bool,
    }
}

/// What holds back the messages of a tenant in one group. `Tenants` computes it, and `Deliveries`
/// obeys it.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct TenantThrottle {
    pub is_paused: bool,
    pub is_at_rate: bool,
    pub max_leased: Option<u32>,
}

/// Returns true if MAXLEASED allows no further lease.
pub(crate) fn is_at_max_leased(max_leased: Option<u32>, leased: usize) -> bool {
    max_leased.is_some_and(|max| leased >= max as usize)
}
