//! Tests messages that have moved from memory to a message file.

use quorate_protocol::snapshot_chunks::MessageChunks;

use super::*;
use crate::state::outcome::Audience;
use crate::state::queues::FileNumber;

const SHARD: ShardId = ShardId(1);

/// Moves all messages in memory to a new message file.
pub(super) fn move_to_files(queues: &mut Queues, file: FileNumber) {
    let mut bytes = Vec::new();
    while let Some(chunk) = queues.store_mut().move_to_chunk(SHARD, file, bytes.len() as u64) {
        bytes.extend(chunk);
    }
    queues.store_mut().use_mapping(file, &bytes.into());
    assert_eq!(queues.store().memory_bytes(), 0);
}

#[test]
fn messages_in_files_behave_like_messages_in_memory() {
    let mut q = queues();
    let ids: Vec<String> = (0..6).map(|n| q.send(1, &format!("PUB jobs m{n}"))).collect();
    let before = q.state.digest();
    q.event(|queues, _, _| move_to_files(queues, 1));
    assert_eq!(q.state.digest(), before, "the place of a message does not matter");
    assert_eq!(
        q.send(1, "FETCH jobs COUNT 3"),
        format!("1) {} 1 m0\n2) {} 1 m1\n3) {} 1 m2", ids[0], ids[1], ids[2])
    );
    assert_eq!(q.send(1, &format!("ACK jobs {} {}", ids[0], ids[2])), "2");
    q.send(1, "PUB jobs last");
    assert_eq!(q.state.store().ids().len(), 5);
    assert_eq!(q.send(1, &format!("ACK jobs {}", ids[1])), "1");
    assert_eq!(q.send(1, "FETCH jobs"), format!("1) {} 1 m3", ids[3]));
    assert_eq!(q.send(1, &format!("ACK jobs {}", ids[3])), "1");
    q.event(|queues, _, _| {
        let chunk = queues.store().first_chunk_in(1).expect("the file has messages");
        queues.store_mut().reclaim(chunk);
    });
    assert_eq!(q.state.store().files().count(), 0, "the others have moved back to memory");
    q.event(|queues, _, _| move_to_files(queues, 2));
    assert_eq!(q.send(1, "FETCH jobs COUNT 9").lines().count(), 3);
}

#[test]
fn a_damaged_message_is_reported_and_never_delivered() {
    let mut q = queues();
    q.send(1, "PUB jobs secret");
    let queues = &mut q.state;
    {
        let mut bytes = queues.store_mut().move_to_chunk(SHARD, 7, 0).unwrap().to_vec();
        let at = bytes.windows(6).position(|part| part == b"secret").unwrap();
        bytes[at] ^= 1;
        assert_eq!(MessageChunks::new(SHARD, bytes.clone().into()).next(), None, "the checksum is wrong");
        queues.store_mut().use_mapping(7, &bytes.into());
    }
    assert_eq!(queues.store().get(queues.store().ids()[0]).unwrap().body, "");
    assert_eq!(queues.store_mut().take_damage(), Some(7));
    assert_eq!(queues.store_mut().take_damage(), None, "the damage is reported once");
}

#[test]
fn a_follower_reaches_the_same_state_without_reading_the_messages_of_other_nodes() {
    let run = |audience| {
        let mut q = queues();
        for n in 0..8 {
            q.send(1, &format!("PUB jobs {} KEY {n}", "x".repeat(100_000 + n)));
        }
        move_to_files(&mut q.state, 1);
        let mut out = Outcomes::new();
        out.audience = audience;
        // `check` reads all messages, so the commands are applied without it.
        for line in ["FETCH jobs COUNT 2", "SUB jobs PREFETCH 2", "GROUPADD jobs g FROM START"] {
            let words: Vec<Bytes> = line.split(' ').map(Bytes::from).collect();
            let Ok(Command::Op(op)) = parse(&words) else { panic!("{line} is valid") };
            let requester = Requester { conn: conn(2), request: 1, client: None };
            q.state.apply(&q.ctx, &requester, op, &mut out);
        }
        (q.state.digest(), q.state.store().newest_read_file(), q.state.store_mut().take_read_ahead().len())
    };
    let (digest, file, chunks_read_ahead) = run(Audience::All);
    assert_eq!((file, chunks_read_ahead), (1, 2), "the leader has read the first of three chunks");
    assert_eq!(run(Audience::Local { node: NodeId(2), answered: None }), (digest, 0, 0));
}
