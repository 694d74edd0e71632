//! The replies to SENTINEL and ROLE, in the forms of Redis.
//!
//! Invariant: with `--sentinel-fail-fast`, a node that names no master makes each client ask the
//! next node. No reply does that: Predis stops at nil, and redis-rb at an error.

use std::sync::atomic::Ordering;

use quorate_engine::effect::SentinelView;
use quorate_protocol::acl::ROOT;
use quorate_protocol::command::{ConnectionCommand, MasterQuery, SentinelCommand};
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::sentinel::AnnouncedNode;

use crate::os::log_limit::OnceAMinute;
use crate::shared_state::Shared;

const SHOWN_NAME_BYTES: usize = 128;

static WRONG_NAME_WARNING: OnceAMinute = OnceAMinute::new();

pub(super) fn run(command: &SentinelCommand, shared: &Shared) -> Reply {
    let view = shared.sentinel.lock().clone();
    reply(command, view, shared)
}

/// Returns `None` if the connection must end instead of a reply.
pub(super) fn run_for_redis_client(command: &SentinelCommand, shared: &Shared) -> Option<Reply> {
    let view = shared.sentinel.lock().clone();
    let must_ask_next =
        view.as_ref().is_some_and(|view| view.master.is_none() && is_discovery(command, &view.master_name));
    if shared.sentinel_fails_fast && must_ask_next {
        return None;
    }
    Some(reply(command, view, shared))
}

/// Returns true for the queries by which clients find nodes. SENTINELS is one of them, because
/// Predis would replace its own list with the empty one. CKQUORUM is for monitoring.
fn is_discovery(command: &SentinelCommand, master_name: &str) -> bool {
    match command {
        SentinelCommand::Masters => true,
        SentinelCommand::About(name, query) => *name == master_name && *query != MasterQuery::Quorum,
        SentinelCommand::Role | SentinelCommand::MyId | SentinelCommand::Administer(_) => false,
    }
}

fn reply(command: &SentinelCommand, view: Option<SentinelView>, shared: &Shared) -> Reply {
    let Some(view) = view else {
        // Clients look for these first words to find out whether a server is a Sentinel.
        let name = if *command == SentinelCommand::Role { "role" } else { "sentinel" };
        return error(format!(
            "unknown command '{name}', because this node is no Sentinel; start all nodes with --sentinel-master NAME"
        ));
    };
    let replies = Replies { view, cluster_id: shared.description.cluster_id() };
    match command {
        SentinelCommand::Role => replies.role(),
        SentinelCommand::Masters => Reply::Array(replies.master().into_iter().collect()),
        SentinelCommand::MyId => Reply::text(replies.id_of(&replies.view.me)),
        SentinelCommand::About(name, query) if *name == replies.view.master_name => {
            replies.about_master(*query)
        }
        SentinelCommand::About(name, query) => replies.about_unknown(name, *query),
        SentinelCommand::Administer(advice) => {
            error(format!("these Sentinels only answer queries; {advice}"))
        }
    }
}

/// Returns true if the connection of a Redis client must end instead of a reply. Lettuce and a
/// starting Redisson ask only the first Sentinel that completes their handshake, and stop at nil.
pub(super) fn ends_handshake(command: &ConnectionCommand, shared: &Shared) -> bool {
    let is_handshake = match command {
        ConnectionCommand::ClientSetInfo(_, library) => library.starts_with(b"Lettuce"),
        // A script may wait for the PONG of a new node before it starts the next one.
        ConnectionCommand::Ping(_) => shared.was_cut_off.load(Ordering::Relaxed),
        // Redisson would repeat a login that gets LOADING.
        _ => command.credentials().is_some_and(|login| login.user != ROOT && !shared.logins.knows_users()),
    };
    is_handshake && shared.is_cut_off_sentinel()
}

struct Replies {
    view: SentinelView,
    cluster_id: String,
}

impl Replies {
    /// Every ready node takes writes, so a client with an older answer may stay.
    fn role(&self) -> Reply {
        Reply::Array(if self.view.is_ready {
            vec![Reply::text("master"), Reply::Int(0), Reply::Array(Vec::new())]
        } else {
            vec![Reply::text("sentinel"), Reply::Array(Vec::new())]
        })
    }

    fn about_master(&self, query: MasterQuery) -> Reply {
        let view = &self.view;
        match query {
            MasterQuery::Address => view.master.as_ref().map_or(Reply::Nil, |master| {
                Reply::Array(vec![Reply::text(master.host.clone()), Reply::text(master.port.to_string())])
            }),
            // After any other reply than an error, node-redis would ask this node again.
            MasterQuery::State => self.master().unwrap_or_else(|| {
                error(
                    "No such master with that name, because this node is not ready; ask another node".into(),
                )
            }),
            MasterQuery::Replicas => Reply::Array(Vec::new()),
            MasterQuery::Sentinels => {
                let describe =
                    |node: &AnnouncedNode| map(self.fields(format!("node{}", node.node.0), node, "sentinel"));
                Reply::Array(view.others.iter().map(describe).collect())
            }
            MasterQuery::Quorum if view.master.is_some() => Reply::OK,
            MasterQuery::Quorum => Reply::error(Code::ClusterDown, "this node names no master; see its log"),
        }
    }

    fn about_unknown(&self, name: &[u8], query: MasterQuery) -> Reply {
        let own = &self.view.master_name;
        // The reply nil cannot tell the client what is wrong.
        if WRONG_NAME_WARNING.is_due() {
            tracing::warn!(
                "a client asks for the master '{}', but --sentinel-master is '{own}'; give both the same name (this \
                 is logged at most once a minute)",
                name[..name.len().min(SHOWN_NAME_BYTES)].escape_ascii()
            );
        }
        match query {
            MasterQuery::Address => Reply::Nil,
            _ => error(format!("No such master with that name; --sentinel-master is '{own}'")),
        }
    }

    fn master(&self) -> Option<Reply> {
        let mut fields = self.fields(self.view.master_name.clone(), self.view.master.as_ref()?, "master");
        let others = self.view.others.len();
        fields.extend([
            ("role-reported", "master".to_owned()),
            ("config-epoch", "0".to_owned()),
            ("num-slaves", "0".to_owned()),
            ("num-other-sentinels", others.to_string()),
            ("quorum", (others.div_ceil(2) + 1).to_string()),
        ]);
        Some(map(fields))
    }

    fn fields(&self, name: String, node: &AnnouncedNode, flags: &str) -> Vec<(&'static str, String)> {
        vec![
            ("name", name),
            ("ip", node.host.clone()),
            ("port", node.port.to_string()),
            ("runid", self.id_of(node)),
            ("flags", flags.to_owned()),
        ]
    }

    /// Returns 40 hexadecimal digits, like the id of a Sentinel.
    fn id_of(&self, node: &AnnouncedNode) -> String {
        format!("{}{:024x}", self.cluster_id, node.node.0)
    }
}

fn map(fields: Vec<(&'static str, String)>) -> Reply {
    Reply::Map(fields.into_iter().map(|(name, value)| (Reply::text(name), Reply::text(value))).collect())
}

fn error(text: String) -> Reply {
    Reply::error(Code::Err, text)
}
