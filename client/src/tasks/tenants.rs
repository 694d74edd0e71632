//! The limits, pauses and numbers of a task's tenants.

use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::reply::Reply;

use super::client::TaskClient;
use super::error::TaskError;
use super::pages::{Pages, lossy_text};
use crate::arguments::{flag, millis, option};
use crate::decode::{Fields, duration, number, ok, optional, small_number};
use crate::error::Error;
use crate::jobs::pair;
use crate::transport::RetryPolicy;

/// The limits of a tenant. Limits that are not given remain unchanged.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct TenantSettings {
    /// The words of the option RATE.
    rate: Vec<Bytes>,
    max_leased: Option<String>,
    max_len: Option<String>,
    reset: bool,
}

impl TenantSettings {
    /// Limits the tenant's deliveries in any time of the length `window`.
    pub fn rate(self, deliveries: u32, window: Duration) -> Self {
        let rate = vec!["RATE".into(), deliveries.to_string().into(), millis(window).to_string().into()];
        Self { rate, ..self }
    }

    /// Frees the tenant from [`TenantSettings::rate`], whatever the default is.
    pub fn rate_off(self) -> Self {
        Self { rate: vec!["RATE".into(), "OFF".into()], ..self }
    }

    /// Limits how many of the tenant's jobs all workers have together.
    pub fn max_leased(self, jobs: u32) -> Self {
        Self { max_leased: Some(jobs.to_string()), ..self }
    }

    /// Frees the tenant from [`TenantSettings::max_leased`], whatever the default is.
    pub fn max_leased_off(self) -> Self {
        Self { max_leased: Some("OFF".into()), ..self }
    }

    /// Limits the tenant's jobs in the topic. A further one is refused with the cause `TenantFull`.
    pub fn max_len(self, jobs: u64) -> Self {
        Self { max_len: Some(jobs.to_string()), ..self }
    }

    /// Frees the tenant from [`TenantSettings::max_len`], whatever the default is.
    pub fn max_len_off(self) -> Self {
        Self { max_len: Some("OFF".into()), ..self }
    }

    /// First forgets the tenant's own limits, so that the defaults apply to it again.
    pub fn reset(self) -> Self {
        Self { reset: true, ..self }
    }
}

/// The jobs of a tenant, and the limits that apply to it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TenantInfo {
    /// The name.
    pub tenant: String,
    /// The number of its jobs that wait for a worker.
    pub ready: u64,
    /// The number of its jobs that wait for a time, a message, a signal or a child.
    pub delayed: u64,
    /// The number of its jobs that workers have.
    pub leased: u64,
    /// For how long its oldest ready job has been ready.
    pub age: Duration,
    /// See [`TenantSettings::rate`].
    pub rate: Option<(u32, Duration)>,
    /// See [`TenantSettings::max_leased`].
    pub max_leased: Option<u32>,
    /// See [`TenantSettings::max_len`].
    pub max_len: Option<u64>,
    /// `pause`, `rate` or `maxleased`, while it gets no further delivery.
    pub held_by: Option<String>,
}

impl TenantInfo {
    fn decode(reply: Reply) -> Result<Self, Error> {
        let mut fields = Fields::of(reply)?;
        Ok(Self {
            tenant: lossy_text(fields.take("tenant"))?,
            ready: number(fields.take("ready"))?,
            delayed: number(fields.take("delayed"))?,
            leased: number(fields.take("leased"))?,
            age: duration(fields.take("age"))?,
            rate: optional(fields.take("rate"), |rate| {
                let [deliveries, window] = pair(rate)?;
                Ok((small_number(deliveries)?, duration(window)?))
            })?,
            max_leased: optional(fields.take("maxleased"), small_number)?,
            max_len: optional(fields.take("maxlen"), number)?,
            held_by: optional(fields.take("held_by"), lossy_text)?,
        })
    }
}

impl<B, R, M> TaskClient<B, R, M> {
    /// Lists the tenants that have jobs, limits or a pause, by name.
    pub fn tenants(&self) -> Pages<TenantInfo> {
        Pages::new(&self.client, "QTENANTS", Ok(vec![self.topic_bytes()]), TenantInfo::decode)
    }

    /// Changes the limits of a tenant. The name `*` stands for the defaults, which apply to each
    /// tenant separately.
    ///
    /// ```no_run
    /// # use quorate_client::tasks::{TaskClient, TaskError, TenantSettings};
    /// # async fn example(exports: TaskClient<u64>) -> Result<(), TaskError> {
    /// exports.configure_tenant("*", TenantSettings::default().max_leased(2)).await?;
    /// exports.configure_tenant("acme", TenantSettings::default().max_leased(10)).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `Client` if the request fails.
    pub async fn configure_tenant(
        &self,
        tenant: impl AsRef<str>,
        settings: TenantSettings,
    ) -> Result<(), TaskError> {
        let mut options = settings.rate;
        option(&mut options, "MAXLEASED", settings.max_leased);
        option(&mut options, "MAXLEN", settings.max_len);
        flag(&mut options, "RESET", settings.reset);
        if options.is_empty() {
            return Ok(());
        }
        self.change_tenant("QSET", tenant.as_ref(), options).await
    }

    /// Stops the deliveries of a tenant's jobs. Submissions and running jobs go on.
    ///
    /// # Errors
    /// `Client` if the request fails.
    pub async fn pause_tenant(&self, tenant: impl AsRef<str>) -> Result<(), TaskError> {
        self.change_tenant("QPAUSE", tenant.as_ref(), Vec::new()).await
    }

    /// Ends the pause of a tenant.
    ///
    /// # Errors
    /// `Client` if the request fails.
    pub async fn resume_tenant(&self, tenant: impl AsRef<str>) -> Result<(), TaskError> {
        self.change_tenant("QRESUME", tenant.as_ref(), Vec::new()).await
    }

    async fn change_tenant(&self, verb: &str, tenant: &str, options: Vec<Bytes>) -> Result<(), TaskError> {
        let mut args = vec![self.topic_bytes(), "TENANT".into(), tenant.to_owned().into()];
        args.extend(options);
        Ok(ok(self.client.send(verb, args, RetryPolicy::InSession).await?)?)
    }
}
