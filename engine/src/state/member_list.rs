//! The present and former members of the cluster.
//!
//! Operators change the members (`MemberOp`). `placement.rs` computes from the active members which
//! nodes should hold each shard. The leader of each shard compares these nodes with those that hold
//! a replica now, and moves replicas until both agree.
//!
//! Invariants:
//! - At least one member is active, so every shard has nodes that can hold it.
//! - All shards move away from a member that is not active. The member can still serve its clients
//!   until it is removed.
//! - A member is removed only after its session in shard 0 has ended, because its clients rely on
//!   their locks until then. So shard 0 does not renew the session of a closing member any more.
//!   When the node learns that the renewal has failed, it closes the connections that hold locks or
//!   messages in shard 0.
//! - The data directory of a removed member is not accepted again, under any node ID. The cluster
//!   remembers the last `RETIRED_MAX` of these directories.
//!
//! The diagram shows the states of a member. ADD, DRAIN, REMOVE and CANCEL are MEMBER commands of
//! an operator. `Forget` is an internal command (`Work::Forget`). The leader of shard 0 sends it
//! when a leaving member holds no replica any more.
//!
//! ```text
//!        ADD              DRAIN              REMOVE           Forget       Forget (session ended)
//!  (none) ───► Active ◄──────────► Draining ────────► Leaving ───────► Closing ───────► Gone
//!                ▲ ▲     CANCEL                          │                │              │
//!                │ └──────────────── CANCEL ─────────────┴────────────────┘              │
//!                └───────────────────────────── ADD ─────────────────────────────────────┘
//! ```

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use quorate_protocol::id::{Identity, LIVES_MAX, NodeId};
use quorate_protocol::limits::{NODE_ID_MAX, NODES_EVER_MAX, NODES_MAX, RETIRED_MAX};
pub use quorate_protocol::members::MemberStanding;
use quorate_protocol::op::{MemberAdd, MemberOp};
use quorate_protocol::wire_struct;

use crate::state::ordered_table::Table;
use crate::state::table_id::TableId;
use crate::state::tables::tables;

wire_struct! {
    /// A present or former member.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct MemberRow {
        /// The address to which other nodes connect.
        pub peer_address: String,
        /// The state of the member.
        pub standing: MemberStanding,
        /// How often the node has lost its data: it was removed and added again, or the records of
        /// its replicas were lost. When this number rises, the shards replace the replicas that the
        /// node held before.
        pub life: u32,
    }
}

wire_struct! {
    /// The data directory of a removed member. The cluster does not accept it again.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Retired {
        /// The node ID of the member.
        pub node: NodeId,
        /// The random number that identifies the directory.
        pub identity: Identity,
    }
}

tables! {
    /// The present and former members of the cluster.
    pub struct Members {
        replicated {
            /// All nodes that the cluster has ever had, including removed ones.
            rows: Table<NodeId, MemberRow> = Table::new(TableId::Members),
            /// The data directories of removed members, in the order of removal. The key is the log
            /// position at which the member was removed (`LogPos::serial`).
            retired: Table<u64, Retired> = Table::new(TableId::RetiredDirectories),
        }
    }
}

impl Members {
    /// The members of a new cluster: its founders.
    #[must_use]
    pub fn new(founders: &[(NodeId, String)]) -> Self {
        let mut members = Self::default();
        for (node, peer_address) in founders.iter().cloned() {
            members.rows.insert(node, MemberRow { peer_address, standing: MemberStanding::Active, life: 0 });
        }
        members
    }

    /// Changes the address at which other nodes reach a member. Returns false if the node is
    /// unknown.
    pub(super) fn set_address(&mut self, member: &MemberAdd) -> bool {
        self.rows.change(&member.node, |row| row.peer_address.clone_from(&member.peer_address)).is_some()
    }

