//! Passes random and changed bytes to every decoder that gets bytes from the network or the disk.
//!
//! - No decoder panics.
//! - No decoder allocates much more memory than its input needs.
//! - If a decoder accepts an input, then encoding the result and decoding it again gives the same
//!   result.
//!
//! Equal seeds give equal inputs. This is a simple fuzzer, which runs with all other tests and
//! needs only stable Rust.

mod corpus;
mod findings;
mod targets;

use allocation_counter::measure;
use bytes::{Bytes, BytesMut};
use quorate_harness::resp;
use quorate_protocol::backup;
use quorate_protocol::cache::{
    CacheClaim, CacheMessage, Changed, Evicted, Grant, Invalidation, LeaseClaim, LeaseGranted, LeaseName,
    LeaseRequest, Noted, Purged,
};
use quorate_protocol::feature_level::{FeatureLevel, NodeLevels};
use quorate_protocol::frame::{self, Frame, RequestFrame};
use quorate_protocol::health::{
    ClientHost, ClosedClient, HealthReport, Impairment, ReplicaHealth, WarningCause, WarningReport,
};
use quorate_protocol::id::{
    Boot, ClientId, ClientSeq, ClusterId, ConnId, Identity, NodeId, Replica, SessionId, ShardId,
};
use quorate_protocol::members::{Member, MemberList, MemberStanding, SharedSettings};
use quorate_protocol::op::{
    Ack, Append, Commands, ExpireAt, Expiry, Fetch, GetEx, GetRange, Lock, LockMode, MSet, Moment, Multi,
    Only, Op, Pub, Receipt, Scan, Start,
};
use quorate_protocol::peer::{
    Answer, Channel, Delivery, EndedSubscription, Forward, ForwardedRequest, GrantedBatch, Greeting, Hello,
    JobDelivery, Join, Joined, LedShard, LinkFrame, LostLock, NodeProcess, Opening, Principal, Push,
    RaftEntry, RaftFrame, RaftMessage, Response, Welcome, Work,
};
use quorate_protocol::placement::{PlacementRules, Zone};
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::sentinel::{AnnouncedNode, Availability, MessageGap, SentinelReport};
use quorate_protocol::snapshot_chunks;
use quorate_protocol::spread::Spread;
use quorate_protocol::tracked_push::{DeliverySeq, NumberedPush, PushInDoubt, TrackedPush};
use quorate_protocol::wire::Wire;
use std::num::NonZeroU64;

use targets::text_requests;

/// The random number generator SplitMix64 (Steele, Lea and Flood 2014).
struct Rng(u64);

impl Rng {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    fn below(&mut self, n: usize) -> usize {
        usize::try_from(self.next() % n.max(1) as u64).expect("below n")
    }

    fn byte(&mut self) -> u8 {
        self.next().to_le_bytes()[0]
    }

    fn bytes(&mut self, most: usize) -> Vec<u8> {
        (0..self.below(most)).map(|_| self.byte()).collect()
    }

    /// Changes a valid input at random: flips, overwrites, inserts, removes, truncates or repeats
    /// bytes. It often writes values that are lengths or types in the encodings, because these
    /// cause most errors.
    fn mutate(&mut self, bytes: &mut Vec<u8>) {
        const SPECIAL: [u8; 16] =
            [0, 1, 2, 3, 4, 5, 6, 0x7f, 0x80, 0xff, 0xb5, b'*', b'$', b'\r', b'\n', b'9'];
        for _ in 0..=self.below(4) {
            let at = self.below(bytes.len());
            match self.below(7) {
                0 if !bytes.is_empty() => bytes[at] ^= 1 << self.below(8),
                1 if !bytes.is_empty() => bytes[at] = SPECIAL[self.below(SPECIAL.len())],
                2 => bytes.insert(at, SPECIAL[self.below(SPECIAL.len())]),
                3 if !bytes.is_empty() => drop(bytes.remove(at)),
                4 => bytes.truncate(at),
                5 if bytes.len() >= at + 4 => {
                    let length = [u32::MAX, 0, 1 << 31, 1 << 20, 0x7fff_ffff][self.below(5)];
                    bytes[at..at + 4].copy_from_slice(&length.to_le_bytes());
                }
                _ => {
                    let piece = bytes[at..(at + self.below(32)).min(bytes.len())].to_vec();
                    bytes.splice(at..at, piece);
                }
            }
        }
    }
}

