//! The program of the section "Tenants and searches".

pub(super) const MAIN: fn() -> anyhow::Result<()> = main;

use quorate_client::Connector;
use quorate_client::tasks::{JobFilter, Submit, Task, TenantSettings};
use std::time::Duration;

static EXPORTS: Task<u32> = Task::new("exports", Duration::from_secs(86_400));

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let exports = Connector::from_env()?.connect().await?.task(&EXPORTS);
    exports.configure_tenant("acme", TenantSettings::default().max_leased(2)).await?;
    for (tenant, year) in [("acme", 2024), ("globex", 2024), ("acme", 2025)] {
        exports.submit(&year, Submit::named(format!("{tenant}:{year}")).tenant(tenant)).await?;
    }
    let mut jobs = exports.jobs(JobFilter::default().tenant("acme"));
    while let Some(job) = jobs.next().await? {
        println!("{} is {}", job.name.unwrap_or_default(), job.state);
    }
    Ok(())
}
