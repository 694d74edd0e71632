//! The program of the section "One client fills a missing key" of keys.md.

pub(super) const MAIN: fn() -> anyhow::Result<()> = main;

use quorate_client::Connector;
use std::time::Duration;

async fn render() -> anyhow::Result<String> {
    println!("rendering");
    Ok("42 pages".into())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = Connector::from_env()?.connect().await?;
    let call = || client.get_or_compute("report", Duration::from_secs(60), render);
    let (first, second, third) = tokio::try_join!(call(), call(), call())?;
    for report in [first, second, third] {
        println!("{}", str::from_utf8(&report)?);
    }
    Ok(())
}
