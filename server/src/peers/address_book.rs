//! The known nodes of the cluster: their addresses, and which of them to refuse.
//!
//! The member list of the cluster has priority. It comes from the data directory at the start, and
//! later from the engine (`Effect::Members`). As long as this list does not contain a node, the
//! node's address comes from a provisional source: the founding configuration, the response to a
//! join request, or the greeting of the node itself. An unknown node that belongs to this cluster
//! is accepted, because it may have been added while this node was down.
//!
//! The cluster counts how often each node has started again without its earlier data, for example
//! after it was removed and added again under the same id. This number is the node's life number.
//!
//! Invariants:
//! - With the same life number, a known node is accepted only with its known data directory. With
//!   another directory, the node may have forgotten votes or acknowledged entries.
//! - A removed node is neither accepted nor dialled until it has a higher life number.
//! - At most `NODES_MAX` nodes are known from provisional sources only.
//!
//! Subtlety: the member list of this node may be out of date, especially after a restart. In the
//! meantime, another member may have been removed and added again with a new data directory. This
//! member may even be the one that has to send the newer list. Therefore a node is accepted if its
//! life number is higher than the one known here. This is safe, because only the cluster assigns
//! these numbers, and the cluster does not rely on replicas with lower ones. If an operator deletes
//! a data directory by mistake, the node starts with the same life number as before, and is
//! refused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use quorate_protocol::feature_level::{FeatureLevel, NodeLevels};
use quorate_protocol::id::{Identity, NodeId};
use quorate_protocol::limits::NODES_MAX;
use quorate_protocol::members::{Member, MemberList};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use super::levels::ClusterLevel;

#[derive(Debug, Default)]
struct Nodes {
    cluster_level: ClusterLevel,
    /// The members of the cluster.
    members: BTreeMap<NodeId, Member>,
    /// The nodes that were removed from the cluster, and the life number that each of them had: how
    /// often it had started again without its earlier data.
    removed: BTreeMap<NodeId, u32>,
    /// The ids of the data directories of removed members. A node with such a directory is never
    /// accepted again.
    retired: BTreeSet<Identity>,
    /// What the log of shard 0 said when this node started: for each node, the id of its data
    /// directory and its life number (how often it has started again without its earlier data). The
    /// log may be newer than the member list.
    logged: BTreeMap<NodeId, (Identity, u32)>,
    /// Addresses from other sources than the member list, for example from the first frame that the
    /// node itself has sent. Each comes with the life number that the node had when it used this
    /// address (how often it had started again without its earlier data).
    provisional: BTreeMap<NodeId, (u32, String)>,
}

/// The known nodes of the cluster: their addresses, and which of them to refuse.
#[derive(Debug, Default)]
pub struct AddressBook {
    nodes: Mutex<Nodes>,
    /// True if another member has reported that this node was removed from the cluster.
    self_removed: AtomicBool,
    /// If another member knows this node with another data directory: the text of its refusal.
    directory_refusal: OnceLock<String>,
    changed: Notify,
}

impl AddressBook {
    /// Called at the start, before this node connects to others. `addresses` contains the addresses
    /// that this node knows from other sources than the member list. `logged` contains, for each
    /// node that the recovered log names, the id of its data directory and its life number (how
    /// often it has started again without its earlier data).
    pub fn begin(
        &self,
        addresses: impl IntoIterator<Item = (NodeId, String)>,
        logged: BTreeMap<NodeId, (Identity, u32)>,
    ) {
        let mut nodes = self.nodes.lock();
        nodes.provisional.extend(addresses.into_iter().map(|(node, address)| (node, (0, address))));
        nodes.logged = logged;
        drop(nodes);
        self.changed.notify_waiters();
    }

    /// Replaces the member list by a newer one. Drops the addresses from other sources, except
    /// those of nodes that the list does not contain, or that were added again after the list was
    /// written.
    pub fn set_members(&self, list: MemberList) {
        let mut nodes = self.nodes.lock();
        nodes.members = list.members.into_iter().map(|member| (member.node, member)).collect();
        nodes.removed = list.removed.into_iter().collect();
        nodes.retired = list.retired.into_iter().collect();
        let mut provisional = std::mem::take(&mut nodes.provisional);
        provisional.retain(|node, (life, _)| nodes.life(*node).is_none_or(|known| known < *life));
        nodes.provisional = provisional;
        drop(nodes);
        self.changed.notify_waiters();
    }

    /// Sets the cluster's feature level. Nodes whose release does not support it are refused.
    pub fn set_cluster_level(&self, level: FeatureLevel) {
        self.nodes.lock().cluster_level = ClusterLevel { known: level, below_floor: None };
        self.changed.notify_waiters();
    }

