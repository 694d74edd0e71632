//! The check that a change of users holds on every node when its reply comes.
//!
//! Each simulated user passes the stages of `Stage` in order, and never returns. So a node's copy
//! must show a stage between the last one with a reply and the last one that was requested. A copy
//! counts while the node's own clock is before the time that the engine has given to the server.

use std::collections::BTreeMap;

use quorate_protocol::acl::User;

use super::violation::CheckResult;

/// The stages in the life of a user.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    #[default]
    Absent,
    Created,
    Enabled,
    Deleted,
}

/// What is known about a user.
#[derive(Debug, Clone, Copy, Default)]
pub struct Progress {
    pub requested: Stage,
    pub acknowledged: Stage,
    /// The number of ACL SETUSER commands that may still take effect. Each would create the user
    /// again after its deletion.
    pub open_writes: u32,
}

/// Returns the name of the user with this number.
#[must_use]
pub fn name(number: usize) -> String {
    format!("u{number}")
}

/// Returns the stage of each user in a list that an engine has given to its server.
#[must_use]
pub fn stages(users: &[User]) -> BTreeMap<String, Stage> {
    let stage = |user: &User| (user.name.clone(), if user.is_on { Stage::Enabled } else { Stage::Created });
    users.iter().map(stage).collect()
}

/// Checks a valid copy. `users` contains the progress of each user, by its number.
///
/// # Errors
/// If the copy lacks an acknowledged change, or has one that nobody requested.
pub fn check(copy: &BTreeMap<String, Stage>, users: &[Progress]) -> CheckResult {
    for (number, &Progress { requested, acknowledged, .. }) in users.iter().enumerate() {
        let missing = if requested == Stage::Deleted { Stage::Deleted } else { Stage::Absent };
        let stage = copy.get(&name(number)).copied().unwrap_or(missing);
        if !(acknowledged..=requested).contains(&stage) {
            return Err(format!(
                "user {} is {stage:?}, but {acknowledged:?} is acknowledged and {requested:?} requested",
                name(number)
            ));
        }
    }
    Ok(())
}
