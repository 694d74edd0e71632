//! Takes the commands about scripts from the connections of a node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use quorate_engine::effect::RequestKind;
use quorate_protocol::command::{Eval, ScriptSource};
use quorate_protocol::op::{Op, SaveScript};
use quorate_protocol::reply::{Code, Reply};

use super::evaluation::{Evaluation, ScriptClient};
use super::interpreter;
use super::library::{ScriptLibrary, sha_of};
use super::queues::{QueueName, ScriptQueues};
use super::runner::{Environment, Runner};
use super::thread::ScriptThread;
use super::ticket::Ticket;
use crate::engine_queue::EngineQueue;
use crate::logins::Logins;
use crate::output_queue::OutputQueues;

/// A command about scripts that needs several steps.
#[derive(Debug)]
pub(crate) enum ScriptRequest {
    /// EVAL and its variants.
    Eval(Eval, ScriptClient),
    /// SCRIPT LOAD of this text.
    Load(Bytes),
    /// SCRIPT EXISTS of these SHA-1s.
    Exists(Vec<Bytes>),
}

impl ScriptRequest {
    /// The memory that the request holds, in bytes.
    pub(crate) fn weight(&self) -> usize {
        let weight = |words: &[Bytes]| words.iter().map(|word| 32 + word.len()).sum::<usize>();
        match self {
            Self::Eval(eval, _) => {
                let (ScriptSource::Text(script) | ScriptSource::Sha(script)) = &eval.script;
                script.len() + 2 * weight(&eval.keys) + weight(&eval.args)
            }
            Self::Load(text) => text.len(),
            Self::Exists(shas) => weight(shas),
        }
    }

    /// The key that selects the queue of a script.
    pub(crate) fn first_key(&self) -> Option<Bytes> {
        let Self::Eval(eval, _) = self else { return None };
        // The copy does not keep the whole read buffer in memory.
        eval.keys.first().filter(|key| !key.is_empty()).map(|key| Bytes::copy_from_slice(key))
    }
}

/// Runs the scripts of a node.
#[derive(Debug)]
pub struct Scripts {
    env: Arc<Environment>,
    is_off: AtomicBool,
}

impl Scripts {
    pub(crate) fn new(
        engine_queue: &Arc<EngineQueue>,
        output_queues: &Arc<OutputQueues>,
        logins: &Arc<Logins>,
        shards: u16,
    ) -> Self {
        let env = Environment {
            library: ScriptLibrary::default(),
            thread: ScriptThread::default(),
            queues: ScriptQueues::new(shards),
            engine_queue: Arc::clone(engine_queue),
            output_queues: Arc::clone(output_queues),
            logins: Arc::clone(logins),
        };
        Self { env: Arc::new(env), is_off: AtomicBool::new(false) }
    }

    /// Refuses all later scripts: `--scripts off`.
    pub(crate) fn switch_off(&self) {
        self.is_off.store(true, Ordering::Relaxed);
    }

    /// Forgets the texts that this node knows.
    pub(crate) fn forget_texts(&self) {
        self.env.library.clear();
    }

    /// Begins a request of the connection `conn`, which gets the next steps through `ticket`.
    pub(crate) fn begin(
        &self,
        request: ScriptRequest,
        first_key: Option<Bytes>,
        conn: u64,
        ticket: &Arc<Ticket>,
    ) {
        if self.is_off.load(Ordering::Relaxed) {
            let text = "scripts are switched off on this node; start it with --scripts on";
            return ticket.reply(Reply::error(Code::Err, text));
        }
        if let Err(error) = self.env.thread.start() {
            return ticket.reply(error);
        }
        let (env, ticket) = (Arc::clone(&self.env), Arc::clone(ticket));
        match request {
            ScriptRequest::Eval(eval, client) => {
                evaluate(
                    env,
                    first_key.map_or(QueueName::Connection(conn), QueueName::Key),
                    eval,
                    client,
                    ticket,
                );
            }
            ScriptRequest::Load(text) => _ = tokio::spawn(load(env, text, ticket)),
            ScriptRequest::Exists(shas) => _ = tokio::spawn(find(env, shas, ticket)),
        }
    }

    /// Gives up a request. Returns true if it may take effect nevertheless.
    pub(crate) fn withdraw(&self, first_key: Option<Bytes>, ticket: &Ticket) -> bool {
        let may_have_effect = ticket.withdraw();
        if let Some(key) = first_key {
            self.env.queues.remove_withdrawn(&QueueName::Key(key));
        }
        may_have_effect
    }
}

/// Queues a script. If this node does not know its text, reads it from shard 0 first.
fn evaluate(
    env: Arc<Environment>,
    queue: QueueName,
    mut eval: Eval,
    client: ScriptClient,
    ticket: Arc<Ticket>,
) {
    let known = match &eval.script {
        ScriptSource::Text(text) => Ok(text.clone()),
        ScriptSource::Sha(sha) => env.library.find(sha).ok_or_else(|| Op::ReadScript(sha.clone())),
    };
    let read = match known {
        Ok(text) => return Runner::submit(&env, queue, Evaluation::new(eval, text, client, ticket)),
        Err(read) => read,
    };
    tokio::spawn(async move {
        match ticket.request(RequestKind::Op(read), 0).await {
            Reply::Bulk(text) => {
                eval.script = ScriptSource::Text(text.clone());
                Runner::submit(&env, queue, Evaluation::new(eval, text, client, ticket));
            }
            Reply::Nil => ticket.reply(Reply::error(Code::NoScript, "No matching script. Please use EVAL.")),
            error => ticket.reply(error),
        }
    });
}

async fn load(env: Arc<Environment>, text: Bytes, ticket: Arc<Ticket>) {
    let checked = text.clone();
    if let Err(error) = env.thread.run(move || interpreter::check_syntax(&checked)).await {
        return ticket.reply(error);
    }
    if ticket.begin_commit() {
        env.library.add(&text);
        let save = Op::SaveScript(SaveScript { sha: sha_of(&text), text });
        let reply = ticket.request(RequestKind::Op(save), 0).await;
        ticket.end_commit(true);
        ticket.reply(reply);
    }
}

async fn find(env: Arc<Environment>, shas: Vec<Bytes>, ticket: Arc<Ticket>) {
    // The shard knows the scripts of SCRIPT LOAD. Only this node knows those of EVAL.
    let known = |(sha, stored)| env.library.find(sha).map_or(stored, |_| Reply::Int(1));
    ticket.reply(match ticket.request(RequestKind::Op(Op::FindScripts(shas.clone())), 0).await {
        Reply::Array(stored) => Reply::Array(shas.iter().zip(stored).map(known).collect()),
        error => error,
    });
}