/// Returns how many bytes a decoder may allocate for an input of this size. The limit is much
/// larger than the input: a decoded reply or argument needs 32 bytes of memory, but its encoding
/// may have only one or five bytes. Vectors may also reserve twice the memory that their contents
/// need.
fn memory_limit(input: usize) -> usize {
    1024 + 160 * input
}

/// The number of inputs for each decoder. The fuzzers in `fuzz/` try many more.
const ROUNDS: usize = 20_000;

/// Passes random and changed inputs to a decoder. For an accepted input, `decode` encodes the
/// result again and returns the bytes. For a rejected input it returns `None`.
fn test_decoder(name: &str, seed: u64, samples: &[Vec<u8>], decode: impl Fn(&[u8]) -> Option<Vec<u8>>) {
    let mut rng = Rng(seed);
    let mut accepted = 0;
    for round in 0..ROUNDS {
        let mut input =
            if round % 8 == 0 { rng.bytes(256) } else { samples[rng.below(samples.len())].clone() };
        if round % 8 != 1 {
            rng.mutate(&mut input);
        }
        let mut encoded = None;
        let held = measure(|| encoded = decode(&input)).bytes_max;
        let held = usize::try_from(held).expect("a size");
        assert!(
            held <= memory_limit(input.len()),
            "{name}, round {round}: an input of {} bytes allocated {held} bytes: {input:02x?}",
            input.len()
        );
        if let Some(encoded) = encoded {
            accepted += 1;
            assert_eq!(decode(&encoded).as_ref(), Some(&encoded), "{name}, round {round}: {input:02x?}");
        }
    }
    assert!(accepted > ROUNDS / 20, "{name}: only {accepted} inputs were accepted; check the samples");
}

fn wire<T: Wire>(input: &[u8]) -> Option<Vec<u8>> {
    T::from_wire(Bytes::copy_from_slice(input)).ok().map(|value| value.to_wire().to_vec())
}

fn samples<T: Wire>(values: impl IntoIterator<Item = T>) -> Vec<Vec<u8>> {
    values.into_iter().map(|value| value.to_wire().to_vec()).collect()
}

fn values() -> Vec<Reply> {
    let message = Reply::Array(vec![Reply::Int(7), Reply::Int(1), Reply::text("body")]);
    vec![
        Reply::Nil,
        Reply::OK,
        Reply::Int(-5),
        Reply::text("some bytes"),
        Reply::error(Code::InDoubt, "who knows"),
        Reply::Array(vec![message.clone(), message.clone(), Reply::Nil]),
        Reply::Map(vec![(Reply::text("name"), message), (Reply::text("n"), Reply::Int(1))]),
        Reply::Array(vec![Reply::Nil; 100]),
    ]
}

fn conn() -> ConnId {
    ConnId { node: NodeId(1), session: SessionId(2), conn_number: 3 }
}

fn transaction() -> Op {
    let expire = ExpireAt { key: "k".into(), at: Moment::Shard(9), only: Only::PresentEarlier };
    let append = Append { key: "k".into(), value: "v".into() };
    let get = GetEx { key: "k".into(), expiry: Expiry::At(Moment::Unix(7)) };
    let range = GetRange { key: "k".into(), start: 0, end: -1 };
    let commands = Commands(vec![
        Op::ExpireAt(expire),
        Op::Append(append),
        Op::GetEx(get),
        Op::GetRange(range),
        Op::GetDel("k".into()),
        Op::MGet(vec!["k".into()]),
    ]);
    Op::Multi(Multi { watched: vec![("k".into(), 5)], commands }.into())
}

