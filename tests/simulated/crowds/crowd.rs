//! The large states. `client.rs` explains the scripts. Every crowd ends by itself after the event,
//! and its lock, topic or key is named `crowd`, so that each command of the table meets it.

use quorate_engine::engine::Counts;

#[derive(Clone, Copy)]
pub(crate) struct Crowd {
    /// The script of one client, which begins first.
    pub(crate) host: Option<&'static str>,
    /// The commands that create item number `#`. One connection sends them all.
    pub(crate) item: Option<&'static str>,
    /// The script of each member. All members connect to one follower.
    pub(crate) member: Option<&'static str>,
    /// Returns how many items or members are left.
    pub(crate) left: fn(&Counts) -> u64,
    /// The time that the crowd gets to gather, for each member or five items.
    pub(crate) gathering_us: u64,
    /// The least time for which the test runs after the event, in seconds.
    pub(crate) duration_s: u64,
    /// The time for which the crowd stays as it has gathered, if nothing happens.
    pub(crate) stable_ms: u64,
    /// True if the items fill the memory of the nodes.
    pub(crate) fills_memory: bool,
}

/// The test outlasts the session of a node.
pub(crate) const NOBODY: Crowd = Crowd {
    host: None,
    item: None,
    member: None,
    left: |_| 0,
    gathering_us: 500,
    duration_s: 13,
    stable_ms: u64::MAX,
    fills_memory: false,
};

const fn members(script: &'static str, left: fn(&Counts) -> u64) -> Crowd {
    Crowd { member: Some(script), left, ..NOBODY }
}

const fn items(commands: &'static str, left: fn(&Counts) -> u64) -> Crowd {
    Crowd { item: Some(commands), left, ..NOBODY }
}

pub(crate) fn messages(counts: &Counts) -> u64 {
    counts.activity.messages_ready + counts.activity.messages_leased + counts.activity.messages_delayed
}

pub(crate) const WAITERS: Crowd = Crowd {
    host: Some("LOCK crowd OWNER crowd TTL 9000000; PAUSE; UNLOCK crowd OWNER crowd"),
    ..members("LOCK crowd OWNER o# TTL 9000000 WAIT 9000000; UNLOCK crowd OWNER o#", |it| {
        it.activity.lock_waiters
    })
};
pub(crate) const WAITERS_IN_SESSIONS: Crowd = Crowd {
    member: Some(
        "SESSION; LOCK crowd SHARED OWNER o# TTL 9000000 WAIT 9000000 NOTIFY; UNLOCK crowd OWNER o#",
    ),
    ..WAITERS
};
/// Each also holds a lock of its own, so the search for a deadlock has more to follow.
pub(crate) const WAITING_HOLDERS: Crowd = Crowd {
    member: Some("LOCK own# WAIT 9000000; LOCK crowd SLOTS 50 WAIT 9000000; UNLOCK crowd; CRASH"),
    ..WAITERS
};
pub(crate) const ENDING_WAITS: Crowd = Crowd { member: Some("LOCK crowd WAIT @?"), ..WAITERS };
pub(crate) const HOLDERS: Crowd =
    members("LOCK crowd# WAIT 9000000 NOTIFY; LOCK crowd SHARED?; PAUSE; CRASH", |it| it.activity.locks_held);
pub(crate) const ENDING_LEASES: Crowd = items("LOCK crowd# OWNER crowd TTL @ NOTIFY", HOLDERS.left);

