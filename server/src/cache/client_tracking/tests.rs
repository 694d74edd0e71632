//! Tests of CLIENT TRACKING: the table of the keys that clients cache, together with a read cache.

use quorate_protocol::op::{Commands, Expiry, GetEx, Incr, Multi, Op, Set, SetRange, When};
use quorate_protocol::reply::{Code, Reply};

use super::*;

const SHARD: ShardId = ShardId(0);
const FOREVER: u64 = u64::MAX;

fn key(name: &str) -> Bytes {
    Bytes::copy_from_slice(name.as_bytes())
}

fn keys(names: &[&str]) -> Invalidation {
    Invalidation::Keys(names.iter().map(|name| key(name)).collect())
}

struct Node {
    read_cache: ReadCache,
    tracking: Tracking,
    mode: Mutex<Vec<Tracked>>,
}

impl Node {
    /// Creates a node with one shard, whose cache lease ends at time 100. `max` limits the number
    /// of pairs of a key and a connection that has read the key.
    fn new(max: usize) -> Self {
        let this = Self {
            read_cache: ReadCache::new(1, 1 << 20),
            tracking: Tracking::new(1, max),
            mode: Mutex::default(),
        };
        assert_eq!(this.lease(1, 100), []);
        this
    }

    fn begin(&self, conn: u64, tracks: Tracks) {
        self.tracking.begin(conn, tracks, |mode| self.mode.lock().push(mode));
    }

    fn end(&self, conn: u64) {
        self.tracking.end(conn, |mode| self.mode.lock().push(mode));
    }

    fn apply(&self, effect: CacheEffect) -> Invalidations {
        let mut pushes = Invalidations::new();
        self.tracking.apply(&self.read_cache, effect, &mut Vec::new(), &mut pushes);
        pushes
    }

    fn lease(&self, generation: u64, until: u64) -> Invalidations {
        self.apply(CacheEffect::Lease { shard: SHARD, generation, until })
    }

    fn fill(&self, name: &str, value: &str, until: u64) -> Invalidations {
        let value = Some(key(value));
        self.apply(CacheEffect::Fill {
            shard: SHARD,
            generation: 1,
            key: key(name),
            value,
            is_hash: false,
            until,
        })
    }

    fn purge(&self, names: &[&str]) -> Invalidations {
        let keys = names.iter().map(|name| key(name)).collect();
        self.apply(CacheEffect::Purge { shard: SHARD, keys })
    }

    /// Tells the node that a connection has sent `value` to its client. Returns true if the client
    /// may cache the value.
    fn keep(&self, conn: u64, name: &str, value: &str) -> bool {
        let mut pushes = Invalidations::new();
        let kept = self.tracking.add_reader(
            &self.read_cache,
            conn,
            &key(name),
            Seen::Value(Some(&key(value))),
            1,
            &mut pushes,
        );
        assert_eq!(pushes, []);
        kept
    }

    fn track_effect(&self, effect: TrackEffect) -> Invalidations {
        let mut pushes = Invalidations::new();
        self.tracking.apply_track_effect(effect, &mut pushes);
        pushes
    }

    fn end_turn(&self) -> Invalidations {
        let mut pushes = Invalidations::new();
        self.tracking.end_turn(&mut pushes);
        pushes
    }

    fn tick(&self, now: u64) -> Invalidations {
        let mut pushes = Invalidations::new();
        self.tracking.tick(now, &mut pushes);
        pushes
    }

    fn is_empty(&self) -> bool {
        let stripe = self.tracking.stripes[0].lock();
        stripe.keys.is_empty()
            && stripe.deadlines.is_empty()
            && stripe.readers.is_empty()
            && stripe.pairs == 0
    }
}

/// Creates a node on which connections 1 and 2 use CLIENT TRACKING, and whose read cache contains
/// the key `k` with the value `v`.
fn node_with_two_clients() -> Node {
    let node = Node::new(1000);
    node.begin(1, Tracks::default());
    node.begin(2, Tracks::default());
    node.fill("k", "v", FOREVER);
    node
}