    /// Notes the level of this node's data, if it is below the floor. That holds until the next
    /// `set_cluster_level`.
    pub fn set_level_below_floor(&self, level: Option<FeatureLevel>) {
        self.nodes.lock().cluster_level.below_floor = level;
    }

    /// Returns the cluster's feature level, as far as this node knows.
    #[must_use]
    pub fn cluster_level(&self) -> FeatureLevel {
        self.nodes.lock().cluster_level.known
    }

    /// Returns the ids of the data directories that present and former members are known to have.
    #[must_use]
    pub fn directory_ids(&self) -> BTreeSet<Identity> {
        let nodes = self.nodes.lock();
        let present = nodes.members.values().filter_map(|member| member.identity);
        present.chain(nodes.retired.iter().copied()).collect()
    }

    /// Returns the reason why a node must be refused because of its feature levels.
    #[must_use]
    pub fn level_refusal(&self, node: NodeId, levels: NodeLevels) -> Option<String> {
        self.nodes.lock().cluster_level.refusal(node, levels)
    }

    /// Returns a future that completes at the next change of the known nodes after this call.
    pub fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// Returns true if the node was removed from the cluster while it had this life number or a
    /// higher one. A node that is added again gets a higher number.
    #[must_use]
    pub fn is_removed(&self, node: NodeId, life: u32) -> bool {
        self.nodes.lock().is_removed(node, life)
    }

    /// Notes that another member has reported the removal of this node. This node may not learn
    /// of its removal from its own Raft log, because the log may end before the entry that removes
    /// the node. The report is reliable, because a removed node never returns with the same data
    /// directory.
    pub fn set_self_removed(&self) {
        self.self_removed.store(true, Ordering::Relaxed);
        self.changed.notify_waiters();
    }

    /// Returns true if this node knows that it was removed from the cluster. `life` is its life
    /// number, which rises when a removed node is added again.
    #[must_use]
    pub fn is_self_removed(&self, local: NodeId, life: u32) -> bool {
        self.self_removed.load(Ordering::Relaxed) || self.is_removed(local, life)
    }

    /// Notes that another member knows this node with another data directory. Returns false if
    /// this was known already.
    pub(super) fn set_directory_refused(&self, reason: String) -> bool {
        let is_new = self.directory_refusal.set(reason).is_ok();
        if is_new {
            self.changed.notify_waiters();
        }
        is_new
    }

    /// Returns true if another member knows this node with another data directory.
    #[must_use]
    pub fn is_directory_refused(&self) -> bool {
        self.directory_refusal.get().is_some()
    }

    /// Waits until another member refuses this node's data directory, and returns its reason.
    pub async fn until_directory_refused(&self) -> &str {
        loop {
            let changed = self.changed();
            if let Some(reason) = self.directory_refusal.get() {
                return reason;
            }
            changed.await;
        }
    }

    /// Returns true if the cluster will never accept a node with this data directory again.
    #[must_use]
    pub fn is_retired(&self, node: NodeId, identity: Identity, life: u32) -> bool {
        let nodes = self.nodes.lock();
        nodes.is_removed(node, life) || nodes.retired.contains(&identity)
    }

    /// Returns the reason why the cluster must refuse a node, or `None` if the node may connect.
    /// `identity` is the id of the node's data directory. `life` is the node's life number, which
    /// rises when the node is added again with a new directory.
    #[must_use]
    pub fn refusal(&self, node: NodeId, identity: Identity, life: u32) -> Option<String> {
        let nodes = self.nodes.lock();
        let id = node.0;
        if nodes.is_removed(node, life) {
            return Some(format!(
                "node {id} has been removed from this cluster; start it with an empty data directory and --join to \
                 add it again under its id"
            ));
        }
        if nodes.retired.contains(&identity) {
            return Some(format!(
                "the data directory of node {id} belongs to a member that was removed; start the node with an empty \
                 data directory and --join"
            ));
        }
        if nodes.identity(node).is_some_and(|(known, before)| known != identity && before >= life) {
            return Some(other_directory_refusal(node));
        }
        let known = nodes.life(node).is_some() || nodes.provisional.contains_key(&node);
        (!known && nodes.provisional.len() >= NODES_MAX).then(|| {
            format!(
                "node {id} is unknown, and so are {NODES_MAX} other nodes, which is the limit; stop the nodes that \
                 are not members of this cluster"
            )
        })
    }

    /// Returns an error text if a new node, which has no data yet, must not join the cluster under
    /// this id, because another data directory already belongs to the id.
    #[must_use]
    pub fn join_refusal(&self, node: NodeId) -> Option<String> {
        let nodes = self.nodes.lock();
        nodes.identity(node).is_some().then(|| other_directory_refusal(node))
    }

