//! Holds back the commands that need a higher feature level than this node knows of.
//!
//! Invariant: such a command is refused, or gets the form for a lower level, only if the node has
//! the present member list. A node that starts late or was cut off may have missed a rise. It would
//! then take FLUSHALL for a flush of database 0, and confirm it.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::id::NodeId;
use quorate_protocol::limits::NAME_MAX;
use quorate_protocol::long_keys;
use quorate_protocol::peer::Work;
use quorate_protocol::reply::{Code, Reply};

use super::pending_request::Part;
use super::wait::WaitReason;

/// The highest level that each member allows.
pub(crate) type MemberLevels = Vec<(NodeId, FeatureLevel)>;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LevelCheck {
    pub known: FeatureLevel,
    /// `None` while the cluster may have a higher level than `known`.
    pub members: Option<MemberLevels>,
}

impl LevelCheck {
    pub(crate) const OPEN: Self = Self { known: FeatureLevel::NEWEST, members: None };

    /// Adapts the parts of a request to the cluster's level. Returns an error reply if that is
    /// impossible.
    #[inline]
    pub(super) fn check(&self, parts: &mut [Part]) -> Result<Option<Reply>, WaitReason> {
        if self.known >= FeatureLevel::NEWEST {
            return Ok(None);
        }
        for part in parts {
            if part.work.op().is_some_and(|op| op.qualified_level() > self.known) {
                let members = self.members.as_ref().ok_or(WaitReason::FeatureLevel)?;
                if let Some(refusal) = part.work.change(|work| self.adapt(work, members)) {
                    return Ok(Some(refusal));
                }
            }
        }
        Ok(None)
    }

    /// Returns the reply to CLIENT LEVEL. Libraries retry `-LOADING`, and give up after `-ERR`.
    pub(crate) fn require(&self, needed: FeatureLevel) -> Reply {
        match &self.members {
            _ if self.known >= needed => Reply::OK,
            Some(members) if members.iter().any(|(_, level)| *level < needed) => {
                level_error(needed, self.known, members)
            }
            _ => {
                Reply::error(Code::Loading, "this node does not know the cluster's feature level yet; retry")
            }
        }
    }

    fn adapt(&self, work: &mut Work, members: &MemberLevels) -> Option<Reply> {
        let Work::Op(op) = work else { return None };
        if let Some(key) = op.keys().into_iter().find(|key| long_keys::is_long(key))
            && !self.known.has(LevelChange::LongKeys)
        {
            // Earlier releases refuse the key with this code and these first words.
            let (bytes, why) =
                (long_keys::name_bytes([key]), level_text(op.qualified_level(), self.known, members));
            let text = format!("key of {bytes} bytes exceeds the limit of {NAME_MAX}: {why}");
            return Some(Reply::error(Code::TooBig, text));
        }
        if !self.known.has(LevelChange::Databases) {
            op.simplify_for_one_database();
        }
        if !self.known.has(LevelChange::DeadStepsNeedRights) {
            op.drop_rights_to_dead_steps();
        }
        (op.qualified_level() > self.known).then(|| level_error(op.qualified_level(), self.known, members))
    }
}

/// Returns the error for a command that needs a higher level than the cluster has.
pub(crate) fn level_error(needed: FeatureLevel, known: FeatureLevel, members: &MemberLevels) -> Reply {
    Reply::error(Code::Err, level_text(needed, known, members))
}

fn level_text(needed: FeatureLevel, known: FeatureLevel, members: &MemberLevels) -> String {
    let behind = members.iter().filter(|(_, level)| *level < needed);
    let behind: Vec<String> = behind.map(|(node, _)| node.0.to_string()).collect();
    let advice = match &behind[..] {
        [] => "it is about to rise, so retry".into(),
        [node] => format!("upgrade node {node}, and start it without --max-feature-level"),
        nodes => format!("upgrade nodes {}, and start them without --max-feature-level", nodes.join(", ")),
    };
    format!("this command needs feature level {needed}, but the cluster has level {known}; {advice}")
}

#[cfg(test)]
mod tests {
    use quorate_protocol::id::ShardId;
    use quorate_protocol::op::Op;

    use super::*;

    fn refused(needed: u16, known: u16, reports: [u16; 3]) -> Option<String> {
        let members = (1..).map(NodeId).zip(reports.map(FeatureLevel)).collect();
        let check = LevelCheck { known: FeatureLevel(known), members: Some(members) };
        let op = if needed == 1 { Op::DbSize } else { Op::DeleteUsers(Vec::new()) };
        let reply = check.check(&mut [Part::new(ShardId::FIRST, op)]).unwrap()?;
        reply.failure().map(ToString::to_string)
    }

    #[test]
    fn a_required_level_is_refused_only_if_a_member_holds_it_back() {
        let code = |reports: Option<[u16; 2]>| {
            let members = reports.map(|levels| (1..).map(NodeId).zip(levels.map(FeatureLevel)).collect());
            let reply = LevelCheck { known: FeatureLevel(8), members }.require(FeatureLevel(9));
            reply.failure().map(|failure| failure.code)
        };
        assert_eq!(code(Some([9, 8])), Some(Code::Err));
        assert_eq!(code(Some([9, 9])), Some(Code::Loading));
        assert_eq!(code(None), Some(Code::Loading));
    }

    #[test]
    fn a_command_above_the_level_of_the_cluster_names_the_nodes_to_upgrade() {
        assert_eq!(refused(1, 1, [1, 1, 1]), None);
        assert_eq!(refused(2, 2, [2, 2, 2]), None);
        let begin = "ERR this command needs feature level 2, but the cluster has level 1;";
        for (reports, advice) in [
            ([2, 1, 2], "upgrade node 2, and start it without --max-feature-level"),
            ([1, 3, 1], "upgrade nodes 1, 3, and start them without --max-feature-level"),
            ([2, 2, 2], "it is about to rise, so retry"),
        ] {
            assert_eq!(refused(2, 1, reports), Some(format!("{begin} {advice}")));
        }
    }
}