#[test]
fn a_transaction_cannot_contain_a_transaction() {
    let Op::Multi(multi) = transaction() else { panic!("a transaction") };
    let nested = Multi { commands: Commands(vec![transaction()]), ..(*multi).clone() };
    assert!(Op::from_wire(Op::Multi(nested.into()).to_wire()).is_err());
    let foreign = Multi { commands: Commands(vec![Op::FlushAll]), ..*multi };
    assert!(Op::from_wire(Op::Multi(foreign.into()).to_wire()).is_err());
    // This transaction contains a transaction, which contains another one, and so on. A recursive
    // decoder would overflow the stack.
    let mut deep = [57, 0, 0, 0, 0, 1, 0, 0, 0].repeat(200_000);
    deep.push(0);
    assert!(Op::from_wire(deep.into()).is_err());
}

fn works() -> Vec<Work> {
    let lock = Op::Lock(Lock {
        name: "l".into(),
        mode: LockMode::Shared,
        owner: Some("me".into()),
        ttl: 1,
        wait: 2,
        notify: false,
        standby: false,
        within: Vec::new(),
    });
    let publish = Pub { id: Some("id".into()), start: Start::After(5), ..Pub::new("t", "body") };
    let fetch = Op::Fetch(Fetch { lease: Some(9), ..Fetch::new("t", 3) });
    let receipts = vec![Receipt { id: 1, attempt: None }, Receipt { id: 2, attempt: Some(3) }];
    vec![
        Work::Op(lock),
        Work::Op(Op::Pub(publish.into())),
        Work::Op(fetch),
        Work::Op(Op::Ack(Ack::new("t", None, receipts))),
        Work::Op(Op::Del(vec!["a".into(), "b".into()])),
        Work::Op(Op::MSet(MSet {
            pairs: vec![("a".into(), "1".into()), ("b".into(), "2".into())],
            absent: true,
        })),
        Work::Op(Op::Scan(Scan { cursor: 1 << 56, count: 10, ..Scan::of_keys("a*".into()) })),
        Work::Op(Op::FlushAll),
        Work::Op(transaction()),
        Work::CloseConn(conn()),
        Work::OpenClient,
        Work::SeeIndex,
        Work::OpenUserClient("me".into()),
        Work::SeeUsers(7),
        Work::CloseClient(ClientId(64)),
    ]
}

fn link_frames() -> Vec<LinkFrame> {
    let ask = |(request, work): (u64, Work)| ForwardedRequest {
        request,
        attempt: 1,
        client: Some(ClientSeq { client: ClientId(5), seq: 2, lowest: 1 }),
        principal: Principal::User("me".into()),
        is_logged: false,
        cache: if work.is_read() {
            CacheClaim::Lease(LeaseClaim::Held { epoch: 3 })
        } else {
            CacheClaim::ReleasedGrant(NonZeroU64::MIN)
        },
        work: work.into(),
    };
    let asks = (1..).zip(works()).map(ask).collect();
    let lease = LeaseName { shard: ShardId(2), term: 3, epoch: 4 };
    let grant = Grant { lease, number: 5, version: 6, left: Some(7), exclusive: true };
    let answer = |response| Answer {
        conn: conn(),
        request: 1,
        shard: ShardId(2),
        attempt: 1,
        response,
        grant: Some(grant),
    };
    let batch = Response::Granted(
        GrantedBatch { values: vec![Reply::Nil; 2], grants: vec![None, Some(grant)] }.into(),
    );
    let answers =
        values().into_iter().map(Response::Reply).chain([Response::Moved, batch]).map(answer).collect();
    let lost = Push::Lost(LostLock { name: "l".into(), token: 7 });
    let ended = Push::Ended(EndedSubscription { topic: "t".into(), group: Some("g".into()) });
    let delivery = Delivery { topic: "t".into(), group: None, id: 1, attempt: 2, body: "body".into() };
    vec![
        LinkFrame::Forward(Forward {
            shard: ShardId(1),
            term: 2,
            conn: conn(),
            rejection_epoch: 0,
            requests: asks,
        }),
        LinkFrame::Answers(answers),
        LinkFrame::Health(health_report()),
        warning_report(),
        sentinel_report(),
        tracked_pushes(Push::Message(delivery.clone())),
        LinkFrame::Pushes(vec![(conn(), Push::Message(delivery)), (conn(), lost), (conn(), ended)]),
    ]
}

