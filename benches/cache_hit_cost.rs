//! Measures the cost of a GET that the read cache answers, and of a minimal request for comparison.
//!
//! The first command measures the time of a request. The second one measures the CPU time of the
//! process, which depends less on other processes. BINARY is the path of the compiled benchmark,
//! which the first command prints.
//!
//!     cargo bench -p quorate-benches --bench cache_hit_cost
//!     time BINARY --count KIND 22400000 1000 16     (requests, keys, requests in a pipeline)
//!
//! The next command counts CPU instructions. Their number does not depend on the load of the
//! machine. Run the command with two values of N and subtract the results, so that the start of the
//! process is not counted.
//!
//!     valgrind --tool=callgrind BINARY --count KIND N 1000 16
//!
//! The kinds of requests:
//! - `hit`: what a connection does for a GET after it has read the socket and before it writes to
//!   the socket. It finds the request in the input, reads the clock once for the whole pipeline,
//!   finds the value, and encodes the reply.
//! - `look`: the same as `hit`, but without reading the clock.
//! - `floor`: the minimum, for comparison. It finds the request and encodes a constant value, and
//!   reads neither the clock nor the cache.
//! - `get`: a GET that is decoded and parsed like all other commands.
//! - `ping`: a PING, which is decoded and parsed in the same way.
//!
//! The cost of the sockets is not included, because it is the same for all kinds.

use std::hint::black_box;

use bytes::{Bytes, BytesMut};
use criterion::{Criterion, Throughput};
use quorate_engine::cache::CacheEffect;
use quorate_protocol::command::{Command, ConnectionCommand, parse};
use quorate_protocol::id::ShardId;
use quorate_protocol::reply::Reply;
use quorate_protocol::resp::{Dialect, RequestDecoder, encode, encode_value, peek_get};
use quorate_server::cache::read_cache::ReadCache;
use quorate_server::os::clock;

const SHARD: ShardId = ShardId(0);
const VALUE: &[u8] = &[b'v'; 64];

fn key(n: u64) -> Bytes {
    Bytes::from(format!("key:{n:012}"))
}

/// Creates a read cache that holds the given number of keys.
fn read_cache(keys: u64) -> ReadCache {
    let read_cache = ReadCache::new(1, 1 << 30);
    let mut evicted = Vec::new();
    read_cache.apply(CacheEffect::Lease { shard: SHARD, generation: 1, until: u64::MAX }, &mut evicted);
    for n in 0..keys {
        let value = Some(Bytes::from_static(VALUE));
        let fill = CacheEffect::Fill {
            shard: SHARD,
            generation: 1,
            key: key(n),
            value,
            is_hash: false,
            until: u64::MAX,
        };
        read_cache.apply(fill, &mut evicted);
    }
    assert!(evicted.is_empty(), "the cache has space for all keys");
    read_cache
}

/// Returns the input of a simulated connection. Each element contains the bytes of one read from
/// the socket: GETs of `pipeline` random keys.
fn reads(keys: u64, pipeline: usize) -> Vec<Vec<u8>> {
    let mut state = 1_u64;
    let mut request = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let key = key((state >> 33) % keys);
        format!("*2\r\n$3\r\nGET\r\n${}\r\n{}\r\n", key.len(), key.escape_ascii()).into_bytes()
    };
    (0..(1 << 16) / pipeline).map(|_| (0..pipeline).flat_map(|_| request()).collect()).collect()
}

fn hit(read_cache: &ReadCache, read: &[u8], out: &mut Vec<u8>) {
    look(read_cache, clock::mono(), read, out);
}

fn look(read_cache: &ReadCache, now: u64, read: &[u8], out: &mut Vec<u8>) {
    let mut taken = 0;
    while let Some((key, end)) = peek_get(&read[taken..]) {
        let key = &read[taken..][key];
        let write_value = |value: Option<&[u8]>| {
            encode_value(Dialect::Resp2, value, out);
            true
        };
        assert!(read_cache.with_value(key, now, || None, write_value).is_some(), "every key is cached");
        taken += end;
    }
}