#[test]
fn a_client_may_only_cache_the_value_in_the_read_cache() {
    let node = node_with_two_clients();
    assert!(!node.keep(1, "other", "v"), "the key is not cached");
    assert!(!node.keep(1, "k", "older"), "the cached value belongs to a later write than the reply");
    let mut pushes = Invalidations::new();
    assert!(
        !node.tracking.add_reader(&node.read_cache, 1, &key("k"), Seen::Value(None), 1, &mut pushes),
        "the cached key has a value"
    );
    assert!(
        !node.tracking.add_reader(
            &node.read_cache,
            1,
            &key("k"),
            Seen::Value(Some(&key("v"))),
            100,
            &mut pushes
        ),
        "the lease has ended"
    );
    assert!(node.is_empty());
    assert!(node.keep(1, "k", "v") && node.keep(2, "k", "v") && node.keep(1, "k", "v"));
    assert_eq!(node.purge(&["other", "k"]), [(1, keys(&["k"])), (2, keys(&["k"]))]);
    assert!(!node.keep(1, "k", "v"), "the key was purged before the reply was tracked");
    assert_eq!(node.purge(&["k"]), [], "each client gets one invalidation");
    assert!(node.is_empty());
}

#[test]
fn every_end_of_a_cached_key_causes_an_invalidation() {
    let node = node_with_two_clients();
    assert!(node.keep(1, "k", "v"));
    assert_eq!(node.lease(1, 200), [], "the lease was renewed");
    assert_eq!(node.fill("k", "v", FOREVER), [], "the value is the same");
    assert_eq!(node.fill("k", "w", FOREVER), [(1, keys(&["k"]))], "the value was replaced");
    assert!(node.keep(1, "k", "w"));
    assert_eq!(node.lease(0, 0), [(1, keys(&["k"]))], "the lease has ended");
    assert_eq!(node.lease(1, 200), []);
    node.fill("mortal", "v", 50);
    assert!(node.keep(1, "mortal", "v"));
    assert_eq!(node.tick(49), []);
    assert_eq!(node.tick(50), [(1, keys(&["mortal"]))], "the deadline of the key has passed");
    assert!(node.is_empty());
}

#[test]
fn a_removed_deadline_causes_no_invalidation() {
    let node = node_with_two_clients();
    node.fill("k", "v", 50);
    assert!(node.keep(1, "k", "v"));
    node.fill("k", "v", FOREVER);
    assert!(node.keep(1, "k", "v"));
    assert_eq!(node.tick(60), []);
    assert_eq!(node.purge(&["k"]).len(), 1);
    assert!(node.is_empty());
}

#[test]
fn the_eviction_of_a_key_causes_an_invalidation() {
    let node = Node { read_cache: ReadCache::new(1, 0), ..node_with_two_clients() };
    node.lease(1, 100);
    node.fill("k", "v", FOREVER);
    assert!(!node.keep(1, "k", "v"), "a cache without memory stores no keys");
    let node = Node { read_cache: ReadCache::new(1, 64 * 200), ..node_with_two_clients() };
    node.lease(1, 100);
    node.fill("k", "v", FOREVER);
    assert!(node.keep(1, "k", "v"));
    let pushes: Vec<_> = (0..1000).flat_map(|n| node.fill(&format!("other{n}"), "v", FOREVER)).collect();
    assert_eq!(pushes, [(1, keys(&["k"]))]);
}

