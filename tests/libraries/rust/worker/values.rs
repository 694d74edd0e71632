//! Values come back exactly, or are refused with the path of their field.

use std::collections::BTreeMap;

use quorate_client::tasks::{Submit, Task, TaskError};
use quorate_client::{Client, Publish};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::fixture::{MOMENT, ORDERS, Shop, assert_like};
use crate::support::{HOUR, soon, start};

#[derive(Debug, Clone, Serialize, Deserialize)]
enum Tree {
    Float(f64),
    Short(f32),
    Wide(u128, i128),
    Text(String),
    Maybe { value: Option<Option<u64>> },
    List(Vec<Tree>),
    Map(BTreeMap<u64, Tree>),
}

/// A xorshift generator.
struct Random(u64);

impl Random {
    fn bits(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    fn tree(&mut self) -> Tree {
        let bits = self.bits();
        let half = (bits >> 32) as u32;
        let wide = u128::from(bits) << 64 | u128::from(self.bits());
        match self.bits() % 10 {
            0..4 if f64::from_bits(bits).is_finite() => Tree::Float(f64::from_bits(bits)),
            4 if f32::from_bits(half).is_finite() => Tree::Short(f32::from_bits(half)),
            5 => Tree::Wide(wide, wide.cast_signed()),
            6 => Tree::Text((10..32).filter_map(|shift| char::from_u32(half >> shift)).collect()),
            7 => Tree::Maybe { value: (bits % 2 == 1).then_some(Some(bits)) },
            8 => Tree::Map((0..bits % 5).map(|_| (self.bits(), self.tree())).collect()),
            _ => Tree::List((0..bits % 5).map(|_| self.tree()).collect()),
        }
    }
}

fn nested(depth: usize) -> Tree {
    (0..depth).fold(Tree::Float(-0.0), |tree, _| Tree::List(vec![tree]))
}

/// Passes a value on as a body, a step, a message and a result.
async fn round_trip<T>(client: &Client, value: &T) -> Result<T, TaskError>
where
    T: Serialize + DeserializeOwned + Send + Sync + 'static,
{
    let task = || Task::<T, T, T>::new("values", HOUR);
    let job = client.task(&task()).submit(value, Submit::default()).await?;
    let worker = client.task(&task()).worker(move |mut job, body| async move {
        let stored = job.step("step", async |_| Ok(body)).await?;
        job.sleep("pause", MOMENT).await?;
        job.client().task(&task()).job(job.id()).send(&stored).await?;
        job.receive("message", None).await.map(|message| message.expect("no timeout"))
    });
    tokio::spawn(worker.run());
    soon(job.result()).await
}

#[tokio::test]
async fn random_values_come_back_bit_for_bit() {
    let (_node, client) = start().await;
    for seed in 1..=4 {
        let mut random = Random(seed);
        let mut trees =
            vec![nested(60), Tree::Wide(u128::MAX, i128::MIN), Tree::Float(f64::MAX), Tree::Float(5e-324)];
        trees.extend((0..500).map(|_| random.tree()));
        let returned = round_trip(&client, &trees).await.unwrap();
        assert_eq!(returned.len(), trees.len());
        for (returned, sent) in returned.iter().zip(&trees) {
            assert_eq!(format!("{returned:?}"), format!("{sent:?}"), "seed {seed}");
        }
    }
}

#[cfg(feature = "raw-value")]
#[tokio::test]
async fn raw_json_keeps_its_text_and_the_values_beside_it_stay_exact() {
    let (_node, client) = start().await;
    let raw = serde_json::value::RawValue::from_string(r#"{"b": 1.50, "a": [null, 1e999]}"#.into()).unwrap();
    let mut random = Random(5);
    let trees: Vec<Tree> = (0..200).map(|_| random.tree()).collect();
    let value = (BTreeMap::from([(1, Ok::<_, ()>(Some(raw)))]), trees);
    assert_eq!(format!("{:?}", round_trip(&client, &value).await.unwrap()), format!("{value:?}"));
}

#[tokio::test]
async fn a_value_that_would_change_is_not_sent() {
    let (_node, client) = start().await;
    for (tree, text) in [
        (Tree::Float(f64::NAN), "*[1]: JSON cannot hold the number NaN"),
        (Tree::Map([(7, Tree::Short(f32::INFINITY))].into()), "*[1]: 7: JSON cannot hold the number inf"),
        (Tree::Maybe { value: Some(None) }, "*would come back as `None`"),
        (nested(70), "*recursion limit"),
    ] {
        let result = round_trip(&client, &vec![nested(0), tree]).await;
        let Err(TaskError::InvalidValue(error)) = result else { panic!("{result:?}") };
        assert_like(&error, text);
    }
    assert!(client.peek("values", 1).await.unwrap().is_empty());
}

#[tokio::test]
async fn a_value_that_cannot_be_stored_rejects_the_job_and_an_unreadable_one_fails_it() {
    let shop = Shop::start().await;
    let worker = shop.worker(async |mut job, body| {
        if body == 1 && job.attempt() == 1 {
            job.step("a", async |_| Ok("old".to_owned())).await?;
            job.sleep("deploy", MOMENT).await?;
        }
        _ = job.step("a", async |_| Ok(vec![Tree::Float(f64::NAN)])).await;
        Ok("caught".into())
    });
    assert_like(&shop.run(&worker, 0).await, "rejected: cannot store the value of the step \"a\": [0]: *NaN");
    assert_like(&shop.run(&worker, 1).await, "waiting failed failed: cannot read the value of \"a\"");
    let trees = shop.client.task(&Task::<u32, Vec<Tree>>::new(ORDERS.topic(), HOUR));
    let worker = trees.worker(async |mut job, _| {
        job.wait_for::<Vec<Tree>>("a", None).await.map(|_| vec![Tree::Float(f64::NAN)])
    });
    for (signal, end) in [
        ("Text", "rejected: cannot store the result: [0]: *NaN"),
        ("Float", "failed failed: *[0].Float: invalid type"),
    ] {
        let job = shop.submit(0).await;
        job.signal("a", &serde_json::json!([{ signal: "x" }])).await.unwrap();
        assert_like(&shop.finish(&worker, &job).await, end);
    }
    for body in ["", "-1", "1 2", "1 // one"] {
        let id = shop.client.publish(ORDERS.topic(), body, Publish::default()).await.unwrap();
        assert_like(&shop.finish(&worker, &shop.orders.job(id)).await, "failed failed: cannot read the body");
    }
}
