//! Obtains the TLS certificate of the S3 listener from an ACME certificate authority (CA), such as Let's Encrypt.
//!
//! CAs limit duplicate certificates and failed validations, so all routers share one certificate, and one back-off
//! between orders, through the control plane. Each router polls this state in the [`shared_store`] and keeps a copy in
//! its [`local_store`]. [`bulkhead_service::tls`] reloads the local certificate file when it changes. When an
//! order is due, the router that first records an attempt in the shared state places the order.
//!
//! A second [`CertificateManager`] obtains the wildcard certificate of account names, which nodes fetch from the
//! routers ([`delivery`]).

mod account;
mod ca;
mod config;
pub mod delivery;
mod local_store;
pub(crate) mod responses;
mod shared_store;
mod state;

pub use config::{AcmeConfig, ExternalAccount};

use crate::{
    limits::{
        ACME_ERROR_CHARS_MAX, ACME_LOCAL_RETRY_DELAY_INITIAL, ACME_LOCAL_RETRY_DELAY_MAX, ACME_POLL_INTERVAL,
        ACME_STOP_GRACE, ACME_TIMEOUT,
    },
    routing::FleetMembership,
};
use account::AcmeAccountKeys;
use anyhow::Context as _;
use bulkhead_model::Timestamp;
use bulkhead_service::{Env, client::FailoverClient, tls::TlsFiles};
use ca::CaClient;
use local_store::LocalStore;
use shared_store::SharedStore;
use state::{Backoff, CertificateState};
use std::{path::Path, sync::Arc};
use tokio::sync::watch;

/// Obtains the certificate for the configured names, and renews it before it expires.
pub struct CertificateManager {
    env: Env,
    config: Arc<AcmeConfig>,
    keys: Arc<AcmeAccountKeys>,
    shared_store: SharedStore,
    local_store: LocalStore,
    state: CertificateState,
    /// The certificate in `state` with its key, in PEM.
    current_pem: watch::Sender<Option<String>>,
    renewal_suggestion: RenewalSuggestion,
    /// The time since which calls to the control plane have been failing.
    control_plane_down_since: Option<Timestamp>,
    /// The back-off that was last logged.
    logged_backoff: Backoff,
}

/// The renewal time that the CA suggests for a certificate. `obtained_at` identifies that certificate.
#[derive(Default)]
struct RenewalSuggestion {
    obtained_at: Timestamp,
    renew_at: Option<Timestamp>,
    next_query_at: Timestamp,
}

impl RenewalSuggestion {
    fn renew_at_for(&self, state: &CertificateState) -> Option<Timestamp> {
        self.renew_at.filter(|_| {
            state.certificate.as_ref().is_some_and(|certificate| certificate.obtained_at == self.obtained_at)
        })
    }
}

impl CertificateManager {
    /// Reads the keys and the saved state. Needs neither the CA nor the control plane.
    ///
    /// # Errors
    /// Fails if a key cannot be used, or a file cannot be read or written.
    pub fn open(
        config: &AcmeConfig,
        data_dir: &Path,
        control_plane: FailoverClient,
        fleet_membership: Arc<FleetMembership>,
        env: Env,
    ) -> anyhow::Result<Self> {
        let keys = Arc::new(AcmeAccountKeys::read(config)?);
        let shared_store = SharedStore::new(config, &keys, control_plane, fleet_membership);
        let (local_store, state) = LocalStore::open(config, &shared_store.id, data_dir, env.clock.machine_time())?;
        let config = Arc::new(config.clone());
        let renewal_suggestion = RenewalSuggestion::default();
        let logged_backoff = Backoff::default();
        Ok(Self {
            env,
            config,
            keys,
            shared_store,
            local_store,
            current_pem: watch::Sender::new(state.pem()),
            state,
            renewal_suggestion,
            control_plane_down_since: None,
            logged_backoff,
        })
    }

    pub fn tls_files(&self) -> TlsFiles {
        TlsFiles { certificate: self.local_store.pem_file.clone(), key: self.local_store.pem_file.clone() }
    }

    /// Follows the issued certificate with its key, in PEM.
    pub fn watch_pem(&self) -> watch::Receiver<Option<String>> {
        self.current_pem.subscribe()
    }

    /// Returns the HTTP routes that respond to the CA's challenges.
    pub fn challenge_routes(&self) -> axum::Router {
        self.keys.challenge_routes()
    }

    /// Keeps the local certificate in sync with the one that all routers share, and renews it when it is due, until the
    /// process stops.
    pub async fn run(mut self) {
        let stop_token = self.env.tasks.stop_token();
        if self.config.paused {
            return stop_token.cancelled().await;
        }

        let renewal_loop = async {
            let mut retry_delay = ACME_LOCAL_RETRY_DELAY_INITIAL;
            let mut retry_at = self.env.clock.now();
            while !stop_token.is_cancelled() {
                let is_synced = self.sync_with_shared_state().await;
                self.refresh_renewal_suggestion().await;
                if !self
                    .state
                    .is_order_due(self.renewal_suggestion.renew_at_for(&self.state), self.env.clock.machine_time())
                {
                    // No order is due, so a successful sync shows that the control plane's outage is over. That does
                    // not hold while an order is due, because the control plane may serve reads but still fail the
                    // write that starts the order.
                    self.control_plane_down_since.take_if(|_| is_synced);
                    retry_delay = ACME_LOCAL_RETRY_DELAY_INITIAL;
                } else if (is_synced || self.may_order_without_control_plane())
                    && retry_at <= self.env.clock.now()
                    && let Err(error) = self.renew().await
                {
                    tracing::error!(error = format!("{error:#}"), retry = ?retry_delay, "this router cannot order a certificate");
                    retry_at = self.env.clock.now() + retry_delay;
                    retry_delay = (retry_delay * 2).min(ACME_LOCAL_RETRY_DELAY_MAX);
                }

                stop_token.run_until_cancelled(self.env.clock.sleep_coarse(ACME_POLL_INTERVAL)).await;
            }
        };

        let stop_grace_elapsed = async {
            stop_token.cancelled().await;
            tokio::time::sleep(ACME_STOP_GRACE).await;
        };

        tokio::select! {
            biased;
            () = renewal_loop => {}
            () = stop_grace_elapsed => {}
        }
    }

