//! Tests of the command table, the parser and its errors, and the command reference.

use bytes::Bytes;

use super::*;
use crate::id::{NodeId, ShardId};
use crate::op::{
    Expiry, Fence, FencedSet, Fetch, Lock, LockMode, MemberAdd, MemberOp, Op, Pub, QSet, Receipt, Set, Start,
    When,
};
use crate::peer::SnapshotAt;

fn words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

fn parsed(line: &str) -> Command {
    parse(&words(line)).unwrap_or_else(|failure| panic!("{line}: {failure}"))
}

fn error_of(line: &str) -> String {
    match parse(&words(line)) {
        Err(failure) => failure.to_string(),
        Ok(command) => panic!("{line}: parsed as {command:?}"),
    }
}

#[test]
fn the_table_is_sorted_and_its_numbers_are_unique() {
    assert!(TABLE.is_sorted_by(|a, b| a.name < b.name));
    let mut numbers: Vec<u16> = TABLE.iter().map(|spec| spec.number).collect();
    numbers.sort_unstable();
    assert!(numbers.is_sorted_by(|a, b| a < b) && numbers[0] > 0);
    assert!(table::later().is_sorted_by(|a, b| a.0 < b.0));
    assert!(
        table::later().all(|(name, _)| find(name.as_bytes()).is_none()),
        "implemented commands are not on the list"
    );
    for spec in TABLE {
        assert_eq!(find(spec.name.to_ascii_lowercase().as_bytes()).map(|s| s.number), Some(spec.number));
        assert_eq!(find_number(spec.number).map(|s| s.name), Some(spec.name));
        assert!(spec.syntax.starts_with(spec.name));
    }
}

#[test]
fn options_are_accepted_in_any_order_and_case() {
    let lock = Lock {
        name: "db".into(),
        mode: LockMode::Shared,
        owner: Some("me".into()),
        ttl: 5,
        wait: 7,
        notify: false,
        standby: false,
        within: Vec::new(),
    };
    assert_eq!(parsed("lock db wait 7 OWNER me Shared TTL 5"), Command::Op(Op::Lock(lock)));
    let set = Set {
        key: "k".into(),
        value: "v".into(),
        when: When::Absent,
        expiry: Expiry::After(2000),
        get: true,
    };
    assert_eq!(parsed("SET k v GET EX 2 NX"), Command::Op(Op::Set(set.clone())));
    let set = Set { when: When::Version(3), get: false, expiry: Expiry::Never, ..set };
    let fence = Fence { lock: "l".into(), token: 7 };
    assert_eq!(
        parsed("SET k v FENCE l 7 IFVER 3"),
        Command::Op(Op::FencedSet(FencedSet { fence: fence.into(), set }))
    );
    let publish = Pub { id: Some("x".into()), start: Start::After(9), ..Pub::new("t", "b") };
    assert_eq!(parsed("PUB t b DELAY 9 ID x"), Command::Op(Op::Pub(publish.into())));
    let fetch = Fetch { block: 3, lease: Some(4), ..Fetch::new("t", 2) };
    assert_eq!(parsed("FETCH t LEASE 4 BLOCK 3 COUNT 2"), Command::Op(Op::Fetch(fetch)));
    let Command::Op(Op::Ack(ack)) = parsed("ACK t 5 6@2 group g") else { panic!() };
    assert_eq!(ack.receipts, [Receipt { id: 5, attempt: None }, Receipt { id: 6, attempt: Some(2) }]);
    assert_eq!(ack.group.as_deref(), Some(&b"g"[..]));
    assert_eq!(parsed("FETCH t GROUP default"), parsed("FETCH t"));
    let backoff = QSet { topic: "t".into(), backoff: Some(vec![5, 60]), lease: Some(7), ..QSet::default() };
    assert_eq!(parsed("QSET t BACKOFF 5 60 LEASE 7"), Command::Op(Op::QSet(backoff.into())));
    let add = MemberOp::Add(MemberAdd { node: NodeId(4), peer_address: "[::1]:7412".into() });
    assert_eq!(parsed("member add 4 [::1]:7412"), Command::Op(Op::Member(add)));
    assert_eq!(parsed("MEMBER CANCEL 4"), Command::Op(Op::Member(MemberOp::Cancel(NodeId(4)))));
    assert_eq!(parsed("ping"), Command::Connection(ConnectionCommand::Ping(None)));
}

