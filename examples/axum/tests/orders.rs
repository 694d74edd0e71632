//! Sends requests to the service. Each test has a node of its own, with four shards.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::Request;
use quorate_client::tasks::TaskHandle;
use quorate_client::testing::TestNode;
use quorate_client::{Client, TopicSettings};
use serde_json::{Value, json};
use shop::bank::Bank;
use shop::orders::{self, Approval, ORDERS, Outcome, REVENUE};
use tower::ServiceExt;

struct Shop {
    client: Client,
    bank: Bank,
    _node: TestNode,
}

impl Shop {
    /// Starts a shop in which order 7 waits for its approval.
    async fn with_order() -> Self {
        let node = TestNode::start_with(["--shards=4"]);
        let shop = Self { client: node.client().await, bank: Bank::default(), _node: node };
        shop.order().await;
        assert_eq!(shop.work().await, json!({"state": "open"}));
        shop
    }

    async fn request(&self, method: &str, path: &str, body: Value) -> (u16, Value) {
        let request = Request::builder().method(method).uri(path).header("content-type", "application/json");
        let request = request.body(Body::from(body.to_string())).unwrap();
        let response = shop::web::router(&self.client).oneshot(request).await.unwrap();
        let status = response.status().as_u16();
        let body = to_bytes(response.into_body(), usize::MAX).await.unwrap();
        (status, serde_json::from_slice(&body).unwrap_or_default())
    }

    async fn order(&self) {
        assert_eq!(self.request("PUT", "/orders/7", json!({"cents": 1200})).await.0, 202);
    }

    async fn decide(&self, approved: bool) {
        assert_eq!(self.request("POST", "/orders/7/approval", json!({"approved": approved})).await.0, 202);
    }

    /// Runs a new app until no job is ready, and returns what the service says about the order.
    async fn work(&self) -> Value {
        orders::app(self.bank.clone()).run_until_empty(&self.client).await.unwrap();
        self.request("GET", "/orders/7", Value::Null).await.1
    }

    async fn job(&self) -> TaskHandle<Outcome, Approval> {
        self.client.task(&ORDERS).find_job("order:7").await.unwrap().unwrap()
    }

    async fn assert_paid_once(&self) {
        assert_eq!(self.work().await["state"], "paid");
        assert_eq!(self.bank.payments().await, [1200]);
        assert_eq!(self.client.get(REVENUE).await.unwrap().unwrap(), "1200");
    }
}

#[tokio::test]
async fn repeated_requests_pay_once() {
    let shop = Shop::with_order().await;
    // The second round comes after the job has finished.
    for _ in 0..2 {
        tokio::join!(shop.order(), shop.order(), shop.decide(true), shop.decide(true));
        shop.assert_paid_once().await;
    }
}

#[tokio::test]
async fn a_retry_after_a_lost_reply_pays_once() {
    let shop = Shop::with_order().await;
    let settings = TopicSettings::default().backoff([Duration::from_millis(1)]);
    shop.client.task(&ORDERS).configure(settings).await.unwrap();
    shop.bank.lose_next_reply().await;
    shop.decide(true).await;
    // `run_until_empty` would not wait for the backoff.
    orders::app(shop.bank.clone()).run_until(&shop.client, shop.job().await.result()).await.unwrap();
    shop.assert_paid_once().await;
}

#[tokio::test]
async fn a_retried_dead_letter_pays_once() {
    let shop = Shop::with_order().await;
    shop.client.task(&ORDERS).configure(TopicSettings::default().max_deliver(1)).await.unwrap();
    shop.bank.lose_next_reply().await;
    shop.decide(true).await;
    let error = orders::app(shop.bank.clone()).run_until_empty(&shop.client).await.unwrap_err();
    assert!(error.to_string().contains("the bank's reply was lost"));
    assert_eq!(shop.work().await, json!({"state": "failed"}));
    shop.order().await;
    shop.job().await.retry().await.unwrap();
    shop.assert_paid_once().await;
}

#[tokio::test]
async fn the_first_decision_counts() {
    let shop = Shop::with_order().await;
    shop.decide(false).await;
    shop.decide(true).await;
    assert_eq!(shop.work().await, json!({"state": "declined"}));
    assert!(shop.bank.payments().await.is_empty());
}

#[tokio::test]
async fn an_order_without_a_decision_expires() {
    let shop = Shop::with_order().await;
    shop.job().await.time_out_receive().await.unwrap();
    assert_eq!(shop.work().await, json!({"state": "expired"}));
    assert!(shop.bank.payments().await.is_empty());
}

#[tokio::test]
async fn a_cancelled_order_is_gone() {
    let shop = Shop::with_order().await;
    shop.job().await.cancel().await.unwrap();
    assert_eq!(shop.work().await, json!({"state": "gone"}));
}

#[tokio::test]
async fn a_bad_request_creates_no_order() {
    let shop = Shop::with_order().await;
    assert_eq!(shop.request("PUT", "/orders/8", json!({"cents": 0})).await.0, 422);
    assert_eq!(shop.request("PUT", "/orders/eight", json!({"cents": 1})).await.0, 400);
    assert_eq!(shop.request("POST", "/orders/8/approval", json!({"approved": true})).await.0, 404);
    assert_eq!(shop.request("GET", "/orders/8", Value::Null).await.0, 404);
}

#[tokio::test]
async fn an_outage_fails_only_the_readiness_probe() {
    let node = TestNode::start();
    let client = node.client().await;
    let app = Arc::new(orders::app(Bank::default()));
    let probe = async |path| {
        let request = Request::get(path).body(Body::empty()).unwrap();
        shop::probes::router(app.clone()).oneshot(request).await.unwrap().status()
    };
    let checks = async {
        while probe("/readyz").await != 200 {
            tokio::task::yield_now().await;
        }
        let options = Request::options("/readyz").body(Body::empty()).unwrap();
        assert_eq!(shop::probes::router(app.clone()).oneshot(options).await.unwrap().status(), 200);
        drop(node);
        assert_eq!([probe("/livez").await, probe("/readyz").await], [200, 503]);
    };
    tokio::time::timeout(Duration::from_secs(30), app.run_until(&client, checks)).await.unwrap().unwrap();
    assert_eq!(probe("/livez").await, 503);
}
