//! Sends requests as the client libraries do: each frame names its command, and a write belongs to
//! the client session of its shard. A session costs each replica work that plain frames do not.
//!
//! Invariant: `ClientSession::requests` has one entry for each sequence number from the lowest
//! unanswered one to `ClientSession::last_seq`.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_protocol::frame::{Frame, RequestFrame};
use quorate_protocol::id::{ClientId, ClientSeq};
use quorate_protocol::limits::CLIENT_WINDOW;
use quorate_protocol::op::shard_of;

/// The commands of the workloads that the libraries send in a session. The first argument of each
/// selects the shard. LOCK and UNLOCK need none, because their owner makes a repetition harmless.
const IN_SESSION: [&str; 5] = ["SET", "HSET", "PUB", "ACK", "RATELIMIT"];

/// The arguments of CLIENT with which a library begins each connection.
pub(crate) const GREETINGS: [&[&str]; 3] =
    [&["SETINFO", "LIB-NAME", "quorate-bench-client"], &["CAUSES", "ON"], &["REMOVALS", "ON"]];

/// Refuses a load whose writes the server would refuse. A library would queue them, and so produce
/// another load than the user has asked for.
pub(crate) fn check_writes_in_flight(of_one_connection: usize) -> Result<(), String> {
    if of_one_connection as u64 > CLIENT_WINDOW {
        return Err(format!(
            "a connection would have {of_one_connection} writes in flight, but a client session allows \
             {CLIENT_WINDOW}: lower --pipeline, --batch or --clients, or raise --connections"
        ));
    }
    Ok(())
}

/// The client sessions of one connection, by the number of their shard.
#[derive(Debug, Default)]
pub(crate) struct ClientSessions(Vec<ClientSession>);

#[derive(Debug)]
struct ClientSession {
    id: ClientId,
    last_seq: u64,
    requests: VecDeque<SentRequest>,
}

#[derive(Debug)]
struct SentRequest {
    correlation: u64,
    is_answered: bool,
}

impl ClientSessions {
    /// `ids` has the session of each shard.
    pub(crate) fn new(ids: &[ClientId]) -> Self {
        Self(ids.iter().map(|&id| ClientSession { id, last_seq: 0, requests: VecDeque::new() }).collect())
    }

    /// Returns the session's fields for a request, or `None` if it needs no session. `correlation`
    /// must be higher than that of each unanswered request.
    pub(crate) fn stamp(&mut self, correlation: u64, command: &str, args: &[Bytes]) -> Option<ClientSeq> {
        if self.0.is_empty() || !IN_SESSION.contains(&command) {
            return None;
        }
        let shard = shard_of(args.first()?, u16::try_from(self.0.len()).ok()?);
        let session = &mut self.0[usize::from(shard.0)];
        session.last_seq += 1;
        let lowest = session.last_seq - session.requests.len() as u64;
        session.requests.push_back(SentRequest { correlation, is_answered: false });
        Some(ClientSeq { client: session.id, seq: session.last_seq, lowest })
    }

    pub(crate) fn note_reply(&mut self, correlation: u64) {
        for ClientSession { requests, .. } in &mut self.0 {
            if let Ok(index) = requests.binary_search_by_key(&correlation, |request| request.correlation) {
                requests[index].is_answered = true;
                while requests.front().is_some_and(|request| request.is_answered) {
                    requests.pop_front();
                }
                return;
            }
        }
    }

    /// Returns the frames that close all sessions.
    pub(crate) fn closing_frames(&self) -> Vec<u8> {
        let mut frames = Vec::new();
        // No other request has such a high correlation id.
        for (session, correlation) in self.0.iter().zip((0..=u64::MAX).rev()) {
            let args = vec!["SESSION".into(), "CLOSE".into(), session.id.0.to_string().into()];
            Frame::Request(RequestFrame { correlation, args, ..RequestFrame::default() }).encode(&mut frames);
        }
        frames
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lowest_stays_at_the_oldest_write_without_a_reply() {
        let mut sessions = ClientSessions::new(&[ClientId(64)]);
        let send = |sessions: &mut ClientSessions, correlation, command| {
            sessions.stamp(correlation, command, &["key".into()]).map(|stamp| (stamp.seq, stamp.lowest))
        };
        assert_eq!(send(&mut sessions, 0, "SET"), Some((1, 1)));
        assert_eq!(send(&mut sessions, 1, "GET"), None);
        assert_eq!(send(&mut sessions, 2, "SET"), Some((2, 1)));
        sessions.note_reply(1);
        sessions.note_reply(2);
        assert_eq!(send(&mut sessions, 3, "SET"), Some((3, 1)));
        sessions.note_reply(0);
        assert_eq!(send(&mut sessions, 4, "SET"), Some((4, 3)));
    }
}