fn sentinel_report() -> LinkFrame {
    let sender = AnnouncedNode { node: NodeId(2), host: "db2".into(), port: 7411 };
    let gaps = vec![MessageGap { from: NodeId(2), to: NodeId(3), version: (Boot(1), 9) }];
    let master = Some(sender.clone());
    LinkFrame::Sentinel(
        SentinelReport {
            master_name: "shop".into(),
            sender,
            availability: Availability::Ready,
            master,
            gaps,
        }
        .into(),
    )
}

fn tracked_pushes(push: Push) -> LinkFrame {
    let (shard, seq) = (ShardId(1), DeliverySeq { entry: 9, number: 2 });
    let job = JobDelivery { topic: "jobs".into(), group: "default".into(), id: 5, attempt: 1 };
    LinkFrame::TrackedPushes(vec![
        (conn(), TrackedPush::Numbered(NumberedPush { shard, unbroken_since: 3, seq, push })),
        (conn(), TrackedPush::InDoubt(PushInDoubt { shard, seq, job })),
    ])
}

fn members() -> MemberList {
    let member = Member {
        node: NodeId(1),
        identity: Some(Identity(2)),
        life: 3,
        standing: MemberStanding::Leaving,
        client_address: "a:1".into(),
        peer_address: "a:2".into(),
    };
    let members = vec![member.clone(), Member { identity: None, ..member }];
    let zone = Zone::parse(b"a").expect("the name is allowed");
    MemberList {
        version: 4,
        level: FeatureLevel(7),
        spread: Some(Spread { revision: 2, is_current: true, voters: vec![vec![NodeId(9), NodeId(1)]; 2] }),
        members,
        removed: vec![(NodeId(6), 7)],
        retired: vec![Identity(8)],
        settings: [(NodeId(1), SharedSettings::default())].into(),
        placement: PlacementRules {
            zones: [(NodeId(9), zone.clone())].into(),
            uses_zones: true,
            leader_zone: Some(zone),
            chosen_leaders: [(ShardId(1), NodeId(9))].into(),
        },
    }
}

fn raft_frame() -> RaftFrame {
    let entries = vec![RaftEntry { term: 1, index: 2, kind: 0, data: "entry".into() }; 3];
    let message = RaftMessage {
        shard: ShardId(1),
        kind: 3,
        from: Replica { node: NodeId(1), incarnation: 0 },
        to: Replica { node: NodeId(2), incarnation: 3 },
        term: 3,
        log_term: 2,
        index: 1,
        commit: 1,
        commit_term: 1,
        reject: false,
        reject_hint: 0,
        request_snapshot: 0,
        extra_lockout_us: u64::MAX,
        context: "context".into(),
        sent: 5,
        entries,
    };
    let replicas = vec![Replica { node: NodeId(1), incarnation: 0 }];
    let leading = vec![LedShard { shard: ShardId(1), term: 3, next: 4, replicas, required: vec![NodeId(2)] }];
    let lost = vec![(ShardId(2), 1)];
    let lease = LeaseName { shard: ShardId(2), term: 3, epoch: 4 };
    let cache = vec![
        CacheMessage::LeaseRequest(LeaseRequest { lease, boot: Boot(1), sent: 2, watch: true }),
        CacheMessage::Lease(LeaseGranted { lease, boot: Boot(1), sent: 2, length: 3, watch: false }),
        CacheMessage::Invalid(Invalidation { lease, number: 5, keys: vec!["k".into(), "l".into()] }),
        CacheMessage::Purged(Purged { lease, number: 5 }),
        CacheMessage::Recall(lease),
        CacheMessage::Returned(lease),
        CacheMessage::Evicted(Evicted { lease, keys: vec![("k".into(), 5)] }),
        CacheMessage::Flush(lease),
        CacheMessage::Changed(Changed { lease, number: 6, keys: vec![("k".into(), 0), ("l".into(), 7)] }),
        CacheMessage::Noted(Noted { lease, number: 6 }),
    ];
    RaftFrame {
        messages: vec![message.clone(), message],
        leading,
        lost,
        avoids_leadership: true,
        cache,
        unix_ms: 7,
        members_version: Some(8),
        members: Some(members()),
    }
}

