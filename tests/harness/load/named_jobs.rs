//! A part of the checked load: jobs with names, in a topic with a history.
//!
//! In each round, a job dies after its child, and one retry revives both. Then its child is removed
//! together with it. So each job must leave the events `dead` and `removed`, and keep its name.

use quorate_client::reply::Reply;
use quorate_client::{Client, Error};

pub(crate) struct NamedJobs {
    client: Client,
    topic: String,
    /// The first ID of the job of each round.
    jobs: Vec<i64>,
    salt: Option<i64>,
}

pub(crate) fn elements(reply: &Reply) -> &[Reply] {
    if let Reply::Array(elements) = reply { elements } else { &[] }
}

pub(crate) fn field<'a>(reply: &'a Reply, name: &'static str) -> &'a Reply {
    let Reply::Map(fields) = reply else { panic!("{reply:?} is no map") };
    fields.iter().find(|field| field.0 == Reply::text(name)).map_or(&Reply::Nil, |field| &field.1)
}

pub(crate) fn number(reply: &Reply) -> i64 {
    if let Reply::Int(number) = reply { *number } else { panic!("{reply:?} is no number") }
}

impl NamedJobs {
    pub(crate) async fn start(client: Client, prefix: &str) -> Result<Self, Error> {
        let jobs = Self { client, topic: format!("{prefix}named"), jobs: Vec::new(), salt: None };
        jobs.call("QSET $ HISTORY 1000000 3600000 DEDUP 3600000 LEASE 600000").await?;
        Ok(jobs)
    }

    /// In the line, `$` stands for the topic.
    async fn call(&self, line: &str) -> Result<Reply, Error> {
        self.client.call(Vec::from_iter(line.split(' ').map(|word| word.replace('$', &self.topic)))).await
    }

    pub(crate) async fn play_round(&mut self) -> Result<(), Error> {
        let publish = format!("PUB $ job NAME round{}", self.jobs.len());
        let id = number(&self.call(&publish).await?);
        let fetched = self.call("FETCH $ DETACHED FULL WORKER load").await?;
        let [job] = elements(&fetched) else { panic!("FETCH returns {fetched:?}") };
        let salt = number(field(job, "salt"));
        assert_eq!((number(field(job, "id")), salt), (id, *self.salt.get_or_insert(salt)));
        let child = number(&self.call(&format!("PUB $ child PARENT $ {id}@1 child")).await?);
        self.call("FETCH $ DETACHED").await?;
        for dead in [child, id] {
            assert_eq!(self.call(&format!("NACK $ {dead}@1 DEAD")).await?, Reply::Int(1));
        }
        assert_eq!(self.call(&publish).await?, Reply::Int(id), "a dead letter keeps its name");
        assert_eq!(self.call(&format!("QRETRY $ {id} CHILDREN")).await?, Reply::Int(2));
        assert_eq!(self.call(&format!("QREMOVE $ {id} CHILDREN")).await?, Reply::Int(2));
        self.jobs.push(id);
        Ok(())
    }

    pub(crate) async fn finish(self) -> Result<(), Error> {
        for (round, &id) in self.jobs.iter().enumerate() {
            assert_eq!(self.call(&format!("QFIND $ round{round}")).await?, Reply::Int(id));
            let page = self.call(&format!("QHISTORY $ NAME round{round}")).await?;
            let [removed, dead] = elements(&elements(&page)[1]) else { panic!("job {id} has {page:?}") };
            assert_eq!(*field(removed, "outcome"), Reply::text("removed"));
            assert_eq!(
                [field(dead, "outcome"), field(dead, "worker")],
                [&Reply::text("dead"), &Reply::text("load")]
            );
        }
        let info = self.call("QINFO $").await?;
        let events = i64::try_from(4 * self.jobs.len()).expect("there are few rounds");
        assert_eq!([number(field(&info, "messages")), number(field(&info, "events"))], [0, events]);
        Ok(())
    }
}
