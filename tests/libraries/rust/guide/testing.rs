//! The program of the section "Tests".

use quorate_client::tasks::{App, Submit, Task, TaskError, TaskJob};
use quorate_client::testing::TestNode;
use std::time::Duration;

const DAY: Duration = Duration::from_secs(86_400);
static REVIEWS: Task<u64, bool, bool> = Task::new("reviews", DAY);

async fn review(mut job: TaskJob<bool>, amount: u64) -> Result<bool, TaskError> {
    Ok(amount < 100 || job.receive("approval", DAY).await? == Some(true))
}

#[tokio::test]
async fn a_large_amount_is_declined_after_a_day() -> anyhow::Result<()> {
    let node = TestNode::start();
    let client = node.client().await;
    let handle = client.task(&REVIEWS).submit(&500, Submit::default()).await?;
    handle.time_out_receive().await?; // The test does not wait for a day.
    App::new().handler(&REVIEWS, review).run_until_empty(&client).await?;
    assert!(!handle.result().await?);
    Ok(())
}
