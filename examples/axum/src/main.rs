//! Runs the web server and the app, until SIGTERM or Ctrl-C.

use std::sync::Arc;

use quorate_client::Connector;
use shop::bank::Bank;
use shop::{orders, probes, web};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().init();
    let client = Connector::from_env()?.connect().await?;
    let listener = TcpListener::bind(std::env::var("LISTEN").unwrap_or("127.0.0.1:8000".into())).await?;
    let mut sigterm = signal(SignalKind::terminate())?;
    tracing::info!("listening on {}", listener.local_addr()?);

    let stop = CancellationToken::new();
    let signals = async {
        tokio::select! {
            _ = sigterm.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
        }
        stop.cancel();
        anyhow::Ok(())
    };
    let app = Arc::new(orders::app(Bank::default()));
    let router = web::router(&client).merge(probes::router(app.clone()));
    let server = axum::serve(listener, router).with_graceful_shutdown(stop.clone().cancelled_owned());
    let jobs = app.run_until(&client, stop.cancelled());
    // If the app fails, for example without a permission, the whole service exits.
    let result = tokio::try_join!(signals, async { Ok(server.await?) }, async { Ok(jobs.await?) });
    client.shutdown().await;
    result.map(drop)
}