#[test]
fn errors_about_tracking_have_the_text_of_redis() {
    let cases = [
        ("CLIENT TRACKING", "ERR wrong number of arguments for 'client|tracking' command"),
        ("CLIENT TRACKING MAYBE", "ERR syntax error"),
        ("CLIENT TRACKING ON WHAT", "ERR syntax error"),
        ("CLIENT TRACKING ON PREFIX", "ERR syntax error"),
        ("CLIENT TRACKING ON PREFIX a", "ERR PREFIX option requires BCAST mode to be enabled"),
        ("CLIENT TRACKING ON BCAST OPTIN", "ERR OPTIN and OPTOUT are not compatible with BCAST"),
        ("CLIENT TRACKING ON OPTIN OPTOUT", "ERR You can't specify both OPTIN mode and OPTOUT mode"),
        ("CLIENT TRACKING ON REDIRECT 7", "ERR REDIRECT is not supported"),
        (
            "CLIENT TRACKING ON BCAST PREFIX a PREFIX ab",
            "ERR Prefix 'a' overlaps with another provided prefix 'ab'. Prefixes for a single client must not overlap.",
        ),
        ("CLIENT CACHING", "ERR wrong number of arguments for 'client|caching' command"),
        ("CLIENT CACHING MAYBE", "ERR syntax error"),
    ];
    for (line, expected) in cases {
        let text = error_of(line);
        assert!(text.starts_with(expected), "{line}: {text}");
    }
    let many: String = (0..=crate::limits::PREFIXES_MAX).map(|n| format!(" PREFIX {n:03}")).collect();
    assert!(error_of(&format!("CLIENT TRACKING ON BCAST{many}")).starts_with("TOOBIG 65 prefixes"));
    let tracks = |line: &str| match parsed(line) {
        Command::Connection(ConnectionCommand::Track(Track::On(tracks))) => tracks,
        other => panic!("{other:?}"),
    };
    let all = tracks("CLIENT TRACKING ON BCAST").after(None).expect("there are no earlier options");
    assert!(all.covers(b"anything"));
    let some = tracks("CLIENT TRACKING ON BCAST PREFIX a PREFIX b NOLOOP")
        .after(None)
        .expect("there are no earlier options");
    assert!(some.covers(b"b1") && !some.covers(b"c1") && !some.covers(b"") && some.no_loop);
    let more =
        tracks("CLIENT TRACKING ON BCAST PREFIX c").after(Some(&some)).expect("the prefixes do not overlap");
    assert!(more.covers(b"c1") && more.covers(b"a") && !more.no_loop);
    let failed =
        tracks("CLIENT TRACKING ON BCAST PREFIX bc").after(Some(&some)).expect_err("the prefixes overlap");
    assert!(failed.text.starts_with("Prefix 'bc' overlaps with an existing prefix 'b'."));
}

