//! Measures how long it takes to decode requests, to encode replies, and to encode and decode
//! messages between nodes: `cargo bench -p quorate-benches --bench client_protocols`.

use std::hint::black_box;

use bytes::{Bytes, BytesMut};
use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use quorate_protocol::command::parse;
use quorate_protocol::frame::{self, Frame, RequestFrame};
use quorate_protocol::peer::{RaftEntry, RaftFrame, RaftMessage};
use quorate_protocol::reply::Reply;
use quorate_protocol::resp::{Dialect, RequestDecoder, encode};
use quorate_protocol::wire::Wire;

/// The number of requests that each benchmark decodes from one read buffer.
const PIPELINE: u64 = 64;

fn resp_set() -> BytesMut {
    let value = "v".repeat(128);
    let one = format!("*3\r\n$3\r\nSET\r\n$8\r\nkey:1234\r\n$128\r\n{value}\r\n");
    BytesMut::from(one.repeat(usize::try_from(PIPELINE).expect("PIPELINE fits usize")).as_bytes())
}

fn frames_set() -> BytesMut {
    let args = vec![Bytes::from_static(b"key:1234"), Bytes::from(vec![b'v'; 128])];
    let mut out = Vec::new();
    for correlation in 0..PIPELINE {
        Frame::Request(RequestFrame {
            correlation,
            opcode: 33,
            args: args.clone(),
            ..RequestFrame::default()
        })
        .encode(&mut out);
    }
    BytesMut::from(&out[..])
}

fn requests(c: &mut Criterion) {
    let mut group = c.benchmark_group("request");
    group.throughput(Throughput::Elements(PIPELINE));
    group.bench_function("resp SET 128 B", |b| {
        let decode = |mut buffer: BytesMut| {
            let mut decoder = RequestDecoder::default();
            while let Ok(Some(request)) = decoder.decode(&mut buffer) {
                let _ = black_box(parse(&request.args));
            }
        };
        b.iter_batched(resp_set, decode, BatchSize::SmallInput);
    });
    group.bench_function("frame SET 128 B", |b| {
        let decode = |mut buffer: BytesMut| {
            while let Ok(Some(frame)) = frame::decode(&mut buffer) {
                black_box(frame);
            }
        };
        b.iter_batched(frames_set, decode, BatchSize::SmallInput);
    });
    group.finish();
}

fn replies(c: &mut Criterion) {
    let mut group = c.benchmark_group("reply");
    let reply = Reply::Bulk(Bytes::from(vec![b'v'; 128]));
    for (name, dialect) in [("resp2", Dialect::Resp2), ("resp3", Dialect::Resp3), ("inline", Dialect::Inline)]
    {
        let mut out = Vec::with_capacity(1024);
        group.bench_function(format!("{name} bulk 128 B"), |b| {
            b.iter(|| {
                out.clear();
                encode(dialect, black_box(&reply), &mut out);
            });
        });
    }
    group.finish();
}

/// Measures the encoding and decoding of a Raft message that contains one log entry.
fn peers(c: &mut Criterion) {
    let entry = RaftEntry { term: 3, index: 1000, kind: 0, data: vec![7; 192].into() };
    let empty = RaftMessage::take(&mut Bytes::from(vec![0; 256])).expect("zero bytes decode as a message");
    let message = RaftMessage { entries: vec![entry], ..empty };
    let frame = RaftFrame { messages: vec![message], ..RaftFrame::default() };
    let bytes = frame.to_wire();
    let mut group = c.benchmark_group("peer frame");
    group.bench_function("encode an entry", |b| {
        let mut out = Vec::with_capacity(1024);
        b.iter(|| {
            out.clear();
            black_box(&frame).put(&mut out);
        });
    });
    group.bench_function("decode an entry", |b| b.iter(|| RaftFrame::from_wire(black_box(bytes.clone()))));
    group.finish();
}

criterion_group!(benches, requests, replies, peers);
criterion_main!(benches);
