//! Holds back the commands that need a higher feature level than this node knows of.
//!
//! Invariant: such a command is refused only if the node has the present member list. A node that
//! starts late or was cut off may have missed a rise.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::id::NodeId;
use quorate_protocol::op::Op;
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

    /// Returns an error reply if the parts of a request need a higher level than the cluster has.
    #[inline]
    pub(super) fn check(&self, parts: &mut [Part]) -> Result<Option<Reply>, WaitReason> {
        if self.known >= FeatureLevel::NEWEST {
            return Ok(None);
        }
        if !self.known.has(LevelChange::HashPages) {
            parts.iter_mut().for_each(remove_hash_pages);
        }
        let needed = parts.iter().map(|part| part.work.level()).max();
        let Some(needed) = needed.filter(|needed| *needed > self.known) else { return Ok(None) };
        let members = self.members.as_ref().ok_or(WaitReason::FeatureLevel)?;
        Ok(Some(level_error(needed, self.known, members)))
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
}

/// A leader of the previous release answers each HSCAN with the whole hash, which ends the scan.
fn remove_hash_pages(part: &mut Part) {
    let has_page = |op: &Op| matches!(op, Op::HashRead(read) if read.query.page().is_some());
    if let Some(mut op) = part.work.op().filter(|op| op.commands().iter().any(has_page)).cloned() {
        op.remove_hash_pages();
        part.work = op.into();
    }
}

/// Returns the error for a command that needs a higher level than the cluster has.
fn level_error(needed: FeatureLevel, known: FeatureLevel, members: &MemberLevels) -> Reply {
    let behind = members.iter().filter(|(_, level)| *level < needed);
    let behind: Vec<String> = behind.map(|(node, _)| node.0.to_string()).collect();
    let advice = match &behind[..] {
        [] => "it is about to rise, so retry".into(),
        [node] => format!("upgrade node {node}, and start it without --max-feature-level"),
        nodes => format!("upgrade nodes {}, and start them without --max-feature-level", nodes.join(", ")),
    };
    let text =
        format!("this command needs feature level {needed}, but the cluster has level {known}; {advice}");
    Reply::error(Code::Err, text)
}

#[cfg(test)]
mod tests {
    use quorate_protocol::id::ShardId;

    use super::*;

    /// Returns the error for a command that needs the floor. The levels are distances below it.
    fn refused(known: u16, reports: Option<[u16; 3]>) -> Result<Option<String>, WaitReason> {
        let level = |below: u16| FeatureLevel(FeatureLevel::FLOOR.0 - below);
        let members = reports.map(|reports| (1..).map(NodeId).zip(reports.map(level)).collect());
        let reply = LevelCheck { known: level(known), members }
            .check(&mut [Part::new(ShardId::FIRST, Op::DbSize)])?;
        Ok(reply.and_then(|reply| reply.failure().map(ToString::to_string)))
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
        assert_eq!(refused(0, None), Ok(None));
        assert_eq!(refused(1, None), Err(WaitReason::FeatureLevel));
        let needed = FeatureLevel::FLOOR.0;
        let begin = format!(
            "ERR this command needs feature level {needed}, but the cluster has level {};",
            needed - 1
        );
        for (reports, advice) in [
            ([0, 1, 0], "upgrade node 2, and start it without --max-feature-level"),
            ([1, 0, 1], "upgrade nodes 1, 3, and start them without --max-feature-level"),
            ([0, 0, 0], "it is about to rise, so retry"),
        ] {
            assert_eq!(refused(1, Some(reports)), Ok(Some(format!("{begin} {advice}"))));
        }
    }
}
