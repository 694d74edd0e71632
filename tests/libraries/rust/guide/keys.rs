//! The program of the section "Read and write" of keys.md.

pub(super) const MAIN: fn() -> anyhow::Result<()> = main;

use quorate_client::{Connector, Set};
use std::time::Duration;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = Connector::from_env()?.connect().await?;
    client.set("greeting", "hello", Set::default().expires_in(Duration::from_secs(60))).await?;
    let greeting = client.get("greeting").await?.unwrap_or_default(); // None for a missing key.
    println!("{}", str::from_utf8(&greeting)?);

    client.set_fields("user:7", [("name", "Ada"), ("plan", "free")]).await?; // A hash: a key with fields.
    let user = client.get_hash("user:7").await?;
    let field = |name: &str| str::from_utf8(&user[name.as_bytes()]);
    println!("{} has the plan {}", field("name")?, field("plan")?);

    println!("visit {}", client.incr("visits", 1).await?);
    Ok(())
}
