//! The program of the section "Follow your settings" of configuration.md.

pub(super) const MAIN: fn() -> anyhow::Result<()> = main;

use quorate_client::Connector;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = Connector::from_env()?.connect().await?;
    let mut views = client.follow_prefix("config/");
    loop {
        let view = views.next().await?; // Now, and after each change.
        let number = |name: &str| str::from_utf8(view.values.get(name.as_bytes())?).ok()?.parse::<u32>().ok();
        let uploads = number("config/uploads").unwrap_or(5);
        let megabytes = number("config/megabytes").unwrap_or(100);
        println!("{uploads} uploads of {megabytes} MB");
    }
}
