//! The parsed form of ACL SETUSER.

use crate::acl::UserRule;
use crate::feature_level::{FeatureLevel, LevelChange};
use crate::wire_struct;

wire_struct! {
    /// `ACL SETUSER name [rule …]`: creates or changes a user. All rules take effect, or none.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct SetUser {
        /// The user's name.
        pub name: String,
        /// The rules, in order. Passwords are hashed already.
        pub rules: Vec<UserRule>,
    }
}

impl SetUser {
    pub(super) fn level(&self) -> FeatureLevel {
        let of_rule =
            |rule: &UserRule| if let UserRule::Commands(rule) = rule { Some(rule.level()) } else { None };
        self.rules.iter().filter_map(of_rule).max().unwrap_or(LevelChange::Users.level())
    }
}