#[test]
fn invalidations_of_many_keys_do_not_name_them() {
    let node = node_with_two_clients();
    let names: Vec<String> = (0..=NAMED_KEYS_MAX).map(|n| format!("k{n}")).collect();
    for name in &names {
        node.fill(name, "v", FOREVER);
        assert!(node.keep(2, name, "v"));
    }
    assert!(node.keep(1, "k", "v"));
    assert_eq!(node.lease(0, 0), [(1, Invalidation::All), (2, Invalidation::All)]);
    assert!(node.is_empty());
    assert_eq!(node.tracking.discarded.lock().len(), 1);
    node.tick(1);
    assert_eq!(node.tracking.discarded.lock().len(), 0, "the tick has freed the old stripe");
}

#[test]
fn beyond_the_budget_of_a_turn_readers_drop_all_keys() {
    const READERS: u64 = 1000;
    let (node, names) = (Node::new(1 << 20), (0..40).map(|n| format!("k{n}")).collect::<Vec<_>>());
    node.begin(0, Tracks::default());
    for name in &names {
        node.fill(name, "v", FOREVER);
        assert!((0..READERS).all(|conn| node.keep(conn, name, "v")));
    }
    let pushes: Invalidations = names.iter().flat_map(|name| node.purge(&[name])).collect();
    let of_last = pushes.into_iter().filter(|(conn, _)| *conn == READERS - 1).map(|(_, stale)| stale);
    let named = names[..21].iter().map(|name| keys(&[name]));
    assert!(of_last.eq(named.chain([Invalidation::All])) && node.is_empty());

    assert_eq!(node.end_turn(), []);
    node.fill("k", "v", FOREVER);
    assert!(node.keep(0, "k", "v"));
    assert_eq!(node.purge(&["k"]), [(0, keys(&["k"]))]);
}

#[test]
fn beyond_the_budget_of_a_turn_broadcast_clients_drop_all_keys() {
    let node = Node::new(10);
    let tracks = Tracks { broadcast: true, prefixes: vec![key("")], ..Tracks::default() };
    for conn in 1..=1000 {
        node.begin(conn, tracks.clone());
    }
    let pushes = node.track_effect(TrackEffect::Changed { keys: vec![(key("k"), 0); 1000] });
    assert!((200..300).contains(&pushes.len()), "{} clients got the keys", pushes.len());
    assert!(pushes.iter().all(|(_, stale)| *stale == keys(&["k"; 1000])));
    assert!(node.end_turn().into_iter().eq((1..=1000).map(|conn| (conn, Invalidation::All))));
}

#[test]
fn single_writes_count_even_if_they_match_no_prefix() {
    let node = Node::new(10);
    let tracks = Tracks { broadcast: true, prefixes: vec![key("other")], ..Tracks::default() };
    for conn in 1..=1000 {
        node.begin(conn, tracks.clone());
    }
    let turn = |writes: usize| {
        let write = |_| node.track_effect(TrackEffect::Changed { keys: vec![(key("k"), 0)] });
        assert_eq!((0..writes).flat_map(write).count(), 0);
        node.end_turn()
    };
    assert_eq!(turn(200), []);
    assert!(turn(10_000).into_iter().eq((1..=1000).map(|conn| (conn, Invalidation::All))));
    assert_eq!(turn(50), []);
}

#[test]
fn above_the_limit_the_least_recently_read_key_is_invalidated() {
    let node = Node::new(3);
    for name in &["a", "b", "c"] {
        assert_eq!(node.fill(name, "v", 90), []);
    }
    node.begin(1, Tracks::default());
    assert!(node.keep(1, "a", "v") && node.keep(2, "a", "v") && node.keep(1, "b", "v"));
    let mut pushes = Invalidations::new();
    assert!(node.tracking.add_reader(
        &node.read_cache,
        1,
        &key("c"),
        Seen::Value(Some(&key("v"))),
        1,
        &mut pushes
    ));
    assert_eq!(pushes, [(1, keys(&["a"])), (2, keys(&["a"]))]);
    assert_eq!(node.purge(&["a", "b", "c"]), [(1, keys(&["b", "c"]))]);
    assert!(node.is_empty());
}

