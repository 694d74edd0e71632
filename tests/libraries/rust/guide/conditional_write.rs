//! The program of the section "Conditional writes" of keys.md.

pub(super) const MAIN: fn() -> anyhow::Result<()> = main;

use quorate_client::{Client, Connector, Set};

async fn add_to_cart(client: &Client, item: &str) -> anyhow::Result<String> {
    loop {
        // A missing key is None, and has the version 0.
        let (cart, version) = client.get_versioned("cart:7").await?.unwrap_or_default();
        let items = format!("{}{item};", str::from_utf8(&cart)?);
        if client.set("cart:7", items.clone(), Set::default().if_version(version)).await? {
            return Ok(items);
        }
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = Connector::from_env()?.connect().await?;
    println!("{}", add_to_cart(&client, "apple").await?);
    println!("{}", add_to_cart(&client, "pear").await?);
    Ok(())
}
