//! What the row of a publisher ID keeps of its job: the message, and a hash of the tenant.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::wire::{Malformed, Wire};

use crate::state::id_hash::IdHash;

/// Set in the encoded ID of a message if a tenant follows. Message IDs are below 2^63.
const TENANT_FOLLOWS: u64 = 1 << 63;

/// 64 bits of the SHA-256 of a tenant's name. Among 100,000 tenants, two would share 32 bits.
/// Packed rows need no memory for it while their neighbors have the same tenant, or none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TenantHash(pub u64);

impl TenantHash {
    /// For the rows that were stored before `LevelChange::TenantsKeptApart`.
    pub(crate) const UNKNOWN: Self = Self(0);
    const NO_TENANT: Self = Self(1);

    pub(crate) fn of(tenant: Option<&[u8]>) -> Self {
        tenant.map_or(Self::NO_TENANT, |name| Self(IdHash::of(name).halves()[0].max(Self::NO_TENANT.0 + 1)))
    }

    /// What a log entry of this level stores.
    pub(crate) fn stored_at(level: FeatureLevel, tenant: Option<&[u8]>) -> Self {
        if level.has(LevelChange::TenantsKeptApart) { Self::of(tenant) } else { Self::UNKNOWN }
    }
}

/// The job for which a publisher ID stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct IdHolder {
    /// The message that was first published with this ID.
    pub message: u64,
    pub tenant: TenantHash,
}

/// With an unknown tenant, it is encoded like the ID of its message.
impl Wire for IdHolder {
    fn put(&self, out: &mut Vec<u8>) {
        match self.tenant {
            TenantHash::UNKNOWN => self.message.put(out),
            tenant => {
                let hash = (tenant != TenantHash::NO_TENANT).then_some(tenant.0);
                (self.message | TENANT_FOLLOWS, hash).put(out);
            }
        }
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let message = u64::take(input)?;
        if message & TENANT_FOLLOWS == 0 {
            return Ok(Self { message, tenant: TenantHash::UNKNOWN });
        }
        let tenant = <Option<u64> as Wire>::take(input)?.map_or(TenantHash::NO_TENANT, TenantHash);
        Ok(Self { message: message & !TENANT_FOLLOWS, tenant })
    }
}