    /// Notes the address that an accepted node has sent in its greeting (first frame). `life` is
    /// the node's life number, which rises when the node is added again without its earlier data.
    /// If the member list contains the node with this number or a higher one, the list has priority
    /// and the address is ignored.
    pub fn note_greeting(&self, node: NodeId, address: &str, life: u32) {
        let mut nodes = self.nodes.lock();
        let greeting = (life, address.to_owned());
        let is_new = !address.is_empty()
            && nodes.life(node).is_none_or(|known| known < life)
            && nodes.provisional.get(&node).is_none_or(|known| *known != greeting && known.0 <= life);
        if is_new {
            nodes.provisional.insert(node, greeting);
            drop(nodes);
            self.changed.notify_waiters();
        }
    }

    /// Returns the nodes of the cluster and the addresses at which other nodes reach them.
    #[must_use]
    pub fn addresses(&self) -> BTreeMap<NodeId, String> {
        let nodes = self.nodes.lock();
        let members = nodes.members.values();
        let mut addresses: BTreeMap<NodeId, String> =
            members.map(|member| (member.node, member.peer_address.clone())).collect();
        // `provisional` contains addresses from other sources than the member list. `set_members`
        // removes them as soon as the list is as new. So the remaining ones are newer than the
        // addresses in the list, and replace them here.
        addresses.extend(nodes.provisional.iter().map(|(node, (_, address))| (*node, address.clone())));
        addresses
    }
}

impl Nodes {
    /// Returns the last known life number of a present or former member: how often the node has
    /// started again without its earlier data.
    fn life(&self, node: NodeId) -> Option<u32> {
        self.members.get(&node).map(|member| member.life).or_else(|| self.removed.get(&node).copied())
    }

    fn is_removed(&self, node: NodeId, life: u32) -> bool {
        self.removed.get(&node).is_some_and(|last| *last >= life)
    }

    /// Returns the id of the data directory that a node is known to use, and the node's life number
    /// (how often it has started again without its earlier data).
    fn identity(&self, node: NodeId) -> Option<(Identity, u32)> {
        let listed = self.members.get(&node).and_then(|member| Some((member.identity?, member.life)));
        let is_current =
            |life| !self.is_removed(node, life) && self.life(node).is_none_or(|known| life >= known);
        let logged = self.logged.get(&node).copied().filter(|(_, life)| is_current(*life));
        // If the log of shard 0 and the member list name directories for the same life number, the
        // member list has priority: `max_by_key` returns the last maximum.
        logged.into_iter().chain(listed).max_by_key(|(_, life)| *life)
    }
}

/// The beginning of the refusal of a node with another data directory. The refused node recognizes
/// it by these words, which are the same in all releases.
pub(super) fn other_directory(node: NodeId) -> String {
    format!("node {} is known with another data directory", node.0)
}

fn other_directory_refusal(node: NodeId) -> String {
    let (reason, node) = (other_directory(node), node.0);
    format!(
        "{reason}; restore that directory, or remove the node with `quorate \
         member remove {node}` and start it with an empty directory and --join"
    )
}

#[cfg(test)]
mod tests {
    use quorate_protocol::members::MemberStanding;

    use super::*;

    fn member(node: u64, identity: u128, life: u32, peer_address: &str) -> Member {
        Member {
            node: NodeId(node),
            identity: (identity > 0).then_some(Identity(identity)),
            life,
            standing: MemberStanding::Active,
            client_address: String::new(),
            peer_address: peer_address.into(),
        }
    }

    /// Returns a member list. The nodes in `removed` had been added to the cluster only once, so
    /// their life number is 0.
    fn list(members: Vec<Member>, removed: &[u64]) -> MemberList {
        let removed = removed.iter().map(|node| (NodeId(*node), 0)).collect();
        MemberList {
            version: 1,
            level: FeatureLevel::FIRST,
            members,
            removed,
            retired: vec![Identity(99)],
            ..MemberList::default()
        }
    }

    fn dialled(address_book: &AddressBook) -> Vec<(u64, String)> {
        address_book.addresses().into_iter().map(|(node, address)| (node.0, address)).collect()
    }

