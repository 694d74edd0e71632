//! Adds jobs, messages and signals to a transaction.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::options::Submit;
use super::signals::{message_args, random_message_id, signal_args};
use super::task::{self, Task};
use crate::error::Error;
use crate::jobs::id_args;
use crate::topic_setup::Declaration;
use crate::transaction::Transaction;

/// If a value cannot be stored, [`Transaction::exec`] returns [`Error::Usage`], and sends nothing.
impl Transaction {
    /// Like [`TaskClient::submit`](super::TaskClient::submit). The reply is the id of the job. A
    /// duplicate does not abort the transaction.
    ///
    /// ```no_run
    /// # use quorate_client::{Client, Error, tasks::{Submit, Task}};
    /// # static MAILS: Task<u64> = Task::new("{shop}mails", std::time::Duration::from_secs(3600));
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// let sign_up = client.transaction().incr("{shop}customers", 1);
    /// sign_up.submit(&MAILS, &17, Submit::default()).exec().await?;
    /// # Ok(()) }
    /// ```
    pub fn submit<B, R, M>(self, task: &Task<B, R, M>, body: &B, options: Submit) -> Self
    where
        B: Serialize + DeserializeOwned,
    {
        let task = task.declaration();
        let has_ttl = options.publish.ttl.is_some();
        let args = options.check().and_then(|()| options.args_with_body(&task, body).map_err(Error::Usage));
        self.add_for_task(task, has_ttl, "PUB", args)
    }

    /// Like [`TaskHandle::send`](super::TaskHandle::send). The reply is 1, or nil if the job is
    /// done or gone. That does not abort the transaction.
    pub fn send<B, R, M>(self, task: &Task<B, R, M>, job_id: u64, message: &M) -> Self
    where
        M: Serialize + DeserializeOwned,
    {
        self.send_with_id(task, job_id, random_message_id(), message)
    }

    /// Like [`Transaction::send`]. If the job has had a message with this id, the reply is 0.
    pub fn send_with_id<B, R, M>(
        self,
        task: &Task<B, R, M>,
        job_id: u64,
        id: impl AsRef<str>,
        message: &M,
    ) -> Self
    where
        M: Serialize + DeserializeOwned,
    {
        self.add_signal(task.declaration(), job_id, message_args(id.as_ref(), message))
    }

    /// Like [`TaskHandle::signal`](super::TaskHandle::signal). The reply is 1, 0 if it is too late,
    /// or nil if the job is done or gone.
    pub fn signal<B, R, M>(
        self,
        task: &Task<B, R, M>,
        job_id: u64,
        name: impl AsRef<str>,
        value: &(impl Serialize + ?Sized),
    ) -> Self {
        self.add_signal(task.declaration(), job_id, signal_args(name.as_ref(), value))
    }

    fn add_signal(self, task: Declaration, job_id: u64, args: Result<Vec<Bytes>, String>) -> Self {
        let args = args.map(|args| [id_args(task.topic.clone(), &[job_id]), args].concat());
        self.add_for_task(task, false, "QSIGNAL", args.map_err(Error::Usage))
    }

    fn add_for_task(
        mut self,
        task: Declaration,
        has_ttl: bool,
        verb: &'static str,
        args: Result<Vec<Bytes>, Error>,
    ) -> Self {
        self.is_strict = true;
        match task::check(&task).and(args) {
            Ok(args) => {
                self.preparation.add(self.client.setups().get(task), has_ttl);
                self.command([Bytes::from(verb)].into_iter().chain(args))
            }
            Err(error) => {
                self.preparation.error.get_or_insert(error);
                self
            }
        }
    }
}
