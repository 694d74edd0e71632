//! The parsed form of the commands on tenants. A *tenant* says whose job a message is.

use bytes::Bytes;

use super::jobs::Rate;
use super::list_page::ListPage;
use crate::wire_struct;

wire_struct! {
    /// The limits of one tenant, or the defaults for each. `None` is not set, and `Some(None)` is
    /// OFF.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct TenantLimits {
        /// RATE.
        pub rate: Option<Option<Rate>>,
        /// MAXLEASED.
        pub max_leased: Option<Option<u32>>,
        /// MAXLEN.
        pub max_len: Option<Option<u64>>,
    }
}

impl TenantLimits {
    /// Takes each limit that is not set from `other`.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        Self {
            rate: self.rate.or(other.rate),
            max_leased: self.max_leased.or(other.max_leased),
            max_len: self.max_len.or(other.max_len),
        }
    }
}

wire_struct! {
    /// `QSET topic TENANT name [RESET] [RATE …] [MAXLEASED …] [MAXLEN …]`: changes limits.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct SetTenant {
        /// The topic.
        pub topic: Bytes,
        /// `None` for the defaults, whose name is `*`.
        pub tenant: Option<Bytes>,
        /// `RESET`: the earlier limits are forgotten first.
        pub resets: bool,
        /// The limits that change.
        pub limits: TenantLimits,
    }
}

wire_struct! {
    /// `QTENANTS topic [GROUP g] [CURSOR c] [MATCH pattern] [COUNT n]`: lists tenants.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct ListTenants {
        /// The topic.
        pub topic: Bytes,
        /// The group whose jobs are counted; `None` for the default group.
        pub group: Option<Bytes>,
        /// Which tenants are listed.
        pub page: ListPage,
        /// If false, the reply has only the rows.
        pub has_cursor: bool,
    }
}
