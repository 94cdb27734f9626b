//! Synthetic requests with known results, sent to the bucket that each cell reserves for probes.
//!
//! One *round* writes, reads, lists and deletes a test object. A probe sends one round. A rollout sends the same number
//! of rounds to every node or router.

use crate::{
    cell_client::CellError,
    context::Context,
    limits::{
        PROBE_TIMEOUT,
        rollouts::{
            ENDPOINT_RESPONSE_TIMEOUT, SYNTHETIC_LOAD_OBJECT_BYTES, SYNTHETIC_LOAD_PASS_DURATION,
            SYNTHETIC_LOAD_ROUNDS_MAX,
        },
    },
    provision::rollout_provisioner::{Process, ProcessGroup},
    s3::{
        Request, Signer,
        responses::{self, Listing},
    },
};
use bulkhead_model::{
    CellId,
    api::cell::PROBE_ACCOUNT_KEY,
    probe,
    request_stats::{RequestKind, RequestStats},
};
use bulkhead_service::{Env, client::Client};
use bytes::Bytes;
use futures::future::try_join_all;
use http::{Method, StatusCode};
use std::net::SocketAddr;

/// The key prefix of a rollout's test objects.
const KEY_PREFIX: &str = "rollout-";

/// An object that is written, read, listed and deleted, in the order of [`RequestKind::ALL`].
pub struct TestObject {
    bucket: String,
    key: String,
    content: Bytes,
}

impl TestObject {
    pub fn new(bucket: &str, key: &str, content: String) -> Self {
        Self { bucket: bucket.into(), key: key.into(), content: content.into() }
    }

    pub fn request(&self, kind: RequestKind) -> Request {
        let Self { bucket, key, content } = self;
        match kind {
            RequestKind::Write => Request::new(Method::PUT, bucket, key).body(content.clone()),
            RequestKind::Read => Request::new(Method::GET, bucket, key),
            RequestKind::List => Request::new(Method::GET, bucket, "").query("list-type", "2").query("prefix", key),
            RequestKind::Delete => Request::new(Method::DELETE, bucket, key),
        }
    }

    /// Whether the body of a successful response matches the data that was written.
    pub fn is_correct(&self, kind: RequestKind, response: &[u8]) -> bool {
        match kind {
            RequestKind::Read => self.content == response,
            RequestKind::List => {
                Listing::parse(response).is_some_and(|page| page.entries.iter().any(|entry| entry.key == self.key))
            }
            RequestKind::Write | RequestKind::Delete => true,
        }
    }
}

/// Whether a request to a cell endpoint gets any response, even an error.
pub async fn is_endpoint_responding(
    client: &Client,
    signer: &Signer,
    address: SocketAddr,
    bucket: &str,
    env: &Env,
) -> bool {
    let request = Request::new(Method::HEAD, bucket, "");
    request.send(signer, client, address, env.clock.wall_time(), ENDPOINT_RESPONSE_TIMEOUT).await.is_ok()
}

pub struct SyntheticLoad {
    client: Client,
    /// The client for routers and cell endpoints, which do not use the fleet's internal TLS.
    plain_http_client: Client,
    signer: Signer,
    bucket: String,
    env: Env,
}

impl SyntheticLoad {
    /// # Errors
    /// Fails if the cell does not return the access key of its probe account.
    pub async fn new(cx: &Context, cell: &CellId) -> Result<Self, CellError> {
        let signer = Signer::for_probe_account(
            cx.cell_admin.call_concurrently(cell, PROBE_ACCOUNT_KEY, &()).await?.secret_access_key,
        );
        Ok(Self {
            client: cx.cell_admin.s3_client(),
            plain_http_client: Client::new(None, None),
            signer,
            bucket: probe::bucket_name(cell),
            env: cx.env.clone(),
        })
    }

