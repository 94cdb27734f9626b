//! New objects that send an event and that a lifecycle rule then deletes. Each must read back, have its event and
//! disappear.

use crate::{
    limits::{CONSUMER_VISIBILITY_TIMEOUT_SECONDS, SDK_TIMEOUT, SOAK_DRAIN_TIMEOUT, SOAK_REQUEST_INTERVAL},
    scenario::{
        events::{create_notification_queues, new_session, parse_upload_events, retry},
        runner::{Fixture, poll},
        traffic::ErrorCounts,
    },
};
use anyhow::ensure;
use bulkhead_loadtest::{
    client::{ListQuery, Outcome},
    clock,
    load::{BucketClient, LoadAccount, Request},
};
use std::{
    cell::RefCell,
    collections::BTreeSet,
    time::{Duration, Instant},
};

const PREFIX: &str = "expiring";

pub struct ExpiringObjects {
    account: LoadAccount,
    queue_url: String,
    day_length: Duration,
    acknowledged_keys: RefCell<BTreeSet<String>>,
    keys_with_event: RefCell<BTreeSet<String>>,
    pub errors: ErrorCounts,
}

impl ExpiringObjects {
    /// Creates the queue and the rule, and shortens the day of lifecycle rules.
    pub async fn set_up(fixture: &Fixture, day_length: Duration) -> anyhow::Result<Self> {
        let seconds = day_length.as_secs().to_string();
        let setting = ["setting", "set", "cell.lifecycle-day-seconds", &seconds];
        fixture.cluster.run_cli(&[&setting[..], &["--expected-version", "0", "--bake-seconds", "0"]].concat()).await?;

        let account = fixture.account.clone();
        let [queue_url] = create_notification_queues(fixture, [PREFIX]).await?;
        let mut session = new_session(&account.target);
        retry("setting a lifecycle rule", async || session.expire_after_one_day(&account.bucket, PREFIX).await).await?;

        Ok(Self {
            account,
            queue_url,
            day_length,
            acknowledged_keys: RefCell::default(),
            keys_with_event: RefCell::default(),
            errors: ErrorCounts::default(),
        })
    }

    /// Writes objects and receives their events until `deadline`.
    pub async fn run_until(&self, deadline: Instant) -> anyhow::Result<()> {
        let receive = async {
            while clock::now() < deadline {
                self.receive_events().await?;
            }
            Ok(())
        };
        futures::future::try_join(self.write_until(deadline), receive).await.map(drop)
    }

    async fn write_until(&self, deadline: Instant) -> anyhow::Result<()> {
        let mut client =
            BucketClient::new(vec![self.account.session().with_timeout(SDK_TIMEOUT)], &self.account.bucket);
        let mut number = 0_u64;
        while clock::now() < deadline {
            tokio::time::sleep(SOAK_REQUEST_INTERVAL).await;
            number += 1;
            let key = format!("{PREFIX}-{number:09}");
            let bytes = if number.is_multiple_of(2) { 64 << 10 } else { 1 << 10 };
            let started_at = clock::now();

            let write = client.send(&Request::Put { key: key.clone(), bytes }).await;
            self.errors.record(&write);
            if write.failure_label().is_some() {
                continue;
            }

            match client.send(&Request::Get { key: key.clone(), bytes }).await {
                Outcome::Ok(Err(mismatch)) => anyhow::bail!("{key}: {mismatch}"),
                Outcome::Rejected(rejection) if rejection.status == 404 => {
                    ensure!(clock::now() - started_at >= self.day_length, "{key} is missing before it has expired");
                }
                read => self.errors.record(&read),
            }
            self.acknowledged_keys.borrow_mut().insert(key);
        }
        Ok(())
    }

    async fn receive_events(&self) -> anyhow::Result<()> {
        let mut session = new_session(&self.account.target);
        let receive = async || session.receive_messages(&self.queue_url, 1, CONSUMER_VISIBILITY_TIMEOUT_SECONDS).await;
        let messages = retry("receiving events", receive).await?;
        self.keys_with_event.borrow_mut().extend(parse_upload_events(&messages)?.into_iter().map(|(key, _)| key));

        if !messages.is_empty() {
            retry("deleting events", async || session.delete_messages(&self.queue_url, &messages).await).await?;
        }
        Ok(())
    }

    /// Waits until every acknowledged upload has had its event, and every object has expired.
    pub async fn verify(&self) -> anyhow::Result<()> {
        poll("events are missing", SOAK_DRAIN_TIMEOUT, async || {
            self.receive_events().await?;
            let missing = self.acknowledged_keys.borrow().difference(&self.keys_with_event.borrow()).next().cloned();
            missing.map_or(Ok(()), |key| Err(anyhow::anyhow!("{key} has no event")))
        })
        .await?;

        let mut session = self.account.session();
        let query = ListQuery { bucket: &self.account.bucket, prefix: PREFIX, ..ListQuery::default() };
        poll("objects have not expired", SOAK_DRAIN_TIMEOUT, async || {
            let count = session.list_all(&query).await.require_ok("listing")?.objects.len();
            ensure!(count == 0, "{count} objects are left");
            Ok(())
        })
        .await?;

        let count = self.acknowledged_keys.borrow().len();
        ensure!(count > 0, "no object with an event was written");
        println!("verified: {count} objects had their event and expired");
        Ok(())
    }
}