#[test]
fn errors_say_what_is_wrong_and_what_to_send() {
    let cases = [
        ("GET", "ERR wrong number of arguments for 'get' command; usage: GET key"),
        ("GET a b", "ERR wrong number of arguments"),
        ("FOO a b", "ERR unknown command 'FOO', with args beginning with: 'a' 'b' "),
        (
            "user ann on >secret",
            "ERR unknown command 'user', with args beginning with: 'ann' 'on' '>...' (for a line of an ACL \
             file such as users.acl, send ACL SETUSER instead of 'user')",
        ),
        ("CLUSTER SLOTS", "ERR CLUSTER is not implemented yet;"),
        ("LOCK db SLOTS 0", "ERR SLOTS must be a number from 1 to 4096, not 0"),
        ("LOCK db SHARED SLOTS 2", "ERR syntax error: SHARED and SLOTS exclude each other"),
        ("LOCK db DOWNGRADE", "ERR syntax error: DOWNGRADE needs TOKEN n"),
        ("SET k v FENCE l", "ERR syntax error: an argument is missing"),
        ("SET k v FENCE l 0", "ERR FENCE must be a number from 1 to 9223372036854775807, not 0"),
        ("SET k v FENCE l 1 FENCE m 2", "ERR syntax error: option FENCE is repeated"),
        ("ACK t GROUP g", "ERR syntax error: a message id is missing"),
        ("PUB t b AT 5 DELAY 5", "ERR syntax error: DELAY and AT exclude each other"),
        ("PUB t b PRIORITY 10", "ERR PRIORITY must be a number from 0 to 9, not 10"),
        ("NACK t 1 DEAD KEEP", "ERR syntax error: DEAD and KEEP exclude each other"),
        ("EXTEND t 1 GROUP g", "ERR syntax error: LEASE is missing"),
        ("GROUPADD t g FROM x", "ERR syntax error: FROM needs START or NOW"),
        ("LOCK db TTL", "ERR syntax error: an argument is missing; usage: LOCK"),
        ("LOCK db TTL 5 TTL 6", "ERR syntax error: option TTL is repeated"),
        ("LOCK db NOW", "ERR syntax error: unknown option 'NOW'"),
        ("LOCK db TTL 0", "ERR TTL must be a number from 1 to"),
        ("LOCK db WAIT -1", "ERR WAIT must be a number from 0 to"),
        ("LOCK db TTL x", "ERR TTL must be a number from 1 to 2592000000, not x"),
        ("LOCK db TTL 99999999999999", "ERR TTL must be"),
        ("UNLOCK db TOKEN 0", "ERR TOKEN must be a number from 1"),
        ("FETCH t COUNT 0", "ERR COUNT must be a number from 1 to 1024"),
        ("ACK t x", "ERR 'x' is not a message id"),
        ("ACK t 1@", "ERR '1@' is not a message id"),
        ("ACK t -1", "ERR '-1' is not a message id"),
        ("QSET t DLQ", "ERR syntax error: an argument is missing"),
        ("QSET t DLQ t", "ERR a topic cannot be its own DLQ"),
        ("QSET t.dlq DLQ u", "ERR a topic for dead letters has no DLQ"),
        ("QSET t BACKOFF x", "ERR BACKOFF must be a number from 0 to"),
        ("HELLO 4", "NOPROTO unsupported protocol version"),
        ("HELLO x", "ERR Protocol version is not an integer"),
        ("CLIENT MAINT_NOTIFICATIONS ON", "ERR unknown subcommand 'MAINT_NOTIFICATIONS'. Try HELP CLIENT."),
        ("MEMBER SPREAD 1", "ERR syntax error: unexpected argument"),
        ("MEMBER LEAD 0", "ERR the node id must be a number from 1"),
        ("MEMBER LEAD AUTO SHARD 64", "ERR the shard must be a number from 0 to 63"),
        ("MEMBER LEAD ZONE a,b", "ERR a zone has 1 to 63 letters"),
        ("CONFIG REWRITE", "ERR the configuration cannot be changed"),
        ("SESSION RESUME 0", "ERR the session id must be"),
        (
            "MEMBER ADD",
            "ERR wrong number of arguments for 'member' command; usage: MEMBER ADD id host:peerport",
        ),
        ("MEMBER ADD 0 h:1", "ERR the node id must be a number from 1 to 4294967295, not 0"),
        ("MEMBER DRAIN 4294967296", "ERR the node id must be a number from 1 to 4294967295"),
        ("MEMBER ADD 4", "ERR syntax error: an argument is missing; usage: MEMBER"),
        ("MEMBER ADD 4 here", "ERR the peer address must be host:port, as in 10.0.0.4:7412, not here;"),
        ("MEMBER ADD 4 :7412", "ERR the peer address must be host:port"),
        ("MEMBER ADD 4 h:0", "ERR the peer address must be host:port"),
        ("MEMBER ADD 4 h:65536", "ERR the peer address must be host:port"),
        ("MEMBER REMOVE 4 now", "ERR syntax error: unexpected argument 'now'"),
        ("MEMBER EVICT 4", "ERR unknown subcommand 'EVICT'. Try HELP MEMBER."),
    ];
    for (line, expected) in cases {
        let text = error_of(line);
        assert!(text.starts_with(expected), "{line}: {text}");
    }
}

#[test]
fn names_and_lists_have_limits() {
    let long = "x".repeat(crate::limits::KEY_MAX + 1);
    assert!(error_of(&format!("GET {long}")).starts_with("TOOBIG key of 16385 bytes"));
    assert!(error_of(&format!("LOCK {}", &long[..1025])).starts_with("TOOBIG lock name of 1025 bytes"));
    for ask in ["CLIENT SETNAME", "HELLO 3 SETNAME", "CLIENT SETINFO LIB-NAME", "CLIENT SETINFO LIB-VER"] {
        let text = error_of(&format!("{ask} {}", &long[..crate::limits::CLIENT_NAME_MAX + 1]));
        assert!(
            text.starts_with("TOOBIG") && text.ends_with("of 129 bytes exceeds the limit of 128"),
            "{text}"
        );
    }
    assert!(parse(&[Bytes::from("GET"), Bytes::new()]).is_err(), "an empty key");
    assert!(parse(&[]).is_err());
    let many: String = (0..20_000).map(|n| format!(" k{n}")).collect();
    assert!(error_of(&format!("EXISTS{many}")).starts_with("TOOBIG 20000 keys in one command"));
}