    /// Sends rounds of requests to each process for about [`SYNTHETIC_LOAD_PASS_DURATION`] at most, and returns the
    /// request statistics of each process.
    ///
    /// # Errors
    /// Fails at the first successful response with incorrect content, and describes it.
    pub async fn run(&self, processes: &[&Process]) -> Result<Vec<RequestStats>, String> {
        let deadline = self.env.clock.now() + SYNTHETIC_LOAD_PASS_DURATION;
        let mut stats_by_process = vec![RequestStats::default(); processes.len()];
        for bytes in SYNTHETIC_LOAD_OBJECT_BYTES.into_iter().cycle().take(SYNTHETIC_LOAD_ROUNDS_MAX) {
            let rounds = processes.iter().zip(&mut stats_by_process).filter_map(|(process, stats)| {
                Some(self.run_round(&process.name, self.client_for(process), process.s3_address?, bytes, stats))
            });
            try_join_all(rounds).await?;
            if self.env.clock.now() >= deadline {
                break;
            }
        }

        Ok(stats_by_process)
    }

    /// Sends one round to a node's cell endpoint. Returns `None` if the endpoint is unreachable.
    ///
    /// # Errors
    /// Fails like [`Self::run`].
    pub async fn run_through_endpoint(
        &self,
        node: &Process,
        address: SocketAddr,
    ) -> Result<Option<RequestStats>, String> {
        if !is_endpoint_responding(&self.plain_http_client, &self.signer, address, &self.bucket, &self.env).await {
            return Ok(None);
        }
        let name = format!("the endpoint of {}", node.name);
        let mut stats = RequestStats::default();
        let [.., largest] = SYNTHETIC_LOAD_OBJECT_BYTES;
        self.run_round(&name, &self.plain_http_client, address, largest, &mut stats).await?;
        Ok(Some(stats))
    }

    /// Deletes test objects whose deletion failed in earlier waves of a rollout. Only one page of the listing is
    /// processed, and later waves delete the rest.
    pub async fn delete_leftover_objects(&self, process: &Process) {
        let Some(address) = process.s3_address else { return };
        let send = async |object: &TestObject, kind| {
            let now = self.env.clock.wall_time();
            object.request(kind).send(&self.signer, self.client_for(process), address, now, PROBE_TIMEOUT).await
        };

        let object = |key| TestObject::new(&self.bucket, key, String::new());
        let Ok(listing) = send(&object(KEY_PREFIX), RequestKind::List).await else { return };
        let Some(listing) = Listing::parse(listing.body()) else { return };
        for entry in &listing.entries {
            if !send(&object(&entry.key), RequestKind::Delete)
                .await
                .is_ok_and(|response| response.status().is_success())
            {
                return;
            }
        }
    }

    async fn run_round(
        &self,
        name: &str,
        client: &Client,
        address: SocketAddr,
        bytes: usize,
        stats: &mut RequestStats,
    ) -> Result<(), String> {
        let clock = &self.env.clock;
        // Use a new key each time, because an earlier deletion that timed out may still be executed.
        let key = format!("{KEY_PREFIX}{:032x}", self.env.rng.u128());
        let object = TestObject::new(&self.bucket, &key, key.repeat(bytes / key.len() + 1));
        let mut is_written = false;

        for kind in RequestKind::ALL {
            if matches!(kind, RequestKind::Read | RequestKind::List) && !is_written {
                continue;
            }

            let started_at = clock.now();
            let request = object.request(kind);
            let response = request.send(&self.signer, client, address, clock.wall_time(), PROBE_TIMEOUT);
            let response = match response.await {
                Ok(response) if response.status().is_success() => response.into_body(),
                Ok(response) if response.status() == StatusCode::NOT_FOUND && kind == RequestKind::Read => {
                    return Err(format!("{name} could not find an object that it had just written"));
                }
                Ok(response) if responses::parse_error(response.body()).code == "SlowDown" => continue,
                Ok(_) | Err(_) => {
                    stats.errors += 1;
                    continue;
                }
            };

            stats.record(kind, clock.now() - started_at);
            is_written |= kind == RequestKind::Write;
            if !object.is_correct(kind, &response) {
                return Err(format!("{name} returned incorrect data for {}", kind.plural_name()));
            }
        }

        Ok(())
    }

    fn client_for(&self, process: &Process) -> &Client {
        if process.group == ProcessGroup::Routers { &self.plain_http_client } else { &self.client }
    }
}
