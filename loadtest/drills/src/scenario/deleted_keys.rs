//! `deleted-keys`: deletes many keys in front of a page of live keys, as happens in a bucket that serves as a queue or
//! a log. Compares the time to list that page with the time in a bucket that never had the deleted keys.

use super::runner::{Fixture, Scenario};
use crate::{faults::ClusterOptions, service_under_test::ServiceOptions};
use bulkhead_loadtest::{
    client::{ListQuery, PayloadSigning, S3Target, Session},
    clock,
    closed_loop::{join_tasks, spawn_for_each},
    latency::LatencyHistogram,
    load::LoadAccount,
};
use clap::Args;
use std::{sync::Arc, time::Duration};

const PAGE_KEYS: u64 = 1_000;
/// With one key more than a page, a listing never reads past the end of its bucket. In the index, the deleted keys of
/// the other bucket may follow there, and would slow down both listings.
const LIVE_KEYS: u64 = PAGE_KEYS + 1;
const KEYS_PER_DELETE: u64 = 1_000;
const DELETE_CLIENTS: usize = 6;
/// The number of times that each node lists each bucket.
const LISTINGS_PER_NODE: usize = 20;
const SLOWDOWN_MAX: f64 = 2.0;

#[derive(Debug, Args)]
pub struct DeletedKeysOptions {
    #[command(flatten)]
    service: ServiceOptions,
    /// Keys to create and delete
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    /// Seconds between the last deletion and the first listing
    #[arg(long, default_value_t = 60)]
    wait_seconds: u64,
    /// Number of clients that create the keys
    #[arg(long, default_value_t = 384, value_parser = clap::value_parser!(u64).range(1..))]
    clients: u64,
}

/// Fills the two buckets, deletes the keys, waits, and lists the buckets alternately.
///
/// # Errors
/// Fails if a request fails, a listing is wrong, or the mean time behind the deleted keys exceeds [`SLOWDOWN_MAX`]
/// times the time without them.
pub async fn run(options: &DeletedKeysOptions) -> anyhow::Result<()> {
    let scenario = Scenario::on_any_fleet("deleted-keys", ClusterOptions::default(), 0);
    scenario.run(&options.service, async |fixture| run_scenario(fixture, options).await).await
}

async fn run_scenario(fixture: &Fixture, options: &DeletedKeysOptions) -> anyhow::Result<()> {
    // Neither the account's rate limits nor a router should slow down the test.
    fixture.account_command(&["limits"], &["--write-requests", "1000000", "--delete-requests", "1000000"]).await?;
    let nodes = fixture.nodes().await?;
    let addresses: Vec<_> = nodes.iter().map(|node| node.address("endpoint")).collect::<Result<_, _>>()?;
    let target = Arc::new(S3Target::for_nodes(&addresses, fixture.account.target.credentials().clone())?);

    let clean = LoadAccount { target: target.clone(), bucket: fixture.account.bucket.clone() };
    let queue = LoadAccount::with_new_bucket(&target, "queue").await?;
    for account in [&clean, &queue] {
        account.populate(0..LIVE_KEYS, 0, options.clients, live_key).await?;
    }

    let started_at = clock::now();
    queue.populate(0..options.keys, 0, options.clients, deleted_key).await?;
    let created_at = clock::now();
    println!("created {} keys in {:.1} s", options.keys, (created_at - started_at).as_secs_f64());

    delete_keys(&queue, options.keys).await?;
    println!("deleted them in {:.1} s; waiting {} s", (clock::now() - created_at).as_secs_f64(), options.wait_seconds);
    tokio::time::sleep(Duration::from_secs(options.wait_seconds)).await;

    let [clean, queue] = list_alternately(&target, [&clean.bucket, &queue.bucket]).await?;
    for (label, latency) in [("without deleted keys", &clean), ("behind deleted keys", &queue)] {
        let [mean, median, max] = [latency.mean_ms(), latency.quantile_ms(0.5), latency.max_ms()];
        println!("first page {label}: mean {mean:.2} ms, median {median:.2} ms, slowest {max:.2} ms");
    }

    // The mean also shows a slow first listing, or one slow node.
    let slowdown = queue.mean_ms() / clean.mean_ms();
    println!("ratio of the means: {slowdown:.2}");
    anyhow::ensure!(
        slowdown <= SLOWDOWN_MAX,
        "a listing behind {} deleted keys takes {slowdown:.2} times as long; the limit is {SLOWDOWN_MAX}",
        options.keys
    );
    Ok(())
}

fn live_key(number: u64) -> String {
    format!("live/{number:08}")
}

/// Sorts before every live key.
fn deleted_key(number: u64) -> String {
    format!("deleted/{number:08}")
}

async fn delete_keys(account: &LoadAccount, key_count: u64) -> anyhow::Result<()> {
    let clients = (0..DELETE_CLIENTS).map(|_| (account.session(), account.bucket.clone())).collect();
    let batches = (0..key_count)
        .step_by(KEYS_PER_DELETE as usize)
        .map(move |first| (first..key_count.min(first + KEYS_PER_DELETE)).map(deleted_key).collect::<Vec<_>>());

    let tasks = spawn_for_each(clients, batches, |(session, bucket), keys: Vec<String>| {
        Box::pin(async move {
            let failed_count = session.delete_objects(bucket, &keys).await.require_ok("deleting keys")?;
            anyhow::ensure!(failed_count == 0, "{failed_count} keys could not be deleted");
            Ok(())
        })
    });
    join_tasks(tasks).await.map(drop)
}

/// Lists the first page of each bucket on every node in turn, and returns the latencies for each bucket.
async fn list_alternately(target: &Arc<S3Target>, buckets: [&str; 2]) -> anyhow::Result<[LatencyHistogram; 2]> {
    let mut sessions = Vec::new();
    for node in 0..target.address_count() {
        let mut session = Session::new(target.clone(), PayloadSigning::Unsigned).with_address_index(node);
        // Opens the connection without listing any keys.
        session.list_buckets().await.require_ok("listing the buckets")?;
        sessions.push(session);
    }

    let mut latencies: [LatencyHistogram; 2] = Default::default();
    for round in 0..LISTINGS_PER_NODE {
        for session in &mut sessions {
            for index in [round % 2, 1 - round % 2] {
                latencies[index].record(time_first_page(session, buckets[index]).await?);
            }
        }
    }

    Ok(latencies)
}

/// Returns the time to list the first [`PAGE_KEYS`] keys. A server may end a page early, so this can take several
/// requests.
async fn time_first_page(session: &mut Session, bucket: &str) -> anyhow::Result<Duration> {
    let started_at = clock::now();
    let mut objects = Vec::new();
    let mut token = None;
    while (objects.len() as u64) < PAGE_KEYS {
        let query = ListQuery { bucket, max_keys: Some(PAGE_KEYS as u32 - objects.len() as u32), ..Default::default() };
        let page = session.list_page(&query, token.as_deref()).await.require_ok("listing")?;
        objects.extend(page.objects);
        anyhow::ensure!(page.next_continuation_token.is_some(), "the listing of {bucket} ends before its last key");
        anyhow::ensure!(page.next_continuation_token != token, "the listing of {bucket} makes no progress");
        token = page.next_continuation_token;
    }

    let elapsed = clock::now() - started_at;
    let has_live_keys = objects.into_iter().map(|object| object.key).eq((0..PAGE_KEYS).map(live_key));
    anyhow::ensure!(has_live_keys, "the first page of {bucket} does not have exactly the first {PAGE_KEYS} live keys");
    Ok(elapsed)
}
