//! The program of the section "Elect a leader" of elections.md.

pub(super) const MAIN: fn() -> anyhow::Result<()> = main;

use quorate_client::{Client, Connector, Error, Set};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

async fn campaign(client: &Client) -> Result<(), Error> {
    loop {
        println!("waiting");
        // Waits until this process leads.
        let lock = client.campaign("{plans}scheduler", "10.0.0.7:8080", Duration::from_secs(10)).await?;
        println!("leading");
        tokio::select! {
            error = plan(client, lock.token()) => eprintln!("{error}"),
            reason = lock.lost() => eprintln!("{reason}"),
        }
        println!("no longer leading");
    }
}

async fn plan(client: &Client, token: u64) -> Error {
    loop {
        let fence = Set::default().fenced("{plans}scheduler", token);
        let written = client.set("{plans}next", "the next plan", fence).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        if let Err(error) = written {
            return error;
        }
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = Connector::from_env()?.connect().await?;
    let mut sigterm = signal(SignalKind::terminate())?;
    tokio::select! {
        result = campaign(&client) => result?,
        _ = sigterm.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    client.shutdown().await; // Waits until the lock is released.
    Ok(())
}