    /// All present and former members, in ID order.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &MemberRow)> {
        self.rows.iter().map(|(&node, row)| (node, row))
    }

    /// The present members.
    pub fn present(&self) -> impl Iterator<Item = (NodeId, &MemberRow)> {
        self.iter().filter(|(_, row)| row.standing != MemberStanding::Gone)
    }

    /// The members that are in the state `standing`.
    pub fn with_standing(&self, standing: MemberStanding) -> impl Iterator<Item = NodeId> {
        self.iter().filter(move |(_, row)| row.standing == standing).map(|(node, _)| node)
    }

    /// The state of a member; `None` if the node was never a member.
    #[must_use]
    pub fn standing(&self, node: NodeId) -> Option<MemberStanding> {
        self.rows.get(&node).map(|row| row.standing)
    }

    /// The data directories of removed members. The cluster does not accept them again.
    pub fn retired(&self) -> impl Iterator<Item = Identity> {
        self.retired.iter().map(|(_, row)| row.identity)
    }

    /// The reason why a node may not open a session, with advice for the operator. `None` if the
    /// node may open one.
    #[must_use]
    pub fn session_refusal(&self, node: NodeId, identity: Identity) -> Option<String> {
        let id = node.0;
        match self.standing(node) {
            None => Some(format!("node {id} is not a member of this cluster; send MEMBER ADD {id} host:peerport")),
            Some(MemberStanding::Gone) => Some(format!(
                "node {id} was removed from this cluster; send MEMBER ADD {id} host:peerport and start it with an \
                 empty data directory"
            )),
            Some(MemberStanding::Closing) => Some(format!(
                "node {id} is being removed; send MEMBER CANCEL {id} to keep it"
            )),
            Some(_) => self.retired.iter().any(|(_, row)| row.identity == identity).then(|| {
                format!(
                    "the data directory of node {id} belongs to a member that was removed; start the node with an \
                     empty one"
                )
            }),
        }
    }

    /// Applies a MEMBER command of an operator, or the request of a new node to join the cluster.
    ///
    /// # Errors
    /// If the change is not allowed. The error text says why, and nothing is changed.
    pub fn change(&mut self, op: MemberOp) -> Result<(), String> {
        use MemberStanding::{Active, Closing, Draining, Gone, Leaving};
        let (node, wanted) = match op {
            MemberOp::Add(add) | MemberOp::Join(add) => return self.add(add),
            MemberOp::Drain(node) => (node, Draining),
            MemberOp::Remove(node) => (node, Leaving),
            MemberOp::Cancel(node) => (node, Active),
        };
        let id = node.0;
        match (self.standing(node), wanted) {
            (None, _) => Err(format!("node {id} is not a member of this cluster; MEMBERS lists them")),
            (Some(Gone | Closing), Leaving) => Ok(()),
            (Some(Gone), _) => {
                Err(format!("node {id} was removed; MEMBER ADD {id} host:peerport makes it a member again"))
            }
            (Some(Leaving | Closing), Draining) => {
                Err(format!("node {id} is being removed; send MEMBER CANCEL {id} first to keep it"))
            }
            (Some(Active), Draining | Leaving) if self.with_standing(Active).count() == 1 => Err(format!(
                "node {id} is the last active node; add another node first, or send MEMBER CANCEL for a draining node"
            )),
            (Some(_), wanted) => {
                self.rows.change(&node, |row| row.standing = wanted);
                Ok(())
            }
        }
    }

    fn add(&mut self, add: MemberAdd) -> Result<(), String> {
        let MemberAdd { node, peer_address } = add;
        let id = node.0;
        if !(1..=NODE_ID_MAX).contains(&id) {
            return Err(format!("node ID {id} is out of range; use a number from 1 to {NODE_ID_MAX}"));
        }
        let row = self.rows.get(&node).filter(|row| row.standing != MemberStanding::Gone);
        if let Some(row) = row {
            return match row.standing {
                _ if row.peer_address != peer_address => Err(format!(
                    "node {id} is a member already, at {}; to move it to {peer_address}, remove it first",
                    row.peer_address
                )),
                MemberStanding::Active => Ok(()),
                standing => Err(format!(
                    "node {id} is a member already and {}; send MEMBER CANCEL {id} to keep it",
                    standing.name()
                )),
            };
        }
        if let Some((other, _)) = self.present().find(|(_, row)| row.peer_address == peer_address) {
            return Err(format!(
                "node {} has the address {peer_address} already; use the peer address of node {id}",
                other.0
            ));
        }
        if self.present().count() >= NODES_MAX {
            return Err(format!("a cluster has at most {NODES_MAX} nodes; remove one first"));
        }
        if !self.rows.contains(&node) && self.rows.len() >= NODES_EVER_MAX {
            return Err(format!(
                "this cluster has had {NODES_EVER_MAX} nodes; reuse the ID of a removed node"
            ));
        }
        let life = self.rows.get(&node).map_or(0, |row| row.life + 1);
        if life >= LIVES_MAX {
            return Err(format!("node {id} has returned {LIVES_MAX} times; use another node ID"));
        }
        self.rows.insert(node, MemberRow { peer_address, standing: MemberStanding::Active, life });
        Ok(())
    }

    /// Notes that a node has lost its data: increases `MemberRow::life`, so that the shards
    /// replace the node's old replicas. Returns the new value, or `None` if the node is unknown or
    /// the value has reached its limit.
    pub fn renounce(&mut self, node: NodeId) -> Option<u32> {
        self.rows.get(&node).filter(|row| row.life + 1 < LIVES_MAX)?;
        self.rows.change(&node, |row| {
            row.life += 1;
            row.life
        })
    }

    /// How often the node has lost its data, and returned without its old replicas
    /// (`MemberRow::life`).
    #[must_use]
    pub fn life(&self, node: NodeId) -> u32 {
        self.rows.get(&node).map_or(0, |row| row.life)
    }

    /// Changes the state of a leaving member to `Closing`. From then on, the session of the member
    /// is not renewed. So the session ends soon, and the member can be removed.
    pub fn close(&mut self, node: NodeId) {
        if self.standing(node) == Some(MemberStanding::Leaving) {
            self.rows.change(&node, |row| row.standing = MemberStanding::Closing);
        }
    }

    /// Removes a leaving member. Its data directory (`identity`) is not accepted again. Returns
    /// false if the member was not leaving.
    pub fn forget(&mut self, serial: u64, node: NodeId, identity: Option<Identity>) -> bool {
        if !self.standing(node).is_some_and(MemberStanding::is_leaving) {
            return false;
        }
        self.rows.change(&node, |row| row.standing = MemberStanding::Gone);
        if let Some(identity) = identity {
            self.retired.insert(serial, Retired { node, identity });
        }
        while self.retired.len() > RETIRED_MAX {
            let oldest = *self.retired.iter().next().expect("the table is not empty").0;
            self.retired.remove(&oldest);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::tables::Tables;
    use MemberStanding::{Active, Draining, Gone, Leaving};

    fn address(node: u64) -> String {
        format!("host{node}:7412")
    }

    fn cluster(nodes: u64) -> Members {
        let founders: Vec<_> = (1..=nodes).map(|node| (NodeId(node), address(node))).collect();
        Members::new(&founders)
    }

    fn add(node: u64, peer_address: String) -> MemberOp {
        MemberOp::Add(MemberAdd { node: NodeId(node), peer_address })
    }

    fn refused(members: &mut Members, op: MemberOp, why: &str) {
        let before = members.digest();
        let text = members.change(op).expect_err(why);
        assert!(text.contains(why), "{text}");
        assert_eq!(members.digest(), before, "a refusal changes nothing");
    }

    #[test]
    fn every_change_of_a_member_changes_the_digest() {
        let mut members = cluster(3);
        let mut digests = alloc::vec![members.digest()];
        let steps = [
            (add(4, address(4)), Active),
            (MemberOp::Drain(NodeId(4)), Draining),
            (MemberOp::Remove(NodeId(4)), Leaving),
        ];
        for (op, standing) in steps {
            members.change(op).expect("the change is allowed");
            assert_eq!(members.standing(NodeId(4)), Some(standing));
            digests.push(members.digest());
        }
        assert!(members.forget(77, NodeId(4), Some(Identity(44))));
        digests.push(members.digest());
        assert_eq!(members.standing(NodeId(4)), Some(Gone));
        assert!(
            members
                .session_refusal(NodeId(4), Identity(45))
                .is_some_and(|text| text.contains("MEMBER ADD 4"))
        );
        members.change(add(4, address(44))).expect("a removed node may return with another address");
        digests.push(members.digest());
        assert_eq!(members.session_refusal(NodeId(4), Identity(45)), None);
        let text = members.session_refusal(NodeId(4), Identity(44)).expect("the directory is retired");
        assert!(text.contains("belongs to a member that was removed"), "{text}");
        assert_eq!(members.retired().collect::<Vec<_>>(), [Identity(44)]);
        digests.sort_unstable();
        assert!(digests.is_sorted_by(|a, b| a < b), "all digests differ: {digests:?}");
    }

    #[test]
    fn an_invalid_change_is_refused_with_a_remedy() {
        let mut members = cluster(3);
        let drain = |node| MemberOp::Drain(NodeId(node));
        let remove = |node| MemberOp::Remove(NodeId(node));
        let cancel = |node| MemberOp::Cancel(NodeId(node));
        for op in [drain(9), remove(9), cancel(9)] {
            refused(&mut members, op, "node 9 is not a member of this cluster");
        }
        refused(&mut members, add(0, address(0)), "from 1 to 4294967295");
        refused(&mut members, add(1 << 32, address(4)), "from 1 to 4294967295");
        refused(&mut members, add(2, address(4)), "already, at host2:7412");
        refused(&mut members, add(4, address(2)), "node 2 has the address host2:7412 already");
        let before = members.digest();
        members.change(add(2, address(2))).expect("a repeated change has no effect");
        members.change(cancel(2)).expect("the node is active already");
        assert_eq!(members.digest(), before);
        members.change(remove(1)).expect("two active nodes remain");
        members.change(remove(1)).expect("a repeated change has no effect");
        refused(&mut members, drain(1), "is being removed");
        refused(&mut members, add(1, address(1)), "a member already and leaving");
        members.change(drain(2)).expect("one active node remains");
        members.change(drain(2)).expect("a repeated change has no effect");
        refused(&mut members, drain(3), "last active node");
        refused(&mut members, remove(3), "last active node");
        members.change(cancel(2)).expect("the node stays");
        members.change(remove(3)).expect("node 2 is active again");
        assert!(!members.forget(1, NodeId(2), None), "node 2 is not leaving");
        assert!(members.forget(1, NodeId(3), None) && !members.forget(2, NodeId(3), None));
        members.change(remove(3)).expect("the node was removed already");
        refused(&mut members, cancel(3), "MEMBER ADD 3");
        refused(&mut members, drain(3), "MEMBER ADD 3");
    }

    #[test]
    fn the_number_of_rows_is_limited() {
        let mut members = cluster(1);
        let most = NODES_EVER_MAX as u64;
        for node in 2..=most {
            members.change(add(node, address(node))).expect("the limit is not reached");
            if members.present().count() == NODES_MAX {
                refused(&mut members, add(most + 1, address(0)), "at most 64 nodes");
                members.change(MemberOp::Remove(NodeId(node))).expect("other nodes are active");
                assert!(members.forget(node, NodeId(node), Some(Identity(node.into()))));
            }
        }
        refused(&mut members, add(most + 1, address(0)), "has had 1024 nodes");
        members.change(add(most, address(most))).expect("a removed node may return");
        for life in 2..u64::from(LIVES_MAX) {
            members.change(MemberOp::Remove(NodeId(most))).expect("other nodes are active");
            assert!(members.forget(most + 1 + life, NodeId(most), Some(Identity(0))));
            members.change(add(most, address(most))).expect("a removed node may return");
        }
        assert_eq!(members.retired.len(), RETIRED_MAX);
        members.change(MemberOp::Remove(NodeId(most))).expect("other nodes are active");
        assert!(members.forget(u64::MAX, NodeId(most), None));
        refused(&mut members, add(most, address(most)), "use another node ID");
    }
}
