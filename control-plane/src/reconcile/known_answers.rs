//! The load of a rollout: writes, reads, listings and deletions in the bucket of a cell's probes, as many at each node or router as at any other.

use crate::{
    api::Api,
    cells::CellError,
    domain::waves::{Group, Process},
    limits::{
        PROBE_TIMEOUT,
        rollouts::{LOAD_OBJECT_BYTES, LOAD_ROUNDS_MAX, LOAD_TIME},
    },
    s3::Signer,
};
use bulkhead_model::{
    CellId,
    comparison::{Kind, Tally},
    probe,
};
use bulkhead_service::{Env, client::Client};
use futures::future::try_join_all;
use http::{Method, StatusCode};

pub struct Load {
    client: Client,
    /// For routers, which serve clients without the fleet's TLS.
    plain: Client,
    signer: Signer,
    bucket: String,
    env: Env,
}

impl Load {
    /// # Errors
    /// When the cell does not give the key of its probes.
    pub async fn new(api: &Api, cell: &CellId) -> Result<Self, CellError> {
        let signer = Signer::of_probes(api.cells.probe_key(cell).await?.secret_access_key);
        Ok(Self {
            client: api.cells.s3_client(),
            plain: Client::new(None, None),
            signer,
            bucket: probe::bucket(cell),
            env: api.env.clone(),
        })
    }

    /// Makes the requests of one pass, and returns a tally for each process.
    ///
    /// # Errors
    /// The first answer that is a success, and wrong.
    pub async fn run(&self, processes: &[&Process]) -> Result<Vec<Tally>, String> {
        let (until, mut tallies) = (self.env.clock.now() + LOAD_TIME, vec![Tally::default(); processes.len()]);
        for bytes in LOAD_OBJECT_BYTES.into_iter().cycle().take(LOAD_ROUNDS_MAX) {
            let rounds = processes.iter().zip(&mut tallies).map(|(process, tally)| self.round(process, bytes, tally));
            try_join_all(rounds).await?;
            if self.env.clock.now() >= until {
                break;
            }
        }
        Ok(tallies)
    }

    async fn round(&self, process: &Process, bytes: usize, tally: &mut Tally) -> Result<(), String> {
        let (Some(to), clock) = (process.s3, &self.env.clock) else { return Ok(()) };
        // A new key each time: a deletion that timed out may still be executed.
        let key = format!("rollout-{:032x}", self.env.rng.u128());
        let content = key.repeat(bytes / key.len() + 1);
        let (object, bucket) = (format!("/{}/{key}", self.bucket), format!("/{}", self.bucket));
        let (listing, listed) = (format!("list-type=2&prefix={key}"), format!("<Key>{key}</Key>"));
        let mut is_written = false;
        for kind in Kind::ALL {
            let (request, body) = match kind {
                Kind::Write => ((Method::PUT, &*object, ""), content.as_str()),
                Kind::Read | Kind::List if !is_written => continue,
                Kind::Read => ((Method::GET, &*object, ""), ""),
                Kind::List => ((Method::GET, &*bucket, &*listing), ""),
                Kind::Delete => ((Method::DELETE, &*object, ""), ""),
            };
            let began = clock.now();
            let answer =
                self.signer.send(self.client_of(process), to, request, body.as_bytes(), clock.wall(), PROBE_TIMEOUT);
            let answer = match answer.await {
                Ok(answer) if answer.status().is_success() => answer.into_body(),
                Ok(answer) if answer.status() == StatusCode::NOT_FOUND && kind == Kind::Read => {
                    return Err(format!("{} does not find an object that it has just written", process.name));
                }
                Ok(answer) if String::from_utf8_lossy(answer.body()).contains("<Code>SlowDown<") => continue,
                Ok(_) | Err(_) => {
                    tally.errors += 1;
                    continue;
                }
            };
            tally.count(kind, clock.now() - began);
            is_written |= kind == Kind::Write;
            let is_right = match kind {
                Kind::Read => answer == content.as_bytes(),
                Kind::List => String::from_utf8_lossy(&answer).contains(&listed),
                Kind::Write | Kind::Delete => true,
            };
            if !is_right {
                return Err(format!(
                    "{} answers {} with something else than was just written",
                    process.name,
                    kind.plural()
                ));
            }
        }
        Ok(())
    }

    fn client_of(&self, process: &Process) -> &Client {
        if process.group == Group::Routers { &self.plain } else { &self.client }
    }
}
