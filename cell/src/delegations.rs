//! Fetches the delegations with which this node vouches for the cell's accounts in other cells.
//!
//! They are fetched before they are needed and are saved, so that requests between cells continue while the control
//! plane is down.

use crate::config::Config;
use bulkhead_cell_index::{index::IndexHandle, inventory};
use bulkhead_cell_limits::vouchers::{
    DELEGATION_CALL_TIMEOUT, DELEGATION_CHECK_INTERVAL, DELEGATION_FAILURE_REPORTED_AFTER, DELEGATION_POLL_INTERVAL,
    DELEGATION_POLL_PAUSE, DELEGATION_WAITERS_MAX,
};
use bulkhead_cell_ops::NodeContext;
use bulkhead_cell_s3::{GuestRoutes, VoucherKeys, VoucherTrust, VoucherTrustUpdater};
use bulkhead_model::{
    AccountId, CellId,
    api::delegations::{ACCOUNTS_PER_REQUEST_MAX, DELEGATIONS_PATH, DelegationRequest, DelegationResponse},
};
use bulkhead_service::{
    Env,
    auth::Token,
    client::{ClientError, FailoverClient},
    delegation::KeyPair,
    durable, durable_dir,
    env::Clock,
    jobs::{Job, JobRunner},
};
use futures::FutureExt as _;
use http::Method;
use parking_lot::Mutex;
use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{sync::oneshot, time::Instant};

const FILE: &str = "delegations.json";

/// Loads the saved delegations, and keeps them up to date until the node stops.
pub fn start(config: &Config, node: &NodeContext, control_plane: FailoverClient, jobs: &JobRunner) -> VoucherKeys {
    let guest_routes = GuestRoutes::new(config.file.cell.clone(), control_plane.clone());
    let (keys, updater) = VoucherKeys::new(&config.admin_token, guest_routes);
    let file = config.file.data.join(FILE);
    let saved = load(&file);
    updater.trust.send_replace(saved.clone());

    let env = node.env.clone();
    let cell = config.file.cell.clone();
    let failure = Arc::default();
    jobs.start(RenewalCheck { failure: Arc::clone(&failure), clock: env.clock.clone() });

    let index = node.index.clone();
    let admin_token = config.admin_token.clone();
    let fetcher = DelegationFetcher { cell, admin_token, index, control_plane, updater, file, saved, failure, env };
    let tasks = &node.env.tasks;
    tasks.spawn("delegations", tasks.stop_token().run_until_cancelled_owned(fetcher.run()).map(drop));
    keys
}

fn load(file: &Path) -> VoucherTrust {
    fs::read(file).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)).unwrap_or_else(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::error!(file = %file.display(), %error, "cannot read the saved delegations; fetching them again");
        }
        VoucherTrust::default()
    })
}

/// The time since which every poll has failed, and the last error.
type Failure = Arc<Mutex<Option<(Instant, String)>>>;

/// A job that fails while the delegations cannot be renewed, so that `bulkhead health` reports it before they expire.
struct RenewalCheck {
    failure: Failure,
    clock: Clock,
}

impl Job for RenewalCheck {
    const NAME: &'static str = "delegations";
    type Error = io::Error;

    async fn step(&mut self) -> Result<Duration, io::Error> {
        match &*self.failure.lock() {
            Some((since, error)) if self.clock.now() >= *since + DELEGATION_FAILURE_REPORTED_AFTER => {
                Err(io::Error::other(format!(
                    "cannot renew the delegations, so requests to other cells will fail within eight days: {error}"
                )))
            }
            Some(_) | None => Ok(DELEGATION_POLL_INTERVAL),
        }
    }
}

struct DelegationFetcher {
    cell: CellId,
    admin_token: Token,
    index: IndexHandle,
    control_plane: FailoverClient,
    updater: VoucherTrustUpdater,
    file: PathBuf,
    saved: VoucherTrust,
    failure: Failure,
    env: Env,
}