#[test]
fn errors_about_keys_have_the_text_of_redis() {
    let cases = [
        ("SET k v NX XX", "ERR syntax error: NX, XX and IFVER exclude each other"),
        ("SET k v EX 1 PX 1", "ERR syntax error: EX, PX, EXAT, PXAT and KEEPTTL exclude each other"),
        ("SET k v EX 0", "ERR invalid expire time in 'set' command"),
        ("SET k v EX 9223372036854775807", "ERR invalid expire time in 'set' command"),
        ("INCRBY k +1", "ERR value is not an integer"),
        ("DECRBY k -9223372036854775808", "ERR decrement would overflow"),
        ("GETEX k PERSIST EX 5", "ERR syntax error: EX, PX, EXAT, PXAT and PERSIST exclude each other"),
        ("GETEX k PX 0", "ERR invalid expire time in 'getex' command"),
        ("SETEX k 0 v", "ERR invalid expire time in 'setex' command"),
        ("SETEX k x v", "ERR value is not an integer or out of range"),
        ("PEXPIRE k 9223372036854775807", "ERR invalid expire time in 'pexpire' command"),
        ("EXPIRE k 5 NX GT", "ERR NX and XX, GT or LT options at the same time are not compatible"),
        ("EXPIRE k 5 LT GT", "ERR GT and LT options at the same time are not compatible"),
        ("SETRANGE k -1 v", "ERR offset is out of range"),
        ("SETRANGE k 8388608 v", "ERR string exceeds maximum allowed size"),
        ("MSET a 1 b", "ERR wrong number of arguments for 'mset' command"),
        ("SCAN x", "ERR invalid cursor"),
        ("SCAN 5", "ERR invalid cursor"),
        ("SCAN 0 COUNT 0", "ERR syntax error: COUNT must be at least 1"),
        ("GETV k FILL 0", "ERR FILL must be"),
        ("GETV k FILL 5 FILL 6", "ERR syntax error"),
    ];
    for (line, expected) in cases {
        let text = error_of(line);
        assert!(text.starts_with(expected), "{line}: {text}");
    }
}

#[test]
fn snapshot_commands_are_parsed() {
    assert_eq!(parsed("SNAPSHOT"), Command::Node(NodeCommand::Snapshot));
    assert_eq!(parsed("snapshot list"), Command::Node(NodeCommand::Snapshots));
    let at = SnapshotAt { shard: ShardId(3), index: 7, of_messages: false, offset: 9 };
    assert_eq!(parsed("Snapshot Read 3 7 9"), Command::Node(NodeCommand::SnapshotRead(at)));
    for (line, expected) in [
        ("SNAPSHOT TAKE", "ERR unknown subcommand 'TAKE'. Try HELP SNAPSHOT."),
        ("SNAPSHOT LIST now", "ERR syntax error: unexpected argument 'now'"),
        ("SNAPSHOT READ 1 5", "ERR syntax error: an argument is missing; usage: SNAPSHOT"),
        ("SNAPSHOT READ 64 5 0", "ERR the shard must be a number from 0 to 63, not 64"),
        ("SNAPSHOT READ 1 0 0", "ERR the index must be a number from 1 to"),
        ("SNAPSHOT READ 1 5 -1", "ERR the offset must be a number from 0 to"),
    ] {
        let text = error_of(line);
        assert!(text.starts_with(expected), "{line}: {text}");
    }
}

/// A page of the command reference has its rules above this line, and generated text below it.
const GENERATED_MARK: &str =
    "<!-- The rest is generated from the command table: QUORATE_BLESS=1 cargo test -p quorate-protocol -->\n";

#[test]
fn the_command_reference_matches_the_table() {
    for (file, generated) in docs::reference_pages() {
        let path = format!("{}/../docs/reference/commands/{file}", env!("CARGO_MANIFEST_DIR"));
        let page = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"));
        let (rules, on_disk) =
            page.split_once(GENERATED_MARK).unwrap_or_else(|| panic!("{path} has no mark"));
        if std::env::var_os("QUORATE_BLESS").is_some() {
            std::fs::write(&path, [rules, GENERATED_MARK, &generated].concat())
                .expect("the page is writable");
        } else {
            assert_eq!(on_disk, generated, "QUORATE_BLESS=1 cargo test -p quorate-protocol updates {path}");
        }
    }
}
