//! Tests the state of shard 0: the members of the cluster, the sessions of nodes, and the feature
//! level (the features that the releases of all members support).

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_protocol::id::{Boot, ClusterId, ConnId, Identity, LogPos, SessionId};
use quorate_protocol::limits::SESSION_LEASE;
use quorate_protocol::members::MemberList;
use quorate_protocol::op::{MemberAdd, MemberOp};

use super::*;

fn apply(state: &mut State, at: u64, work: Work) -> Reply {
    let requester = Requester { conn: ConnId::default(), request: at, client: None };
    let mut out = Outcomes::new();
    let ctx = Ctx {
        at: LogPos { index: 0, offset: u32::try_from(at).unwrap() },
        time: at,
        level: FeatureLevel::NEWEST,
    };
    state.apply(&ctx, &requester, work, &mut out);
    let reply = out.into_iter().find_map(|outcome| match outcome {
        Outcome::Reply { reply, .. } => Some(reply),
        _ => None,
    });
    reply.expect("every command gets a reply")
}

fn session(node: u64, identity: u64, boot: u64, level: u16) -> Work {
    Work::OpenSession(OpenSession {
        node: NodeId(node),
        identity: Identity(identity.into()),
        boot: Boot(boot),
        level: FeatureLevel(level),
        client_address: String::new(),
    })
}

fn open(state: &mut State, at: u64, node: u64, boot: u64, level: u16) -> Reply {
    apply(state, at, session(node, node, boot, level))
}

fn three_nodes() -> State {
    let (cluster, identity) = (ClusterId(1), Identity(1));
    let founders = (1..=3).map(|node| (NodeId(node), format!("host{node}:7412"))).collect();
    let meta = Meta { cluster, node: NodeId(1), identity, boot: Boot(1), shards: 2, founders };
    State::new(ShardId(0), &meta)
}

pub(super) fn state_with_session() -> (State, SessionId) {
    let mut state = three_nodes();
    let Reply::Int(session) = open(&mut state, 1, 1, 1, FeatureLevel::NEWEST.0) else { panic!("no session") };
    state.begin_entry(FeatureLevel::NEWEST);
    (state, SessionId(session.unsigned_abs()))
}

fn members(state: &mut State) -> &mut Membership {
    state.membership_mut().expect("shard 0 has the membership")
}

fn changed_list(state: &mut State) -> MemberList {
    members(state).take_list(7).expect("members have changed")
}

#[track_caller]
fn assert_refused(reply: &Reply, why: &str) {
    assert!(reply.failure().is_some_and(|failure| failure.text.contains(why)), "{reply:?}");
}

#[test]
fn the_feature_level_follows_the_oldest_release_and_never_falls() {
    let mut state = three_nodes();
    for (at, node) in (1..).zip([1, 2]) {
        assert_eq!(open(&mut state, at, node, 1, 2), Reply::int(at));
    }
    assert_eq!(members(&mut state).level().0, 1, "node 3 has not opened a session yet");
    open(&mut state, 3, 3, 1, 1);
    assert_eq!(members(&mut state).level().0, 1);
    open(&mut state, 4, 3, 2, 3);
    assert_eq!(members(&mut state).level().0, 2);
    assert_refused(&open(&mut state, 5, 3, 3, 1), "feature level 2");
    assert_eq!(open(&mut state, 6, 1, 2, 2), Reply::int(6));
    assert_refused(&open(&mut state, 7, 1, 1, 2), "started again");
}

#[test]
fn a_removed_member_returns_only_with_a_new_data_directory() {
    let mut state = three_nodes();
    let change = |op| Work::Op(Op::Member(op));
    assert!(members(&mut state).take_list(0).is_none(), "nothing has changed yet");
    for (at, (node, level)) in (1..).zip([(1, 2), (2, 2), (3, 1)]) {
        assert_eq!(open(&mut state, at, node, 7, level), Reply::int(at));
    }
    assert_refused(&open(&mut state, 4, 4, 1, 2), "not a member of this cluster; send MEMBER ADD 4");
    assert_eq!(apply(&mut state, 6, Work::Forget(NodeId(3))), Reply::Int(0), "node 3 is not leaving");
    assert_eq!(apply(&mut state, 7, change(MemberOp::Remove(NodeId(3)))), Reply::OK);
    assert_eq!(changed_list(&mut state).standing(NodeId(3)), Some(MemberStanding::Leaving));
    let renewal = || Work::Renew(Renewal { node: NodeId(3), session: SessionId(3), clients: Vec::new() });
    assert_eq!(apply(&mut state, 8, renewal()), Reply::Int(1), "a leaving member keeps its session");
    let forget = |state: &mut State, at| apply(state, at, Work::Forget(NodeId(3)));
    assert_eq!(forget(&mut state, 9), Reply::Int(0), "its session is still live");
    assert_eq!(apply(&mut state, 10, renewal()), Reply::Int(0), "a closing member gets no renewal");
    assert_refused(&open(&mut state, 10, 3, 8, 2), "is being removed");
    let over =
        Ctx { at: LogPos { index: 0, offset: 10 }, time: 9 + SESSION_LEASE, level: FeatureLevel::NEWEST };
    assert_eq!(state.next_deadline(), Some(2 + SESSION_LEASE), "the other sessions were not renewed");
    state.expire(&over, &mut WorkBudget::endless(), &mut Outcomes::new());
    assert_eq!(forget(&mut state, 11), Reply::Int(1));
    assert_eq!(members(&mut state).level().0, 2, "the release of the removed member no longer counts");
    assert_refused(&open(&mut state, 11, 3, 8, 2), "was removed from this cluster");
    let list = changed_list(&mut state);
    assert_eq!((list.version, list.level.0, list.members.len()), (7, 2, 2));
    assert_eq!((list.removed, list.retired), ([(NodeId(3), 0)].into(), [Identity(3)].into()));

    let add = MemberAdd { node: NodeId(3), peer_address: "host33:7412".into() };
    assert_eq!(apply(&mut state, 13, change(MemberOp::Add(add))), Reply::OK);
    assert_refused(&open(&mut state, 13, 3, 8, 2), "belongs to a member that was removed");
    let MemberList { members: seen, removed, retired, .. } = changed_list(&mut state);
    assert_eq!((removed, retired), (Vec::new(), [Identity(3)].into()));
    assert_eq!((seen[2].identity, seen[2].peer_address.as_str()), (None, "host33:7412"));
    assert_eq!((seen[1].life, seen[2].life), (0, 1), "node 3 begins its second life");
    assert_eq!(
        apply(&mut state, 14, session(3, 33, 1, 2)),
        Reply::int(14),
        "a new data directory is accepted"
    );
    assert_eq!(changed_list(&mut state).members[2].identity, Some(Identity(33)));
}
