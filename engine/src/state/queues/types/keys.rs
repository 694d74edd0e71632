//! The numbers and keys by which the parts refer to the rows of each other.

pub(crate) use quorate_protocol::id::DeliveryKey;
use quorate_protocol::wire::Malformed;

use super::label::Label;

/// The number of a topic within its shard. Numbers rise with every new topic and are never reused.
pub(crate) type TopicNumber = u64;
/// The number of a consumer group within its shard, from the same series as the numbers of topics.
pub(crate) type GroupNumber = u64;
/// The number of a history, from the same series. Its events have it in place of a topic.
pub(crate) type HistoryNumber = u64;
/// The option KEY.
pub(crate) type MessageKey = Label;
/// The option TENANT.
pub(crate) type Tenant = Label;
/// The number under which a topic stores its tenants (`Topic::tenant_scope`).
pub(crate) type TenantScope = u64;
pub(crate) type TenantKey = (TenantScope, Tenant);

/// The errors for a snapshot in which such a number names nothing.
pub(crate) const NO_TOPIC: Malformed = Malformed("a row without a topic");
pub(crate) const NO_GROUP: Malformed = Malformed("a row without a group");