#[test]
fn own_writes_cause_no_invalidation_with_noloop() {
    let node = node_with_two_clients();
    node.begin(1, Tracks { no_loop: true, ..Tracks::default() });
    assert!(node.keep(1, "k", "v") && node.keep(2, "k", "v"));
    let writes = |conn| TrackEffect::Writes { conn, keys: vec![key("k"), key("none")] };
    assert_eq!(node.track_effect(writes(1)), []);
    assert_eq!(node.purge(&["k"]), [(2, keys(&["k"]))]);
    node.fill("k", "v", FOREVER);
    assert!(node.keep(1, "k", "v"));
    assert_eq!(node.track_effect(writes(2)), []);
    assert_eq!(node.purge(&["k"]), [(1, keys(&["k"]))], "another connection has written the key");
    node.fill("k", "v", 50);
    assert!(node.keep(1, "k", "v"));
    node.track_effect(writes(1));
    assert!(node.is_empty(), "no other connection had read the key");
}

#[test]
fn a_write_of_all_keys_invalidates_everything_for_all_readers() {
    let node = node_with_two_clients();
    assert!(node.keep(1, "k", "v"));
    assert_eq!(node.track_effect(TrackEffect::Flushed { shard: SHARD }), [(1, Invalidation::All)]);
    assert!(node.keep(2, "k", "v"), "the key is still cached");
    assert_eq!(node.lease(0, 0), [(2, keys(&["k"]))]);
    assert_eq!(
        node.track_effect(TrackEffect::Flushed { shard: ShardId::FIRST }),
        [],
        "the shard has no readers any more"
    );
}

#[test]
fn broadcast_clients_get_invalidations_for_writes_and_gaps() {
    let node = node_with_two_clients();
    let by = |prefix: &str, no_loop| Tracks {
        broadcast: true,
        no_loop,
        prefixes: vec![key(prefix)],
        ..Tracks::default()
    };
    node.begin(3, by("", false));
    node.begin(4, by("k", true));
    let changed = vec![(key("k1"), 0), (key("l1"), 4), (key("k2"), 4)];
    let pushes = node.track_effect(TrackEffect::Changed { keys: changed });
    assert_eq!(pushes, [(3, keys(&["k1", "l1", "k2"])), (4, keys(&["k1"]))]);
    assert_eq!(node.track_effect(TrackEffect::Gap), [(3, Invalidation::All), (4, Invalidation::All)]);
    assert_eq!(node.purge(&["k"]), [], "a purge concerns no broadcast client");
}

#[test]
fn the_tracked_mode_follows_the_needs_of_the_clients() {
    let node = Node::new(10);
    node.begin(1, Tracks::default());
    node.begin(2, Tracks { broadcast: true, ..Tracks::default() });
    node.begin(3, Tracks { broadcast: true, ..Tracks::default() });
    node.end(2);
    node.end(2);
    node.end(3);
    node.end(1);
    let modes = [Tracked::CachedKeys, Tracked::Everything, Tracked::CachedKeys, Tracked::Nothing];
    assert_eq!(node.mode.lock()[..], modes);
}

#[test]
fn a_reply_between_the_change_of_the_cache_and_of_the_table_is_not_tracked() {
    let node = node_with_two_clients();
    assert!(node.keep(1, "k", "v"));
    let purge = CacheEffect::Purge { shard: SHARD, keys: vec![key("k")] };
    node.read_cache.apply(purge.clone(), &mut Vec::new());
    assert!(!node.keep(2, "k", "v"), "the connection sends the invalidation itself");
    assert_eq!(node.apply(purge), [(1, keys(&["k"]))], "the earlier reader gets an invalidation");
    assert!(node.is_empty());
}

/// Returns the keys for which a client with CLIENT TRACKING NOLOOP gets an invalidation directly
/// after this reply to its command.
fn stale_keys(op: &Op, reply: &Reply) -> Vec<Bytes> {
    let node = node_with_two_clients();
    let tracks = Tracks { no_loop: true, ..Tracks::default() };
    let Some(tracked) = TrackedReply::of(op, &tracks, false) else { return Vec::new() };
    node.tracking.track_reply(&node.read_cache, (1, &tracks), *tracked, reply, 1, &mut Invalidations::new())
}

