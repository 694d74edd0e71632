//! The parsed form of ACL SETUSER.

use crate::acl::UserRule;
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
