//! The certificate for S3 clients from a CA that speaks ACME, such as Let's Encrypt.
//!
//! CAs limit duplicate certificates and failed validations, so routers share one certificate and one back-off. Each router polls the [`shared`]
//! state and keeps a [`saved`] copy, which [`bulkhead_service::tls::public`] follows. When an order is due, the router that first records an attempt
//! places the order.

mod account;
mod ca;
mod config;
pub(crate) mod responses;
mod saved;
mod shared;
mod state;

pub use config::{AcmeConfig, ExternalAccount};

use crate::{
    limits::{ACME_ERROR_CHARS_MAX, ACME_POLL, ACME_RETRY, ACME_RETRY_MAX, ACME_STOP_GRACE, ACME_TIMEOUT},
    routing::OwnFleet,
};
use account::AccountKeys;
use anyhow::Context as _;
use bulkhead_model::Timestamp;
use bulkhead_service::{Env, client::Endpoints, tls::TlsFiles};
use ca::Ca;
use saved::Saved;
use shared::Shared;
use state::{Backoff, State};
use std::{path::Path, sync::Arc};

/// Keeps one certificate valid.
pub struct Acme {
    env: Env,
    config: Arc<AcmeConfig>,
    keys: Arc<AccountKeys>,
    shared: Shared,
    saved: Saved,
    state: State,
    suggestion: Suggestion,
    /// Since when calls to the control plane have failed.
    alone_since: Option<Timestamp>,
    /// The back-off that was last logged.
    logged: Backoff,
}

/// The CA's renewal information for the certificate obtained at `of`.
#[derive(Default)]
struct Suggestion {
    of: Timestamp,
    renew_at: Option<Timestamp>,
    ask_at: Timestamp,
}

impl Suggestion {
    fn for_state(&self, state: &State) -> Option<Timestamp> {
        self.renew_at.filter(|_| state.issued.as_ref().is_some_and(|issued| issued.obtained_at == self.of))
    }
}

impl Acme {
    /// Reads the keys and the saved state. Needs neither the CA nor the control plane.
    ///
    /// # Errors
    /// When a key cannot be used, or a file cannot be read or written.
    pub fn open(
        config: &AcmeConfig,
        data: &Path,
        control_plane: Endpoints,
        fleet: Arc<OwnFleet>,
        env: Env,
    ) -> anyhow::Result<Self> {
        let keys = Arc::new(AccountKeys::read(config)?);
        let shared = Shared::new(config, &keys, control_plane, fleet);
        let (saved, state) = Saved::open(config, &shared.id, data, env.clock.machine())?;
        let config = Arc::new(config.clone());
        let suggestion = Suggestion::default();
        let logged = Backoff::default();
        Ok(Self { env, config, keys, shared, saved, state, suggestion, alone_since: None, logged })
    }

    pub fn files(&self) -> TlsFiles {
        TlsFiles { certificate: self.saved.pem.clone(), key: self.saved.pem.clone() }
    }

    /// The responses to the CA's challenges.
    pub fn challenges(&self) -> axum::Router {
        self.keys.challenges()
    }

    /// Follows the fleet's certificate and renews it whenever it is due, until the process stops.
    pub async fn run(mut self) {
        let stopping = self.env.tasks.stopping();
        let follow = async {
            let mut retry = ACME_RETRY;
            let mut retry_at = self.env.clock.now();
            while !stopping.is_cancelled() {
                let is_shared = self.sync().await;
                self.ask_for_suggestion().await;
                if !self.state.is_due(self.suggestion.for_state(&self.state), self.env.clock.machine()) {
                    // While an order is due, only a successful write ends an outage.
                    self.alone_since.take_if(|_| is_shared);
                    retry = ACME_RETRY;
                } else if (is_shared || self.may_order_alone())
                    && retry_at <= self.env.clock.now()
                    && let Err(error) = self.renew().await
                {
                    tracing::error!(error = format!("{error:#}"), ?retry, "this router cannot order a certificate");
                    retry_at = self.env.clock.now() + retry;
                    retry = (retry * 2).min(ACME_RETRY_MAX);
                }
                stopping.run_until_cancelled(self.env.clock.pause(ACME_POLL)).await;
            }
        };
        let grace = async {
            stopping.cancelled().await;
            tokio::time::sleep(ACME_STOP_GRACE).await;
        };
        tokio::select! {
            biased;
            () = follow => {}
            () = grace => {}
        }
    }

