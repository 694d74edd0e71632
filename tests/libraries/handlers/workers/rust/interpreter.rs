//! Runs a program with the constructs of tokio that a compiled handler would use.
//!
//! The `TaskJob` is borrowed and moved as in such a handler, without a mutex. Code that does not
//! have it gets `None`, and ownership.py ensures that it makes no durable call.

use std::future::ready;
use std::pin::Pin;
use std::time::Duration;

use anyhow::{Result, anyhow};
use quorate_client::Publish;
use quorate_client::tasks::{JobContext, TaskError};
use tokio::runtime::Handle;
use tokio::task::{JoinHandle, spawn_blocking, yield_now};
use tokio::time::{sleep, timeout};
use tokio::{join, select, try_join};

use crate::calls::{self, Job};
use crate::events::report;
use crate::program::{Block, Catch, Combinator, Statement, Wrapper};

// As in source.py.
const CANCEL_AFTER: Duration = Duration::from_millis(2);
const SHORT_TIMEOUT: Duration = Duration::from_millis(30);
const LONG_TIMEOUT: Duration = Duration::from_secs(600);

const CANCELLED: &str = "the program has dropped a future";
/// After so many errors of an ended delivery, the library must log the next call.
const LOOPS_AFTER_ERRORS: u32 = 10;
const SPINS_AFTER_ROUNDS: u32 = 12_000;

type Running<'a> = Pin<Box<dyn Future<Output = Result<()>> + Send + 'a>>;
/// The result of another task or thread, which gives the job back if it has got it.
type Returned = (Result<()>, Option<Job>);

#[derive(Clone)]
struct Scope {
    context: JobContext,
    /// The numbers of the rounds of the loops around, such as ".1.0".
    rounds: String,
}

pub(crate) async fn run(job: Job, program: &'static Block) -> Result<()> {
    let scope = Scope { context: job.context(), rounds: String::new() };
    scope.block(&mut Some(job), program).await
}

impl Scope {
    fn numbered(&self, name: &str) -> String {
        format!("{name}{}", self.rounds)
    }

    fn round(&self, number: u32) -> Self {
        Self { context: self.context.clone(), rounds: format!("{}.{number}", self.rounds) }
    }

