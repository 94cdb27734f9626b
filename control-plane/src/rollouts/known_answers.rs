//! Synthetic requests with known results, sent to a cell's probe bucket.
//!
//! A probe sends one round. A rollout sends the same number of rounds to every node or router.

use crate::{
    cell_client::CellError,
    context::Context,
    limits::{
        PROBE_TIMEOUT,
        rollouts::{ENDPOINT_REACH_TIMEOUT, LOAD_OBJECT_BYTES, LOAD_ROUNDS_MAX, LOAD_TIME},
    },
    provision::programs::{Group, Process},
    s3::{
        Request, Signer,
        responses::{self, Listing},
    },
};
use bulkhead_model::{
    CellId,
    comparison::{Kind, Tally},
    probe,
};
use bulkhead_service::{Env, client::Client};
use bytes::Bytes;
use futures::future::try_join_all;
use http::{Method, StatusCode};
use std::net::SocketAddr;

/// The keys of a rollout's objects begin with this.
const PREFIX: &str = "rollout-";

/// An object that is written, read, listed and deleted, in the order of [`Kind::ALL`].
pub struct TestObject {
    bucket: String,
    key: String,
    content: Bytes,
}

impl TestObject {
    pub fn new(bucket: &str, key: &str, content: String) -> Self {
        Self { bucket: bucket.into(), key: key.into(), content: content.into() }
    }

    pub fn request(&self, kind: Kind) -> Request {
        let Self { bucket, key, content } = self;
        match kind {
            Kind::Write => Request::new(Method::PUT, bucket, key).body(content.clone()),
            Kind::Read => Request::new(Method::GET, bucket, key),
            Kind::List => Request::new(Method::GET, bucket, "").query("list-type", "2").query("prefix", key),
            Kind::Delete => Request::new(Method::DELETE, bucket, key),
        }
    }

    /// Whether the body of a success has what was written.
    pub fn is_right(&self, kind: Kind, answer: &[u8]) -> bool {
        match kind {
            Kind::Read => self.content == answer,
            Kind::List => Listing::parse(answer).is_some_and(|page| page.files.iter().any(|file| file.key == self.key)),
            Kind::Write | Kind::Delete => true,
        }
    }
}

/// Whether a request to a cell endpoint gets any response, even an error.
pub async fn responds(client: &Client, signer: &Signer, address: SocketAddr, bucket: &str, env: &Env) -> bool {
    let request = Request::new(Method::HEAD, bucket, "");
    request.send(signer, client, address, env.clock.wall(), ENDPOINT_REACH_TIMEOUT).await.is_ok()
}

pub struct Load {
    client: Client,
    /// For routers and cell endpoints, which serve clients without the fleet's TLS.
    plain: Client,
    signer: Signer,
    bucket: String,
    env: Env,
}

impl Load {
    /// Returns `None` if the cell's format is too old for synthetic requests.
    ///
    /// # Errors
    /// When the cell does not give the key of its probes.
    pub async fn new(cx: &Context, cell: &CellId) -> Result<Option<Self>, CellError> {
        let signer = match cx.cells.probe_key(cell).await {
            Err(CellError::Refused { status: StatusCode::NOT_FOUND, .. }) => return Ok(None),
            key => Signer::of_probes(key?.secret_access_key),
        };
        Ok(Some(Self {
            client: cx.cells.s3_client(),
            plain: Client::new(None, None),
            signer,
            bucket: probe::bucket(cell),
            env: cx.env.clone(),
        }))
    }

    /// Makes the requests of one pass, and returns a tally for each process.
    ///
    /// # Errors
    /// Describes the first successful response with incorrect content.
    pub async fn run(&self, processes: &[&Process]) -> Result<Vec<Tally>, String> {
        let until = self.env.clock.now() + LOAD_TIME;
        let mut tallies = vec![Tally::default(); processes.len()];
        for bytes in LOAD_OBJECT_BYTES.into_iter().cycle().take(LOAD_ROUNDS_MAX) {
            let rounds = processes.iter().zip(&mut tallies).filter_map(|(process, tally)| {
                Some(self.round(&process.name, self.client_of(process), process.s3?, bytes, tally))
            });
            try_join_all(rounds).await?;
            if self.env.clock.now() >= until {
                break;
            }
        }
        Ok(tallies)
    }

    /// Sends one round to a node's cell endpoint. Returns `None` if the endpoint is unreachable.
    ///
    /// # Errors
    /// As [`Self::run`].
    pub async fn through_endpoint(&self, node: &Process, address: SocketAddr) -> Result<Option<Tally>, String> {
        if !responds(&self.plain, &self.signer, address, &self.bucket, &self.env).await {
            return Ok(None);
        }
        let name = format!("the endpoint of {}", node.name);
        let mut tally = Tally::default();
        let [.., largest] = LOAD_OBJECT_BYTES;
        self.round(&name, &self.plain, address, largest, &mut tally).await?;
        Ok(Some(tally))
    }

    /// Deletes a page of the objects whose deletion has failed in earlier waves. The next wave takes what is left.
    pub async fn clean_up(&self, process: &Process) {
        let Some(to) = process.s3 else { return };
        let send = async |object: &TestObject, kind| {
            let now = self.env.clock.wall();
            object.request(kind).send(&self.signer, self.client_of(process), to, now, PROBE_TIMEOUT).await
        };
        let object = |key| TestObject::new(&self.bucket, key, String::new());
        let Ok(listing) = send(&object(PREFIX), Kind::List).await else { return };
        let Some(listing) = Listing::parse(listing.body()) else { return };
        for file in &listing.files {
            if !send(&object(&file.key), Kind::Delete).await.is_ok_and(|answer| answer.status().is_success()) {
                return;
            }
        }
    }

    async fn round(
        &self,
        name: &str,
        client: &Client,
        to: SocketAddr,
        bytes: usize,
        tally: &mut Tally,
    ) -> Result<(), String> {
        let clock = &self.env.clock;
        // A new key each time: a deletion that timed out may still be executed.
        let key = format!("{PREFIX}{:032x}", self.env.rng.u128());
        let object = TestObject::new(&self.bucket, &key, key.repeat(bytes / key.len() + 1));
        let mut is_written = false;
        for kind in Kind::ALL {
            if matches!(kind, Kind::Read | Kind::List) && !is_written {
                continue;
            }
            let began = clock.now();
            let request = object.request(kind);
            let answer = request.send(&self.signer, client, to, clock.wall(), PROBE_TIMEOUT);
            let answer = match answer.await {
                Ok(answer) if answer.status().is_success() => answer.into_body(),
                Ok(answer) if answer.status() == StatusCode::NOT_FOUND && kind == Kind::Read => {
                    return Err(format!("{name} could not find an object that it had just written"));
                }
                Ok(answer) if responses::error(answer.body()).code == "SlowDown" => continue,
                Ok(_) | Err(_) => {
                    tally.errors += 1;
                    continue;
                }
            };
            tally.count(kind, clock.now() - began);
            is_written |= kind == Kind::Write;
            if !object.is_right(kind, &answer) {
                return Err(format!("{name} returned incorrect data for {}", kind.plural()));
            }
        }
        Ok(())
    }

    fn client_of(&self, process: &Process) -> &Client {
        if process.group == Group::Routers { &self.plain } else { &self.client }
    }
}