    #[test]
    fn the_member_list_has_priority_over_provisional_addresses() {
        let address_book = AddressBook::default();
        let founders = [(NodeId(1), "a:1".to_owned()), (NodeId(2), "b:1".to_owned())];
        address_book.begin(founders, [(NodeId(2), (Identity(2), 0))].into());
        assert!(
            address_book
                .refusal(NodeId(2), Identity(9), 0)
                .is_some_and(|why| why.contains("another data directory"))
        );
        assert!(
            address_book.refusal(NodeId(4), Identity(4), 0).is_none(),
            "the log of this node may be out of date"
        );
        address_book.note_greeting(NodeId(4), "d:1", 0);
        assert_eq!(dialled(&address_book), [(1, "a:1".into()), (2, "b:1".into()), (4, "d:1".into())]);
        address_book.set_members(list(vec![member(2, 0, 0, "b:2"), member(4, 4, 0, "d:2")], &[1]));
        assert_eq!(
            dialled(&address_book),
            [(2, "b:2".into()), (4, "d:2".into())],
            "node 1 is removed, the other addresses have changed"
        );
        assert!(
            address_book.refusal(NodeId(2), Identity(9), 0).is_some(),
            "the log knows a data directory that the older member list lacks"
        );
        address_book.set_members(list(vec![member(2, 0, 1, "b:2"), member(4, 4, 0, "d:2")], &[1]));
        assert!(
            address_book.refusal(NodeId(2), Identity(9), 0).is_none(),
            "node 2 was added again and has no known data directory yet"
        );
        let retired = address_book.refusal(NodeId(2), Identity(99), 0);
        assert!(
            retired.is_some_and(|why| why.contains("that was removed")),
            "a data directory of an earlier life is refused"
        );
        assert!(address_book.is_removed(NodeId(1), 0) && !address_book.is_removed(NodeId(2), 0));
        assert!(!address_book.is_removed(NodeId(1), 1), "only the earlier life was removed");
        assert!(
            address_book
                .refusal(NodeId(1), Identity(1), 0)
                .is_some_and(|why| why.contains("has been removed"))
        );
        address_book.note_greeting(NodeId(4), "d:3", 0);
        assert_eq!(
            dialled(&address_book)[1],
            (4, "d:2".into()),
            "the greeting of a listed member does not change its address"
        );
        assert!(address_book.join_refusal(NodeId(4)).is_some(), "node 4 has a data directory");
        assert!(address_book.join_refusal(NodeId(1)).is_none(), "a removed node may join again");
        assert!(address_book.join_refusal(NodeId(7)).is_none());
    }

    /// A node that applies old log entries has an out-of-date member list. It must not refuse the
    /// node that sends it the newer entries, even if that node was removed from the cluster and
    /// added again in the meantime.
    #[test]
    fn a_later_life_of_a_node_than_the_one_known_here_is_accepted() {
        let address_book = AddressBook::default();
        let founders = [(NodeId(1), "a:1".to_owned()), (NodeId(2), "b:1".to_owned())];
        address_book.begin(founders, [(NodeId(1), (Identity(1), 0))].into());
        let is_refused = |identity, life| address_book.refusal(NodeId(1), Identity(identity), life).is_some();
        for (members, removed) in [(vec![member(1, 1, 0, "a:1")], &[][..]), (vec![], &[1])] {
            assert!(is_refused(7, 0), "the same life with another directory may have forgotten votes");
            assert!(!is_refused(7, 1), "the cluster has removed the node and added it again");
            assert!(is_refused(99, 0), "the log names another directory");
            let members = members.into_iter().chain([member(2, 2, 0, "b:1")]);
            address_book.set_members(list(members.collect(), removed));
        }
        assert!(is_refused(99, 1), "a retired directory is never accepted again");
        assert_eq!(dialled(&address_book), [(2, "b:1".into())]);
        address_book.note_greeting(NodeId(1), "a:2", 1);
        address_book.note_greeting(NodeId(1), "a:0", 0);
        assert_eq!(
            dialled(&address_book),
            [(1, "a:2".into()), (2, "b:1".into())],
            "the address of the later life counts"
        );
        address_book.set_members(list(vec![member(1, 1, 0, "a:1"), member(2, 2, 0, "b:1")], &[]));
        assert_eq!(dialled(&address_book)[0], (1, "a:2".into()), "the member list is still out of date");
        address_book.set_members(list(vec![member(1, 7, 1, "a:3")], &[]));
        assert_eq!(dialled(&address_book), [(1, "a:3".into())], "the member list is up to date");
        assert!(is_refused(8, 1) && !is_refused(7, 1) && !is_refused(8, 2));
    }

    #[test]
    fn the_number_of_provisional_nodes_is_bounded() {
        let address_book = AddressBook::default();
        for node in (1..=NODES_MAX as u64).map(NodeId) {
            assert!(address_book.refusal(node, Identity(1), 0).is_none());
            address_book.note_greeting(node, "x:1", 0);
        }
        assert!(
            address_book.refusal(NodeId(1), Identity(1), 0).is_none(),
            "a node that was accepted before is accepted again"
        );
        assert!(address_book.refusal(NodeId(100_000), Identity(1), 0).is_some());
    }
}