    fn block<'a>(&'a self, job: &'a mut Option<Job>, block: &'static Block) -> Running<'a> {
        Box::pin(async move {
            for statement in &block.statements {
                self.statement(job, statement).await?;
            }
            Ok(())
        })
    }

    async fn statement(&self, job: &mut Option<Job>, statement: &'static Statement) -> Result<()> {
        let context = &self.context;
        match statement {
            Statement::Step { name, body } => self.step(borrow(job), name, body).await?,
            Statement::Sleep { name } => calls::sleep(borrow(job), &self.numbered(name)).await?,
            Statement::Wait { name } => calls::wait(borrow(job), &self.numbered(name)).await?,
            Statement::Children { names, joins, reads } => {
                let names = names.iter().map(|name| self.numbered(name)).collect();
                calls::children(borrow(job), names, *joins, *reads).await?;
            }
            Statement::Write { name, is_message: true } => context.transaction(|tx| {
                tx.publish(format!("{}:out", context.topic()), self.numbered(name), Publish::default())
            }),
            Statement::Write { name, is_message: false } => {
                context.transaction(|tx| tx.incr_field(context.topic().to_owned(), self.numbered(name), 1));
            }
            Statement::Conflict { name } => {
                if calls::first_time(context, name) {
                    context.transaction(|tx| tx.watch("missing", 1));
                }
            }
            Statement::BadCommand {} => context.transaction(|tx| tx.incr("text", 1)),
            Statement::Progress { value } => context.set_progress(value).await?,
            Statement::Lock {} => _ = context.lock(context.topic()).await?,
            Statement::Raise { name, kind, is_once } => {
                if !is_once || calls::first_time(context, name) {
                    calls::raise(name, *kind)?;
                }
            }
            Statement::Pause { duration_ms: 0 } => yield_now().await,
            Statement::Pause { duration_ms } => sleep(Duration::from_millis(*duration_ms)).await,
            Statement::Stall {} => calls::stall(context).await,
            Statement::Hang {} => calls::hang(context).await,
            Statement::Loop { body } => {
                for number in 0..2 {
                    self.round(number).block(job, body).await?;
                }
            }
            Statement::Poll { body, catches } => self.poll(job, body, *catches).await?,
            Statement::Try { body, catches, handler } => match self.block(job, body).await {
                Err(error) if is_caught(&error, *catches) => self.block(job, handler).await?,
                result => result?,
            },
            Statement::Finally { body, cleanup } => {
                let result = self.block(job, body).await;
                self.block(job, cleanup).await?;
                result?;
            }
            Statement::Together { form, branches } => self.together(job, *form, branches).await?,
            Statement::Around { form, body, is_inline } => self.around(job, *form, body, *is_inline).await?,
        }
        Ok(())
    }

    async fn step(&self, job: &mut Job, name: &str, body: &'static Block) -> Result<()> {
        let step = job.step(self.numbered(name), async |context| {
            Self { context, rounds: self.rounds.clone() }.block(&mut None, body).await?;
            Ok(name.to_owned())
        });
        calls::expect(&self.context, &step.await?, name);
        Ok(())
    }

    async fn poll(&self, job: &mut Option<Job>, body: &'static Block, catches: Catch) -> Result<()> {
        let mut number = 0;
        let mut late_errors = 0;
        loop {
            let error = match self.round(number).block(job, body).await {
                Err(error) if is_caught(&error, catches) => error,
                result => return result,
            };
            if let Some(TaskError::Suspended | TaskError::DeliveryFailed { .. }) = error.downcast_ref() {
                late_errors += 1;
            }
            number += 1;
            if late_errors == LOOPS_AFTER_ERRORS {
                report("loops", &self.context, "");
            }
            if number == SPINS_AFTER_ROUNDS {
                report("spins", &self.context, "");
            }
        }
    }

    /// The macros take a fixed number of branches, so this combines the first with all others.
    fn together<'a>(
        &'a self,
        job: &'a mut Option<Job>,
        form: Combinator,
        branches: &'static [Block],
    ) -> Running<'a> {
        let (first, others) = branches.split_first().expect("there is a branch");
        if others.is_empty() {
            return self.block(job, first);
        }
        Box::pin(async move {
            let no_job = &mut None;
            let (for_first, for_others) = if first.has_calls { (job, no_job) } else { (no_job, job) };
            let mut first = self.block(for_first, first);
            let mut others = self.together(for_others, form, others);
            match form {
                Combinator::All => try_join!(first, others).map(drop),
                Combinator::Group => {
                    let (first, others) = join!(first, others);
                    first.and(others)
                }
                Combinator::First => select! {
                    result = first => result,
                    result = others => result,
                },
                Combinator::Any => select! {
                    result = &mut first => if result.is_ok() { result } else { others.await },
                    result = &mut others => if result.is_ok() { result } else { first.await },
                },
            }
        })
    }

    async fn around(
        &self,
        job: &mut Option<Job>,
        form: Wrapper,
        body: &'static Block,
        is_inline: bool,
    ) -> Result<()> {
        match form {
            Wrapper::LongTimeout => timeout(LONG_TIMEOUT, self.block(job, body)).await??,
            Wrapper::ShortTimeout => timeout(SHORT_TIMEOUT, self.block(job, body)).await??,
            Wrapper::Cancel if is_inline => until(sleep(CANCEL_AFTER), self.block(job, body)).await?,
            Wrapper::Cancel => {
                let task = tokio::spawn(self.moved(job, body));
                sleep(CANCEL_AFTER).await;
                task.abort();
                take_back(job, task).await?;
            }
            Wrapper::Cancelled => until(ready(()), self.block(job, body)).await?,
            Wrapper::Task => {
                let task = tokio::spawn(self.moved(job, body));
                take_back(job, task).await?;
            }
            Wrapper::Thread => {
                let work = self.moved(job, body);
                take_back(job, spawn_blocking(|| Handle::current().block_on(work))).await?;
            }
            Wrapper::Background => drop(tokio::spawn(self.moved(job, body))),
            Wrapper::Unawaited => drop(self.block(job, body)),
        }
        Ok(())
    }

    /// Like `async move`, it takes the job only if the block uses it.
    fn moved(
        &self,
        job: &mut Option<Job>,
        block: &'static Block,
    ) -> impl Future<Output = Returned> + Send + use<> {
        let scope = self.clone();
        let mut job = job.take_if(|_| block.has_calls);
        async move { (scope.block(&mut job, block).await, job) }
    }
}

fn borrow(job: &mut Option<Job>) -> &mut Job {
    job.as_mut().expect("ownership.py allows no call without the job")
}

async fn take_back(job: &mut Option<Job>, task: JoinHandle<Returned>) -> Result<()> {
    let (result, returned) = task.await.map_err(|_| anyhow!(CANCELLED))?;
    if returned.is_some() {
        *job = returned;
    }
    result
}

async fn until(cancellation: impl Future<Output = ()>, work: Running<'_>) -> Result<()> {
    select! {
        biased;
        () = cancellation => Err(anyhow!(CANCELLED)),
        result = work => result,
    }
}

fn is_caught(error: &anyhow::Error, catches: Catch) -> bool {
    let error = error.downcast_ref();
    match catches {
        Catch::Failures => {
            matches!(error, Some(TaskError::StepFailed { .. } | TaskError::WaitTimeout { .. }))
        }
        Catch::Errors => error != Some(&TaskError::Suspended),
        Catch::All => true,
    }
}