    /// Exchanges the state with the fleet and saves it. Returns whether the control plane responded.
    async fn sync(&mut self) -> bool {
        let updated = self.shared.update(&mut self.state, &self.env.rng, |_| true).await;
        if let Err(error) = &updated {
            self.note_outage(error);
        }
        if let Err(error) = self.save().await {
            tracing::error!(error = format!("{error:#}"), "cannot save the ACME certificate");
        }
        if let Some(error) = self.state.backoff.error.as_ref().filter(|_| self.logged != self.state.backoff) {
            let retry_in_seconds =
                self.state.backoff.until.seconds().saturating_sub(self.env.clock.machine().seconds());
            tracing::error!(%error, retry_in_seconds, "the CA did not issue a certificate");
            self.logged = self.state.backoff.clone();
        }
        updated.is_ok()
    }

    async fn save(&self) -> anyhow::Result<()> {
        let saved = self.saved.clone();
        let state = self.state.clone();
        self.env.tasks.blocking(move || saved.save(&state)).await?
    }

    fn note_outage(&mut self, error: &anyhow::Error) {
        if self.alone_since.is_none() {
            tracing::warn!(%error, "cannot share the ACME certificate through the control plane");
            self.alone_since = Some(self.env.clock.machine());
        }
    }

    fn may_order_alone(&self) -> bool {
        self.alone_since.is_some_and(|since| self.state.may_order_alone(since, self.env.clock.machine()))
    }

    async fn ask_for_suggestion(&mut self) {
        let now = self.env.clock.machine();
        let Some(issued) = self.state.issued.as_ref().filter(|issued| now < issued.renew_at) else { return };
        if self.suggestion.of == issued.obtained_at && now < self.suggestion.ask_at {
            return;
        }
        let asked = in_time(async { Ca::new(&self.config, &self.env).await?.suggestion(issued).await }).await;
        let (renew_at, ask_at) = asked.unwrap_or_else(|error| {
            tracing::warn!(error = format!("{error:#}"), "cannot get renewal information from the CA");
            (self.suggestion.for_state(&self.state), now.plus(ACME_RETRY_MAX))
        });
        self.suggestion = Suggestion { of: issued.obtained_at, renew_at, ask_at };
    }

    /// Places an order, unless another router does. The result of the order goes into the state; an error concerns only this router.
    async fn renew(&mut self) -> anyhow::Result<()> {
        // The account comes first, so that a router that cannot reach the CA does not use up the fleet's attempts.
        let ca = Ca::new(&self.config, &self.env).await?;
        let account = match in_time(ca.account(&self.keys)).await {
            Err(error) if ca.retry_at().is_none() => return Err(error),
            account => account,
        };
        if !self.begin_order().await? {
            return Ok(());
        }
        let ordered = in_time(async { ca.order(&account?, self.state.issued.as_ref()).await }).await;
        let now = self.env.clock.machine();
        match ordered {
            Ok(issued) => {
                tracing::info!(names = ?self.config.names, "the CA has issued a certificate");
                self.state.succeed(issued, now);
            }
            Err(error) => {
                self.state.fail(format!("{error:#}").chars().take(ACME_ERROR_CHARS_MAX).collect(), ca.retry_at(), now)
            }
        }
        let saved = self.save().await;
        self.sync().await;
        saved
    }

    /// Records an attempt durably. Returns whether this router is the one to order.
    async fn begin_order(&mut self) -> anyhow::Result<bool> {
        let begin = |state: &mut State| {
            let now = self.env.clock.machine();
            state.is_due(self.suggestion.for_state(state), now).then(|| state.begin(now)).is_some()
        };
        match self.shared.update(&mut self.state, &self.env.rng, begin).await {
            Ok(begun) => Ok(begun),
            Err(error) if self.may_order_alone() => {
                tracing::warn!(%error, "ordering a certificate without the control plane; other routers may order one too");
                let begun = begin(&mut self.state);
                self.save().await?;
                Ok(begun)
            }
            Err(error) => {
                self.note_outage(&error);
                Err(error)
            }
        }
    }
}

async fn in_time<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::time::timeout(ACME_TIMEOUT, work).await.context("timed out waiting for the CA")?
}
