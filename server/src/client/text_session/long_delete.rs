//! A DEL with more keys than a shard deletes at once. The connection sends it as several
//! commands, so the usual rules of order apply to them, and adds up their replies.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_protocol::limits::KEYS_PER_COMMAND_MAX;
use quorate_protocol::op::Op;
use quorate_protocol::reply::{Code, Reply};

/// One of the commands. All share the replies so far.
pub(super) struct DeleteSlice(Arc<Mutex<Vec<Reply>>>);

impl DeleteSlice {
    pub(super) fn all(keys: &[Bytes]) -> impl Iterator<Item = (Op, Self)> {
        let replies = Arc::default();
        keys.chunks(KEYS_PER_COMMAND_MAX)
            .map(move |keys| (Op::Del(keys.to_vec()), Self(Arc::clone(&replies))))
    }

    /// Returns the reply for the client if this was the last slice.
    pub(super) fn finish(self, reply: Reply) -> Option<Reply> {
        self.0.lock().push(reply);
        let replies = Arc::into_inner(self.0)?.into_inner();
        let counts =
            replies.iter().filter_map(|reply| if let Reply::Int(count) = reply { Some(count) } else { None });
        Some(match replies.iter().find_map(Reply::failure) {
            None => Reply::Int(counts.sum()),
            Some(first)
                if replies.iter().all(|reply| reply.failure().is_some_and(|it| it.code != Code::InDoubt)) =>
            {
                Reply::Error(first.clone().into())
            }
            Some(failure) => Reply::error(
                Code::InDoubt,
                format!("some of the keys may be deleted; repeat the command. A step got {failure}"),
            ),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_stands_for_the_command_only_if_no_slice_had_an_effect() {
        let outcome = |replies: [&Reply; 2]| {
            let slices: Vec<_> = DeleteSlice::all(&vec![Bytes::new(); KEYS_PER_COMMAND_MAX + 1]).collect();
            let mut ends =
                slices.into_iter().zip(replies).map(|((_, slice), reply)| slice.finish(reply.clone()));
            assert_eq!(ends.next(), Some(None));
            ends.next().flatten().unwrap()
        };
        let [busy, again, doubt] =
            [Code::Busy, Code::TryAgain, Code::InDoubt].map(|code| Reply::error(code, ""));
        assert_eq!(outcome([&Reply::Int(7), &Reply::Int(1)]), Reply::Int(8));
        assert_eq!(outcome([&busy, &again]), busy);
        for replies in [[&Reply::Int(7), &busy], [&busy, &Reply::Int(1)], [&busy, &doubt]] {
            assert_eq!(outcome(replies).failure().unwrap().code, Code::InDoubt);
        }
    }
}
