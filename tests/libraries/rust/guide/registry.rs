//! The program of the section "Follow the registry" of configuration.md.

pub(super) const MAIN: fn() -> anyhow::Result<()> = main;

use quorate_client::Connector;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = Connector::from_env()?.connect().await?;
    let mut views = client.follow_prefix("services/api/");
    loop {
        let view = views.next().await?;
        for (name, entry) in &view.changed {
            println!("up {} {}", name.escape_ascii(), entry.escape_ascii());
        }
        for name in &view.deleted {
            println!("down {}", name.escape_ascii());
        }
    }
}