fn floor(value: &Bytes, read: &[u8], out: &mut Vec<u8>) {
    let mut taken = 0;
    while let Some((key, end)) = peek_get(&read[taken..]) {
        black_box(&read[taken..][key]);
        encode_value(Dialect::Resp2, Some(value), out);
        taken += end;
    }
}

/// Decodes, parses and answers each request, as a connection does for most commands. Only a GET
/// whose value is cached has a faster way (`hit`).
fn parse_and_answer(read_cache: &ReadCache, buffer: &mut BytesMut, read: &[u8], out: &mut Vec<u8>) {
    buffer.extend_from_slice(read);
    let mut decoder = RequestDecoder::default();
    while let Ok(Some(request)) = decoder.decode(buffer) {
        let reply = match parse(&request.args) {
            Ok(Command::Connection(ConnectionCommand::Ping(None))) => Reply::Status("PONG"),
            Ok(Command::Op(op)) => {
                let value = op.cacheable_key().and_then(|key| read_cache.get(key, 1));
                Reply::Bulk(value.flatten().expect("every key is cached"))
            }
            other => panic!("unexpected request: {other:?}"),
        };
        encode(Dialect::Resp2, &reply, out);
    }
    assert!(buffer.is_empty(), "all requests are answered");
}

fn bench(c: &mut Criterion) {
    let value = Bytes::from_static(VALUE);
    let mut out = Vec::with_capacity(1 << 16);
    for (keys, pipeline) in [(1, 1), (1, 16), (100_000, 1), (100_000, 16)] {
        let (read_cache, reads) = (read_cache(keys), reads(keys, pipeline));
        let mut group = c.benchmark_group(format!("{keys} keys, {pipeline} in a pipeline"));
        group.throughput(Throughput::Elements(pipeline as u64));
        let mut each = reads.iter().cycle();
        group.bench_function("floor", |b| {
            b.iter(|| {
                out.clear();
                floor(&value, each.next().expect("the iterator is endless"), &mut out);
                black_box(&out);
            });
        });
        let mut each = reads.iter().cycle();
        group.bench_function("hit", |b| {
            b.iter(|| {
                out.clear();
                hit(&read_cache, each.next().expect("the iterator is endless"), &mut out);
                black_box(&out);
            });
        });
        group.finish();
    }
}

/// Performs `requests` requests of the given kind. The user measures the whole process from
/// outside, for example with `time`.
fn count(kind: &str, requests: usize, keys: u64, pipeline: usize) {
    let (read_cache, mut reads, value) = (read_cache(keys), reads(keys, pipeline), Bytes::from_static(VALUE));
    if kind == "ping" {
        reads = vec![b"*1\r\n$4\r\nPING\r\n".repeat(pipeline)];
    }
    let mut out = Vec::with_capacity(1 << 16);
    let mut buffer = BytesMut::with_capacity(1 << 16);
    for read in reads.iter().cycle().take(requests / pipeline) {
        out.clear();
        match kind {
            "hit" => hit(&read_cache, read, &mut out),
            "look" => look(&read_cache, 1, read, &mut out),
            "floor" => floor(&value, read, &mut out),
            "get" | "ping" => parse_and_answer(&read_cache, &mut buffer, read, &mut out),
            _ => panic!("unknown kind; use hit, look, floor, get or ping"),
        }
        black_box(&out);
    }
}

fn main() {
    let args: Vec<String> = std::env::args().collect();
    if let [_, flag, kind, numbers @ ..] = &args[..]
        && flag == "--count"
        && let [requests, keys, pipeline] = numbers
    {
        let number = |text: &String| {
            text.parse::<u32>().expect("give three numbers: requests, keys, requests in a pipeline")
        };
        let size = |text: &String| usize::try_from(number(text)).expect("a usize has at least 32 bits");
        return count(kind, size(requests), number(keys).into(), size(pipeline));
    }
    let mut criterion = Criterion::default().configure_from_args();
    bench(&mut criterion);
    criterion.final_summary();
}