    /// Merges this router's state with the shared state in the control plane, and saves the result locally. Returns
    /// whether the control plane responded.
    async fn sync_with_shared_state(&mut self) -> bool {
        let result = self.shared_store.update(&mut self.state, &self.env.rng, |_| true).await;
        if let Err(error) = &result {
            self.record_control_plane_outage(error);
        }
        if let Err(error) = self.save().await {
            tracing::error!(error = format!("{error:#}"), "cannot save the ACME certificate");
        }

        if let Some(error) = self.state.backoff.error.as_ref().filter(|_| self.logged_backoff != self.state.backoff) {
            let retry_in_seconds =
                self.state.backoff.until.unix_seconds().saturating_sub(self.env.clock.machine_time().unix_seconds());
            tracing::error!(%error, retry_in_seconds, names = ?self.config.names, "the CA did not issue a certificate");
            self.logged_backoff = self.state.backoff.clone();
        }

        result.is_ok()
    }

    async fn save(&self) -> anyhow::Result<()> {
        self.current_pem.send_replace(self.state.pem());
        let local_store = self.local_store.clone();
        let state = self.state.clone();
        self.env.tasks.run_blocking_work(move || local_store.save(&state)).await?
    }

    fn record_control_plane_outage(&mut self, error: &anyhow::Error) {
        if self.control_plane_down_since.is_none() {
            tracing::warn!(%error, "cannot share the ACME certificate through the control plane");
            self.control_plane_down_since = Some(self.env.clock.machine_time());
        }
    }

    fn may_order_without_control_plane(&self) -> bool {
        // A DNS challenge cannot be published without the control plane.
        self.config.wildcard_zone().is_none()
            && self
                .control_plane_down_since
                .is_some_and(|since| self.state.may_order_without_control_plane(since, self.env.clock.machine_time()))
    }

    async fn refresh_renewal_suggestion(&mut self) {
        let now = self.env.clock.machine_time();
        let Some(certificate) = self.state.certificate.as_ref().filter(|certificate| now < certificate.renew_at) else {
            return;
        };
        if self.renewal_suggestion.obtained_at == certificate.obtained_at && now < self.renewal_suggestion.next_query_at
        {
            return;
        }

        let result =
            with_timeout(async { CaClient::new(&self.config, &self.env).await?.renewal_suggestion(certificate).await })
                .await;
        let (renew_at, next_query_at) = result.unwrap_or_else(|error| {
            tracing::warn!(error = format!("{error:#}"), "cannot get renewal information from the CA");
            (self.renewal_suggestion.renew_at_for(&self.state), now.plus(ACME_LOCAL_RETRY_DELAY_MAX))
        });
        self.renewal_suggestion = RenewalSuggestion { obtained_at: certificate.obtained_at, renew_at, next_query_at };
    }

    /// Places an order, unless another router has already started one. The order's success or failure is recorded in
    /// the shared state. An error is returned only for problems of this router, such as being unable to reach the CA.
    async fn renew(&mut self) -> anyhow::Result<()> {
        // Look up the account before recording an attempt. If this router cannot reach the CA, it then fails without
        // increasing the back-off that all routers share.
        let ca = CaClient::new(&self.config, &self.env).await?;
        let account = match with_timeout(ca.find_or_create_account(&self.keys)).await {
            Err(error) if ca.retry_at().is_none() => return Err(error),
            account => account,
        };

        if !self.try_start_order().await? {
            return Ok(());
        }

        let order_result =
            with_timeout(async { ca.order(&account?, self.state.certificate.as_ref(), &self.shared_store).await })
                .await;
        let now = self.env.clock.machine_time();
        match order_result {
            Ok(certificate) => {
                tracing::info!(names = ?self.config.names, "the CA has issued a certificate");
                self.state.record_success(certificate, now);
            }
            Err(error) => self.state.record_failure(
                format!("{error:#}").chars().take(ACME_ERROR_CHARS_MAX).collect(),
                ca.retry_at(),
                now,
            ),
        }

        let save_result = self.save().await;
        self.sync_with_shared_state().await;
        save_result
    }

    /// Durably records that an order is being attempted. Returns whether this router should place the order.
    async fn try_start_order(&mut self) -> anyhow::Result<bool> {
        let try_start = |state: &mut CertificateState| {
            let now = self.env.clock.machine_time();
            state
                .is_order_due(self.renewal_suggestion.renew_at_for(state), now)
                .then(|| state.start_order(now))
                .is_some()
        };

        match self.shared_store.update(&mut self.state, &self.env.rng, try_start).await {
            Ok(is_started) => Ok(is_started),
            Err(error) if self.may_order_without_control_plane() => {
                tracing::warn!(%error, "ordering a certificate without the control plane; other routers may order one \
                    too");
                let is_started = try_start(&mut self.state);
                self.save().await?;
                Ok(is_started)
            }
            Err(error) => {
                self.record_control_plane_outage(&error);
                Err(error)
            }
        }
    }
}

async fn with_timeout<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::time::timeout(ACME_TIMEOUT, work).await.context("timed out waiting for the CA")?
}