#[test]
fn own_writes_are_invalidated_unless_the_reply_proves_them() {
    let old = || Reply::Bulk(key("old"));
    let set = |when, get| Op::Set(Set { key: key("k"), value: key("v"), when, expiry: Expiry::Never, get });
    let set_range = |value: &str| Op::SetRange(SetRange { key: key("k"), offset: 0, value: key(value) });
    let get_ex = |expiry| Op::GetEx(GetEx { key: key("k"), expiry });
    let proven = [
        (set(When::Always, false), Reply::OK),
        (set(When::Absent, false), Reply::OK),
        (set(When::Always, true), old()),
        (set(When::Always, true), Reply::Nil),
        (set(When::Absent, true), Reply::Nil),
        (set(When::Version(0), true), Reply::Nil),
        (set(When::Present, true), old()),
        (set_range("x"), Reply::Int(3)),
        (get_ex(Expiry::After(1)), old()),
        (Op::GetDel(key("k")), old()),
        (Op::Del(vec![key("k"), key("k")]), Reply::Int(1)),
        (Op::Incr(Incr { key: key("k"), by: 1 }), Reply::Int(0)),
    ];
    let unproven = [
        (set(When::Always, false), Reply::error(Code::InDoubt, "")),
        (set(When::Always, true), Reply::error(Code::InDoubt, "")),
        (set(When::Absent, false), Reply::Nil),
        (set(When::Absent, true), old()),
        (set(When::Version(0), true), old()),
        (set(When::Version(5), true), old()),
        (set(When::Version(5), true), Reply::Nil),
        (set(When::Present, true), Reply::Nil),
        (set_range(""), Reply::Int(3)),
        (get_ex(Expiry::Never), old()),
        (Op::GetDel(key("k")), Reply::Nil),
        (Op::Persist(key("k")), Reply::Int(0)),
    ];
    for (op, reply) in &proven {
        assert_eq!(stale_keys(op, reply), [] as [Bytes; 0], "{op:?} replied {reply:?}");
    }
    for (op, reply) in &unproven {
        assert_eq!(stale_keys(op, reply), ["k"], "{op:?} replied {reply:?}");
    }
    let two = Op::Del(vec![key("k"), key("l")]);
    assert_eq!(stale_keys(&two, &Reply::Int(2)), [] as [Bytes; 0]);
    assert_eq!(stale_keys(&two, &Reply::Int(1)), ["k", "l"], "the reply does not say which key was deleted");
    let commands = vec![set_range(""), set(When::Always, false), Op::Persist(key("l"))];
    let all = Op::Multi(Multi { watched: Vec::new(), commands: Commands(commands[1..].to_vec()) }.into());
    let replies = |last| Reply::Array(vec![Reply::OK, Reply::Int(last)]);
    assert_eq!(stale_keys(&all, &replies(1)), [] as [Bytes; 0]);
    assert_eq!(stale_keys(&all, &replies(0)), ["l"], "each command has its own reply");
    assert_eq!(stale_keys(&all, &Reply::Nil), ["k", "l"], "the transaction was aborted");
    let alone = Commands(vec![set(When::Absent, true)]);
    let alone = Op::Multi(Multi { watched: Vec::new(), commands: alone }.into());
    assert_eq!(
        stale_keys(&alone, &Reply::Nil),
        ["k"],
        "the transaction was aborted, although its command could also reply nil"
    );
    let all = Op::Multi(Multi { watched: Vec::new(), commands: Commands(commands) }.into());
    let replies = Reply::Array(vec![Reply::Int(1), Reply::OK, Reply::Int(1)]);
    assert_eq!(stale_keys(&all, &replies), ["k"]);
}
