//! The places of the shards in a cluster that has run MEMBER SPREAD.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::id::NodeId;
use crate::limits::{FIRST_SHARD_VOTERS, NODES_MAX, REPLICAS, SHARDS_MAX};
use crate::wire::{Malformed, Wire};

/// The last plan that shard 0 has stored.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Spread {
    /// Rises with each change of the members, zones or chosen leaders. Shard 0 ignores a plan that
    /// was made for an earlier revision.
    pub revision: u64,
    /// True if `voters` was planned for this revision.
    pub is_current: bool,
    /// The nodes of each shard, with the preferred leader first. Empty before the first plan.
    pub voters: Vec<Vec<NodeId>>,
}

impl Spread {
    fn node_ids(&self) -> Vec<u32> {
        let ids: BTreeSet<u32> = self.voters.iter().flatten().map(|node| node.0).map(narrow).collect();
        ids.into_iter().collect()
    }
}

fn narrow<Wide, Narrow: TryFrom<Wide, Error: core::fmt::Debug>>(number: Wide) -> Narrow {
    Narrow::try_from(number).expect("the limits of a cluster bound its node IDs, nodes and shards")
}

/// A replica takes one byte, the position of its node in a list of IDs. With more, the longest
/// member list would not fit its file.
impl Wire for Spread {
    fn put(&self, out: &mut Vec<u8>) {
        let ids = self.node_ids();
        (self.revision, self.is_current).put(out);
        ids.put(out);
        out.push(narrow(self.voters.len()));
        for voters in &self.voters {
            out.push(narrow(voters.len()));
            for node in voters {
                out.push(narrow(ids.partition_point(|id| u64::from(*id) < node.0)));
            }
        }
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        const INVALID: Malformed = Malformed("invalid places of shards");
        let (revision, is_current) = Wire::take(input)?;
        let mut spread = Self { revision, is_current, voters: Vec::new() };
        let ids = Vec::<u32>::take(input)?;
        for shard in 0..u8::take(input)? {
            let mut voters = Vec::new();
            for _ in 0..u8::take(input)? {
                let id = ids.get(usize::from(u8::take(input)?)).ok_or(INVALID)?;
                voters.push(NodeId((*id).into()));
            }
            let count_max = if shard == 0 { FIRST_SHARD_VOTERS } else { REPLICAS };
            if !(1..=count_max).contains(&voters.len()) || BTreeSet::from_iter(&voters).len() < voters.len() {
                return Err(INVALID);
            }
            spread.voters.push(voters);
        }
        if spread.voters.len() > SHARDS_MAX.into() || ids.len() > NODES_MAX || ids != spread.node_ids() {
            return Err(INVALID);
        }
        Ok(spread)
    }
}
