//! Limits the rate of calls across all clients (RATELIMIT).

use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::reply::Reply;

use crate::arguments::{millis, option};
use crate::client::Client;
use crate::decode::{boolean, duration, number, unexpected};
use crate::error::Error;
use crate::transport::RetryPolicy;

/// The limit of [`Client::rate_limit`].
#[derive(Debug, Clone, Copy)]
pub struct Rate {
    limit: u64,
    per: Duration,
    cost: Option<u64>,
    burst: Option<u64>,
}

impl Rate {
    /// Allows `limit` calls in each period `per`. The allowance returns evenly, not at the end of a
    /// period.
    #[must_use]
    pub const fn new(limit: u64, per: Duration) -> Self {
        Self { limit, per, cost: None, burst: None }
    }

    /// Lets the call count as this number of calls, at most the burst. Default: 1.
    #[must_use]
    pub const fn cost(self, cost: u64) -> Self {
        Self { cost: Some(cost), ..self }
    }

    /// Sets how many calls are allowed at once after a pause. Default: the limit.
    #[must_use]
    pub const fn burst(self, burst: u64) -> Self {
        Self { burst: Some(burst), ..self }
    }
}

/// The result of [`Client::rate_limit`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "the call is refused unless `allowed` is true"]
pub struct RateDecision {
    /// True if the call may go on. A refused call does not count toward the limit.
    pub allowed: bool,
    /// How many further calls would be allowed now.
    pub remaining: u64,
    /// The time until this call would be allowed. Zero if it is allowed.
    pub retry_after: Duration,
}

impl Client {
    /// RATELIMIT: counts a call toward the limit of `key`, unless it exceeds the limit. All clients
    /// share the count, which is exact also across a failover. The key expires by itself.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use quorate_client::{Client, Error, Rate};
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// let turn = client.rate_limit("api:ada", Rate::new(100, Duration::from_secs(60))).await?;
    /// if !turn.allowed {
    ///     println!("retry in {:?}", turn.retry_after);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `ERR` if a number or the period is 0, or the cost is above the burst. A call beyond the
    /// limit is no error.
    pub async fn rate_limit(&self, key: impl Into<Bytes>, rate: Rate) -> Result<RateDecision, Error> {
        let mut args =
            vec![key.into(), rate.limit.to_string().into(), format!("{}ms", millis(rate.per)).into()];
        option(&mut args, "COST", rate.cost);
        option(&mut args, "BURST", rate.burst);
        let reply = self.send("RATELIMIT", args, RetryPolicy::InSession).await?;
        let Reply::Array(parts) = reply else { return Err(unexpected(reply)) };
        let [allowed, remaining, retry_after] =
            parts.try_into().map_err(|parts| unexpected(Reply::Array(parts)))?;
        Ok(RateDecision {
            allowed: boolean(allowed)?,
            remaining: number(remaining)?,
            retry_after: duration(retry_after)?,
        })
    }
}