pub(crate) const DUE_JOBS: Crowd = items("PUB crowd m DELAY @", |it| it.activity.messages_delayed);
pub(crate) const EXPIRING_JOBS: Crowd = items("PUB crowd m KEY k# ID # TTL @", messages);
pub(crate) const DYING_JOBS: Crowd = Crowd {
    host: Some("QSET crowd MAXDELIVER 1"),
    ..items("PUB crowd m; FETCH crowd LEASE @", |it| it.activity.messages_leased)
};
pub(crate) const TOPICS: Crowd = items("PUB crowd# m DELAY @", DUE_JOBS.left);
/// Each tenant has a leased job that ends with the event, and a window of its RATE that ends later.
pub(crate) const TENANTS: Crowd = Crowd {
    host: Some("QSET crowd TENANT * RATE 1 @"),
    gathering_us: 1200,
    ..items("PUB crowd m TENANT t# KEY k TTL @; FETCH crowd LEASE @", messages)
};
/// Each job has a step, and waits for a child that expires with the event.
pub(crate) const PARENTS: Crowd = members(
    "PUB crowd m; FETCH crowd BLOCK 9000000; QSTEP crowd ^ s v; PUB crowd-children m TTL @ PARENT crowd ^ c; \
     QWAIT crowd ^ CHILDREN c?",
    DUE_JOBS.left,
);
/// The child of each job expires with the event. Then the job is retried and removed.
pub(crate) const FAMILIES: Crowd = Crowd {
    // The parents learn of a PURGE in later turns, which must not count for the next command.
    stable_ms: 0,
    ..members(
        "PUB crowd# m; FETCH crowd# BLOCK 9000000; PUB crowd m TTL @ PARENT crowd# ^ c; QWAIT crowd# ^ CHILDREN c?; \
         PAUSE; PEEK crowd#; QRETRY crowd# $ CHILDREN; PEEK crowd#; QREMOVE crowd# $ CHILDREN",
        DUE_JOBS.left,
    )
};
/// All jobs expire with the event, and their names and events end soon after it.
pub(crate) const NAMED_JOBS: Crowd = Crowd {
    host: Some("QSET crowd HISTORY 1000000 2000 DEDUP 1000"),
    ..items("PUB crowd m NAME n# TTL @", |it| messages(it) + it.activity.events)
};
pub(crate) const EVENTS: Crowd = Crowd {
    host: Some("QSET crowd HISTORY 1000000 @"),
    // A shorter HISTORY drops events in later turns, which must not count for the next command.
    stable_ms: 0,
    ..items("PUB crowd m NAME n# KEY k# TTL 1", |it| it.activity.events)
};
pub(crate) const OLD_DEAD_LETTERS: Crowd = Crowd {
    host: Some("QSET crowd ONEXPIRY DEAD; QSET crowd.dlq DEADTTL @"),
    ..items("PUB crowd m TTL 1", |it| it.activity.messages_dead)
};
pub(crate) const IDLE_WORKERS: Crowd = Crowd {
    host: Some("PAUSE; PUB crowd m"),
    ..members("FETCH crowd BLOCK 9000000; ACK crowd $ + PUB crowd m", NOBODY.left)
};
pub(crate) const SUBSCRIBERS: Crowd = Crowd {
    host: Some("PAUSE; PUB crowd m"),
    ..members("SUB crowd PREFETCH 1 LEASE 9000000; PUSH; PUB crowd m", NOBODY.left)
};
/// After two crashes, the handler of one suspect waits for another.
pub(crate) const SUSPECTS: Crowd = Crowd {
    stable_ms: 2000,
    ..members(
        "PUB crowd# parent + PUB crowd# child; FETCH crowd# COUNT 2 BLOCK 9000000; CRASH; \
     FETCH crowd# COUNT 2 BLOCK 9000000; CRASH; \
     FETCH crowd# LEASE 9000000 BLOCK 9000000; FETCH crowd# BLOCK 9000000; QDEL crowd#",
        NOBODY.left,
    )
};
pub(crate) const FULL_MEMORY: Crowd = Crowd {
    member: Some("PAUSE; LOCK own# TTL 100; FETCH crowd BLOCK 9000000; ACK crowd $ + SET result$ v; AGAIN"),
    fills_memory: true,
    ..items("PUB crowd m", messages)
};

pub(crate) const EXPIRING_KEYS: Crowd = items("SET crowd# v PX @", |it| it.activity.expiring_keys);
pub(crate) const KEY_FOLLOWERS: Crowd = Crowd {
    host: Some("PAUSE; SET crowd v"),
    ..members("GETV crowd AFTER 0 WAIT 9000000", |it| it.waiting_reads as u64)
};
pub(crate) const CHANNEL_FOLLOWERS: Crowd =
    Crowd { host: Some("PAUSE; PUBLISH crowd m"), ..members("SUBSCRIBE crowd crowd#; PUSH", NOBODY.left) };
/// The test outlasts the sessions of clients that have left.
pub(crate) const SESSIONS: Crowd =
    Crowd { duration_s: 65, ..members("SESSION; INCR crowd; PAUSE; INCR crowd", NOBODY.left) };