impl DelegationFetcher {
    /// Polls the control plane at once if a request waits or the cell has a new account, at growing intervals while a
    /// delegation is missing, and otherwise rarely. A cell without accounts has no use for vouchers, and does not poll.
    async fn run(mut self) {
        let clock = self.env.clock.clone();
        let mut known_accounts = Vec::new();
        let mut known_token = self.admin_token.current_value();
        let mut next_poll_at = clock.now();
        let mut retry_delay = DELEGATION_CHECK_INTERVAL;
        loop {
            let waiters = self.wait_for_requests().await;
            let accounts = match self.list_accounts().await {
                Ok(accounts) => accounts,
                Err(error) => {
                    tracing::error!(%error, "cannot list the accounts that need delegations");
                    continue;
                }
            };
            if accounts != known_accounts || self.admin_token.current_value() != known_token {
                known_accounts = accounts;
                known_token = self.admin_token.current_value();
                self.failure.lock().take_if(|_| known_accounts.is_empty());
                next_poll_at = clock.now();
                retry_delay = DELEGATION_CHECK_INTERVAL;
            }
            if waiters.is_empty() && (known_accounts.is_empty() || clock.now() < next_poll_at) {
                continue;
            }

            let result = self.poll(&known_accounts).await;
            drop(waiters);
            self.save().await;
            self.record_outcome(&result);

            if result.is_ok() && self.lacking_delegation(&known_accounts).is_empty() {
                retry_delay = DELEGATION_CHECK_INTERVAL;
                next_poll_at = clock.now() + DELEGATION_POLL_INTERVAL;
            } else {
                tracing::debug!(error = result.err().map(tracing::field::display), "some delegations were not renewed");
                next_poll_at = clock.now() + retry_delay;
                retry_delay = DELEGATION_POLL_INTERVAL.min(retry_delay * 2);
            }
            tokio::time::sleep(DELEGATION_POLL_PAUSE).await;
        }
    }

    fn record_outcome(&self, result: &Result<(), ClientError>) {
        let mut failure = self.failure.lock();
        let since = failure.as_ref().map_or_else(|| self.env.clock.now(), |(since, _)| *since);
        *failure = result.as_ref().err().map(|error| (since, error.to_string()));
    }

    /// Returns the requests that wait for an update, or none if it is time to look for new accounts.
    async fn wait_for_requests(&mut self) -> Vec<oneshot::Sender<()>> {
        let mut waiters = Vec::new();
        tokio::select! {
            biased;
            1.. = self.updater.requests.recv_many(&mut waiters, DELEGATION_WAITERS_MAX) => {}
            () = self.env.clock.sleep_coarse(DELEGATION_CHECK_INTERVAL) => {}
        }
        waiters
    }

    async fn list_accounts(&self) -> anyhow::Result<Vec<AccountId>> {
        let view = self.index.local_view();
        Ok(self.env.tasks.run_blocking_work(move || inventory::account_ids(view.reader())).await??)
    }

    fn lacking_delegation(&self, accounts: &[AccountId]) -> Vec<AccountId> {
        let trust = self.updater.trust.borrow();
        let now = self.env.clock.wall_time();
        let public_key = KeyPair::for_cell(&self.admin_token).public_key();
        let needs_delegation = |account: &AccountId| trust.needs_delegation(*account, &public_key, now);
        accounts.iter().copied().filter(needs_delegation).collect()
    }

    /// Fetches the control plane's key first, because it determines which delegations are still usable.
    async fn poll(&self, accounts: &[AccountId]) -> Result<(), ClientError> {
        self.fetch(&[]).await?;
        for page in self.lacking_delegation(accounts).chunks(ACCOUNTS_PER_REQUEST_MAX) {
            self.fetch(page).await?;
        }
        Ok(())
    }

    async fn fetch(&self, accounts: &[AccountId]) -> Result<(), ClientError> {
        let request = DelegationRequest { cell: self.cell.clone(), accounts: accounts.to_vec(), guest: None };
        let call = self.control_plane.call_json_idempotent(
            Method::POST,
            DELEGATIONS_PATH,
            Some(&request),
            DELEGATION_CALL_TIMEOUT,
        );
        let response: DelegationResponse = call.await?;
        self.updater.trust.send_modify(|trust| trust.update(response, self.env.clock.wall_time()));
        Ok(())
    }

    /// Saves the delegations if they have changed. The next poll retries a failed save.
    async fn save(&mut self) {
        let trust = self.updater.trust.borrow().clone();
        if trust == self.saved {
            return;
        }

        let file = self.file.clone();
        let write = move || {
            file.parent().map_or(Ok(()), durable_dir::create_durably)?;
            durable::replace(&file, durable::DEFAULT_MODE, &serde_json::to_vec(&trust)?).map(|()| trust)
        };
        match self.env.tasks.run_blocking_work(write).await {
            Ok(Ok(trust)) => self.saved = trust,
            Ok(Err(error)) => tracing::error!(%error, "cannot save the delegations"),
            Err(error) => tracing::error!(%error, "saving the delegations did not finish"),
        }
    }
}