fn warning_report() -> LinkFrame {
    let client = ClosedClient { address: "10.0.0.1:5000".into(), name: "shop".into() };
    let warnings = vec![(WarningCause::ClosedClients, "has closed 1 slow client".into())];
    let host = ClientHost { address: "10.0.0.1".into(), name: "shop".into(), connections: 9000 };
    let busiest_hosts = quorate_protocol::wire::Added(Some(vec![host]));
    LinkFrame::Warnings(WarningReport { warnings, closed_clients: vec![client], busiest_hosts })
}

fn health_report() -> HealthReport {
    let impairment = Some(Impairment::SlowDisk);
    let lagging = ReplicaHealth { node: NodeId(2), lag_entries: 200, is_caught_up: false, impairment };
    HealthReport { led: vec![(ShardId(1), vec![lagging])], ..HealthReport::default() }
}

const PROCESS: NodeProcess = NodeProcess { levels: NodeLevels::NEWEST, started_us: 1 };

fn hello() -> Hello {
    Hello {
        cluster: ClusterId(1),
        node: NodeId(1),
        to: NodeId(2),
        identity: Identity(3),
        boot: Boot(4),
        channel: Channel::Work,
        client_address: "127.0.0.1:7411".into(),
        peer_address: "127.0.0.1:7412".into(),
    }
}

fn greetings() -> [Greeting; 2] {
    let join = Join { node: NodeId(4), peer_address: "127.0.0.1:7442".into() };
    [Opening::Hello((hello(), PROCESS)), Opening::Join((join, NodeLevels::NEWEST))]
        .map(|opening| Greeting { version: 1, opening })
}

fn welcomes() -> [Welcome; 5] {
    let nodes = vec![(NodeId(1), "127.0.0.1:7412".to_owned()), (NodeId(2), "127.0.0.1:7422".to_owned())];
    let joined =
        Joined { cluster: ClusterId(1), shards: 16, founders: nodes.clone(), members: nodes, life: 2 };
    [
        Welcome::Yes((hello(), PROCESS)),
        Welcome::No("because".into()),
        Welcome::Joined(joined),
        Welcome::Later("not yet".into()),
        Welcome::Removed("for good".into()),
    ]
}

#[test]
fn the_reply_decoder_survives_any_input() {
    test_decoder("Reply", 1, &samples(values()), wire::<Reply>);
}

#[test]
fn the_decoders_of_peer_messages_survive_any_input() {
    test_decoder("LinkFrame", 2, &samples(link_frames()), wire::<LinkFrame>);
    test_decoder("RaftFrame", 3, &samples([raft_frame()]), wire::<RaftFrame>);
    test_decoder("Greeting", 4, &samples(greetings()), wire::<Greeting>);
    test_decoder("Welcome", 5, &samples(welcomes()), wire::<Welcome>);
}

/// Replaces the checksum of a changed frame by the correct one. Without this, the decoder would
/// reject every changed frame at its header, and the test would not reach the rest of the decoder.
fn with_checksum(input: &[u8]) -> Vec<u8> {
    let mut bytes = input.to_vec();
    if let Some(header) = bytes.get_mut(..frame::HEADER) {
        header[20..24].fill(0);
        let crc = crc32(&bytes);
        bytes[20..24].copy_from_slice(&crc.to_le_bytes());
    }
    bytes
}

/// Computes a CRC-32 (IEEE) bit by bit. It does not share code with the decoder, so it also checks
/// the decoder's implementation.
fn crc32(bytes: &[u8]) -> u32 {
    let step = |crc: u32| if crc & 1 == 1 { (crc >> 1) ^ 0xEDB8_8320 } else { crc >> 1 };
    let byte = |crc: u32, &byte: &u8| (0..8).fold(crc ^ u32::from(byte), |crc, _| step(crc));
    !bytes.iter().fold(!0, byte)
}

