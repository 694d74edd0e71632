//! Connects to all members, and checks who answers.
//!
//! Behind a forwarded port, an advertised address may lead nowhere, or to another cluster.
//!
//! Invariants:
//! - A node that answers at an address that the user has given is used through that address.
//! - Any other node must show that it belongs to the cluster of the first node. If it cannot, it is
//!   used only if the first node's own advertised address leads to that node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_client::{Connector, Error, Member, Node};
use tokio::task::JoinSet;

use crate::identity::{Identity, Relation};

/// The end of the error for an address at which the wrong node answers.
pub(crate) const WRONG_ADDRESS_CURE: &str =
    "give the node's address with --server, or correct its --advertise";

/// A connection to a node that has said who it is.
#[derive(Debug)]
pub(crate) struct Contact {
    pub(crate) node: Node,
    pub(crate) identity: Identity,
    /// The address for further connections to this node.
    pub(crate) address: String,
    /// True if `node` is connected to an address that the user has given.
    pub(crate) is_given: bool,
}

/// Who answers at the address that the first node advertises.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AtOwnAddress {
    Itself,
    /// Another process, which no id tells from it. The other members may have such copies too.
    Copy,
    Neither,
}

type Answers = BTreeMap<String, Result<Contact, Error>>;

/// The connections to the members of one cluster.
#[derive(Debug)]
pub(crate) struct Contacts {
    /// The node that has listed the members.
    pub(crate) first: Contact,
    /// The other members that have started, by their ids.
    pub(crate) others: BTreeMap<u64, Result<Contact, Error>>,
}

impl Contact {
    pub(crate) async fn of(mut node: Node, address: String, is_given: bool) -> Result<Self, Error> {
        let identity = Identity::read(&mut node).await?;
        Ok(Self { node, identity, address, is_given })
    }

    fn id(&self) -> u64 {
        self.identity.status.node
    }

    async fn check_own_address(&mut self, advertised: &str, answers: &Answers) -> AtOwnAddress {
        if advertised == self.address {
            return AtOwnAddress::Itself;
        }
        let Some(Ok(other)) = answers.get(advertised) else { return AtOwnAddress::Neither };
        if other.id() != self.id() || self.identity.relation_to(&other.identity) == Relation::OtherCluster {
            AtOwnAddress::Neither
        } else if self.identity.is_same_process(&mut self.node, &other.identity).await {
            // The given address may be a load balancer, which chooses a node for each connection.
            advertised.clone_into(&mut self.address);
            AtOwnAddress::Itself
        } else {
            AtOwnAddress::Copy
        }
    }

    /// Says what `other` is, if it must not be taken for a member of this node's cluster.
    fn objection_to(&self, other: &Self, at_own_address: AtOwnAddress) -> Option<&'static str> {
        match (self.identity.relation_to(&other.identity), at_own_address) {
            (Relation::OtherCluster, _) => Some("a node of another cluster"),
            _ if other.is_given => None,
            (_, AtOwnAddress::Itself) | (Relation::SameDirectories, AtOwnAddress::Neither) => None,
            _ => Some("a node that may belong to another cluster"),
        }
    }
}

impl Contacts {
    /// Asks all given and advertised addresses at the same time. `limit` applies to each step.
    pub(crate) async fn find(
        connector: &Connector,
        mut first: Contact,
        given: &[String],
        members: &[Member],
        limit: Duration,
    ) -> Self {
        let present = members.iter().filter(|member| !member.client.is_empty() && member.standing != "gone");
        let mut advertised: BTreeMap<u64, &String> =
            present.map(|member| (member.node, &member.client)).collect();
        let addresses: BTreeSet<&String> = given.iter().chain(advertised.values().copied()).collect();
        let mut calls = JoinSet::new();
        for address in addresses.into_iter().filter(|&address| *address != first.address).cloned() {
            let connector = connector.clone();
            let is_given = given.contains(&address);
            calls.spawn(async move {
                let answer = match connector.connect_node(&address, limit).await {
                    Ok(node) => Contact::of(node, address.clone(), is_given).await,
                    Err(error) => Err(error),
                };
                (address, answer)
            });
        }
        let answers: Answers = calls.join_all().await.into_iter().collect();
        let at_own_address = match advertised.remove(&first.id()) {
            Some(address) => first.check_own_address(address, &answers).await,
            None => AtOwnAddress::Neither,
        };
        let objection = |other: &Contact| first.objection_to(other, at_own_address);
        // Each member has an error until it is found at any address.
        let error_at = |address: &String| {
            let who = match answers.get(address) {
                Some(Err(error)) => return error.clone(),
                Some(Ok(other)) => objection(other).unwrap_or("another member"),
                None => "another member",
            };
            Error::Unreachable(format!("{address}: {who} answers there; {WRONG_ADDRESS_CURE}"))
        };
        let mut others: BTreeMap<u64, Result<Contact, Error>> =
            advertised.into_iter().map(|(id, address)| (id, Err(error_at(address)))).collect();
        for contact in answers.into_values().flatten().filter(|other| objection(other).is_none()) {
            if let Some(known) = others.get_mut(&contact.id())
                && (known.is_err() || contact.is_given)
            {
                *known = Ok(contact);
            }
        }
        Self { first, others }
    }

    pub(crate) fn reached(&self) -> impl Iterator<Item = &Contact> {
        [&self.first].into_iter().chain(self.others.values().flatten())
    }

    pub(crate) fn into_members(mut self) -> BTreeMap<u64, Result<Contact, Error>> {
        self.others.insert(self.first.id(), Ok(self.first));
        self.others
    }
}
