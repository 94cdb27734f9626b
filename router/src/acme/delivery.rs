//! Passes the wildcard certificate of account names from the routers, which obtain it, to the cell endpoints.
//!
//! A node gets only that certificate and its key, and never the ACME account key. It saves them, so that it can start
//! without routers. Until it has them, it serves a placeholder that covers no real name.

use super::{
    local_store::{read_if_exists, self_signed_pem, write_if_changed},
    state::IssuedCertificate,
};
use crate::limits::{
    ACCOUNT_CERTIFICATE_INITIAL_POLL_INTERVAL, ACCOUNT_CERTIFICATE_PLACEHOLDER_VALIDITY,
    ACCOUNT_CERTIFICATE_POLL_INTERVAL, ACCOUNT_CERTIFICATE_TIMEOUT,
};
use crate::routing::SharedRoutingTable;
use anyhow::Context as _;
use axum::{Json, response::IntoResponse as _, routing::get};
use bulkhead_model::{Timestamp, api::endpoint::PLACEHOLDER_CERTIFICATE_NAME};
use bulkhead_service::{
    Env,
    access::MachineCaller,
    auth::{self, Token},
    client::Client,
    listed,
    tls::{PublicTls, TlsFiles, TransportSecurity},
};
use http::{Method, request::Parts};
use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio::sync::watch;

const PATH: &str = "/account-certificate";

/// The route for a router's admin listener. It returns the certificate and its key in PEM, or null if there is none.
/// With mutual TLS, the machine token is not enough, because DNS servers also have it.
pub fn routes(
    pem: watch::Receiver<Option<String>>,
    table: Arc<SharedRoutingTable>,
    token: Token,
    transport: &TransportSecurity,
) -> axum::Router {
    let accepts_token = transport.mutual_tls().is_none();
    let get_pem = async move |head: Parts| {
        // A cell that was written off or removed is no longer in the routing table.
        let caller = head.extensions.get::<MachineCaller>();
        let is_in_fleet =
            caller.is_some_and(|caller| table.snapshot().cells.keys().any(|cell| caller.may_act_for(cell)));
        if is_in_fleet || (accepts_token && token.is_presented_in(&head.headers)) {
            Json(pem.borrow().clone()).into_response()
        } else {
            auth::unauthorized()
        }
    };
    axum::Router::new().route(listed!(PATH), get(get_pem))
}

/// Whether an endpoint has yet to receive its first certificate of account names, and has no other wildcard.
pub fn serves_placeholder(tls: &PublicTls) -> bool {
    let names = tls.dns_names();
    names.iter().any(|name| name == PLACEHOLDER_CERTIFICATE_NAME) && !names.iter().any(|name| name.starts_with("*."))
}

/// A node's copy of the certificate of account names.
pub struct AccountCertificate {
    env: Env,
    file: PathBuf,
    /// `None` while the file holds the placeholder.
    current: Option<IssuedCertificate>,
}

impl AccountCertificate {
    /// Reads the saved certificate. Writes the placeholder if there is none, or if it is damaged.
    ///
    /// # Errors
    /// Fails if the file cannot be read or written.
    pub fn open(data_dir: &Path, env: Env) -> anyhow::Result<Self> {
        let file = data_dir.join("account-certificate.pem");
        let current = read_if_exists(&file)?.and_then(|pem| IssuedCertificate::parse(pem).ok());
        let current =
            current.filter(|saved| saved.leaf().is_ok_and(|leaf| leaf.dns_names() != [PLACEHOLDER_CERTIFICATE_NAME]));
        if current.is_none() {
            let expires_at = env.clock.machine_time().plus(ACCOUNT_CERTIFICATE_PLACEHOLDER_VALIDITY);
            write_if_changed(&file, &self_signed_pem(vec![PLACEHOLDER_CERTIFICATE_NAME.into()], expires_at)?)?;
        }
        Ok(Self { env, file, current })
    }

    pub fn tls_files(&self) -> TlsFiles {
        TlsFiles { certificate: self.file.clone(), key: self.file.clone() }
    }

    /// Polls one of the routers, whose admin addresses `routers` returns, and saves each new certificate. Changes to
    /// the next router after an error or a certificate that is due for renewal.
    pub async fn keep_updated(mut self, client: Client, routers: impl Fn() -> Vec<SocketAddr> + Send) {
        let mut position = usize::try_from(self.env.rng.below(1 << 16)).unwrap_or(0);
        let mut was_failing = false;
        loop {
            let routers = routers();
            if let Some(index) = position.checked_rem(routers.len()) {
                let router = routers[index];
                let result = self.fetch(&client, router).await;
                if let Err(error) = &result
                    && !was_failing
                {
                    tracing::warn!(%router, error = format!("{error:#}"), "cannot fetch the account certificate");
                }
                was_failing = result.is_err();
                position += usize::from(!result.is_ok_and(|renew_at| self.env.clock.machine_time() < renew_at));
            }

            let interval = match self.current {
                Some(_) => ACCOUNT_CERTIFICATE_POLL_INTERVAL,
                None => ACCOUNT_CERTIFICATE_INITIAL_POLL_INTERVAL,
            };
            self.env.clock.sleep_coarse(interval).await;
        }
    }

    /// Saves the router's certificate if it is newer. Returns the time at which that certificate is due for renewal.
    async fn fetch(&mut self, client: &Client, router: SocketAddr) -> anyhow::Result<Timestamp> {
        let pem: Option<String> =
            client.call_json(Method::GET, router, PATH, None::<&()>, ACCOUNT_CERTIFICATE_TIMEOUT).await?;
        let pem = pem.context("the router has none; check its log and s3_tls.acme.account_zone")?;
        let offered = IssuedCertificate::parse(pem)?;
        let renew_at = offered.renew_at;

        if self.current.as_ref().is_none_or(|current| replaces(&offered, current, self.env.clock.machine_time())) {
            let file = self.file.clone();
            let pem = offered.pem.clone();
            self.env.tasks.run_blocking_work(move || write_if_changed(&file, &pem)).await??;
            self.current = Some(offered);
        }
        Ok(renew_at)
    }
}

/// A router that has missed a renewal must not undo it, and a certificate from the future must not block renewals.
fn replaces(offered: &IssuedCertificate, current: &IssuedCertificate, now: Timestamp) -> bool {
    offered.pem != current.pem && (offered.obtained_at >= current.obtained_at || current.obtained_at > now)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_certificate_replaces_only_one_from_the_future() {
        let issued_at = |time: u64| IssuedCertificate {
            obtained_at: Timestamp(time),
            renew_at: Timestamp(time + 45),
            expires_at: Timestamp(time + 90),
            pem: time.to_string(),
        };
        for (offered, current, expected) in [(2, 1, true), (1, 1, false), (1, 2, false), (1, 99, true)] {
            assert_eq!(replaces(&issued_at(offered), &issued_at(current), Timestamp(10)), expected);
        }
    }
}