#[test]
fn the_frame_decoder_survives_any_input() {
    let request = RequestFrame {
        correlation: 7,
        opcode: 33,
        client: Some(ClientSeq { client: ClientId(9), seq: 3, lowest: 2 }),
        after: Some(6),
        database: Some(15),
        args: vec!["k".into(), "value".into(), Bytes::new()],
    };
    let plain = RequestFrame { client: None, after: None, database: None, ..request.clone() };
    let mut all = vec![Frame::Request(request), Frame::Request(plain)];
    for reply in values() {
        all.push(Frame::Reply { correlation: 3, reply: reply.clone() });
        all.push(Frame::Push { reply: reply.clone() });
        all.push(Frame::Goodbye { reply });
    }
    let encode = |frame: &Frame| {
        let mut out = Vec::new();
        frame.encode(&mut out);
        out
    };
    let samples: Vec<Vec<u8>> = all.iter().map(encode).collect();
    let decode = |input: &[u8]| {
        let mut buffer = BytesMut::from(&with_checksum(input)[..]);
        let frame = frame::decode(&mut buffer).ok().flatten()?;
        Some(encode(&frame))
    };
    test_decoder("Frame", 6, &samples, decode);
    // Here the wrong checksums stay in the changed frames. So this test checks how the decoder
    // rejects frames at their header.
    let raw =
        |input: &[u8]| frame::decode(&mut BytesMut::from(input)).ok().flatten().map(|frame| encode(&frame));
    test_decoder("Frame without checksum", 7, &samples, raw);
}

/// Returns a backup of two shards with correct checksums. Instead of real data, each shard contains
/// the bytes `rows`.
fn backup(rows: &[u8]) -> Vec<u8> {
    let head = backup::Head::new(ClusterId(1), 1, 2);
    let mut out = head.to_wire().to_vec();
    for shard in head.shards() {
        let (mut file, mut offset) = (Vec::new(), 0);
        for (kind, payload) in [
            (snapshot_chunks::HEADER, &b"header"[..]),
            (snapshot_chunks::ROWS, rows),
            (snapshot_chunks::FOOTER, b"footer"),
        ] {
            offset += snapshot_chunks::put(kind, payload, (shard, 9, offset), &mut file);
        }
        backup::Part { shard, index: 9, term: 1, time: 5, bytes: offset }.put(&mut out);
        out.extend(file);
    }
    let mut writer = backup::Writer::default();
    writer.update(&out);
    out.extend(writer.tail());
    out
}

#[test]
fn the_backup_decoder_survives_any_input() {
    let decode = |input: &[u8]| {
        let (mut reader, mut buffer) = (backup::Reader::new(), BytesMut::from(input));
        while reader.next(&mut buffer).ok()?.is_some() {}
        reader.is_done().then(|| input.to_vec())
    };
    test_decoder("Backup", 10, &[backup(b"rows"), backup(&[7; 700])], decode);
}

#[test]
fn the_text_decoder_survives_any_input() {
    let samples = [
        &b"PING\r\n*2\r\n$3\r\nGET\r\n$1\r\nk\r\n"[..],
        b"set \"a b\\x41\" 'c\\'d' e\n*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$5\r\nvalue\r\n",
        b"\xff\xfd\x03\xff\xfb\x18PING\r\n",
        b"*0\r\n*-1\r\n\r\n*1\r\n$0\r\n\r\n",
    ];
    let samples: Vec<Vec<u8>> = samples.map(<[u8]>::to_vec).into();
    let whole = |input: &[u8]| {
        let (requests, error) = text_requests(input, input.len());
        let encoded = requests.iter().flat_map(|request| resp::encode(&request.args));
        (error.is_none() && !requests.is_empty()).then(|| encoded.collect())
    };
    test_decoder("RequestDecoder", 8, &samples, whole);
    // The bytes of a request may arrive in pieces of any size. The decoder must return the same
    // result for all of them.
    let mut rng = Rng(9);
    for _ in 0..ROUNDS / 4 {
        let mut input = samples[rng.below(samples.len())].clone();
        rng.mutate(&mut input);
        let step = 1 + rng.below(input.len());
        let (whole, cut) = (text_requests(&input, input.len()), text_requests(&input, step));
        assert_eq!(whole, cut, "pieces of {step} bytes: {}", input.escape_ascii());
    }
}
