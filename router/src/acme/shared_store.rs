//! The ACME state that all routers share (the TLS certificate, and the back-off between orders). It is a
//! compare-and-swap register in the directory, which is the control plane's database.
//!
//! The state is encrypted with a key derived from the ACME account key. Cells use the same machine token as routers,
//! but do not have the ACME account key, so they can neither read the certificate's private key nor substitute another
//! certificate.

use super::{AcmeConfig, account::AcmeAccountKeys, state::CertificateState};
use crate::{limits::ACME_SHARED_STATE_TIMEOUT, routing::FleetMembership};
use anyhow::Context as _;
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use bulkhead_model::api::control_plane::{AcmeState, DnsChallenge, ReplaceAcmeState};
use bulkhead_service::{cipher::RecordCipher, client::FailoverClient, env::Rng};
use http::{Method, StatusCode};
use ring::hmac;
use std::{collections::BTreeSet, sync::Arc};

pub struct SharedStore {
    /// The id under which the control plane stores the state. It is the same for all routers with the same ACME account
    /// key, CA and set of host names.
    pub id: String,
    cipher: RecordCipher,
    control_plane: FailoverClient,
    fleet_membership: Arc<FleetMembership>,
}

impl SharedStore {
    pub fn new(
        config: &AcmeConfig,
        keys: &AcmeAccountKeys,
        control_plane: FailoverClient,
        fleet_membership: Arc<FleetMembership>,
    ) -> Self {
        let names: BTreeSet<_> = config.names.iter().map(|name| name.to_ascii_lowercase()).collect();
        let ca_and_names = format!("{} {}", config.directory, Vec::from_iter(names).join(" "));
        let secret = hmac::Key::new(hmac::HMAC_SHA256, keys.pkcs8.secret_pkcs8_der());
        let derive = |purpose: &str| hmac::sign(&secret, format!("bulkhead acme {purpose} {ca_and_names}").as_bytes());
        let cipher = RecordCipher::new(derive("key").as_ref().try_into().expect("SHA-256 has 32 bytes"));
        Self { id: URL_SAFE_NO_PAD.encode(derive("id")), cipher, control_plane, fleet_membership }
    }

    /// Merges the shared state into `local`, applies `change`, and stores the result. Returns false without applying
    /// the change if `change` returns false or another router stored a state first.
    pub async fn update(
        &self,
        local: &mut CertificateState,
        rng: &Rng,
        change: impl FnOnce(&mut CertificateState) -> bool,
    ) -> anyhow::Result<bool> {
        self.fleet_membership.check_may_call_control_plane()?;
        let path = format!("/v1/acme/{}", self.id);
        let AcmeState { encrypted_state: stored_ciphertext } =
            self.control_plane.call_json_idempotent(Method::GET, &path, None::<&()>, ACME_SHARED_STATE_TIMEOUT).await?;
        let stored_state = match stored_ciphertext.as_deref().map(|encrypted| self.decrypt(encrypted)).transpose() {
            Err(error) if local.certificate.is_some() => {
                tracing::warn!(%error, "replacing the fleet's ACME state with this router's");
                CertificateState::default()
            }
            stored_state => stored_state?.unwrap_or_default(),
        };

        local.merge(stored_state.clone());
        let mut new_state = local.clone();
        if !change(&mut new_state) {
            return Ok(false);
        }

        if new_state != stored_state {
            let replace_request =
                ReplaceAcmeState { expected: stored_ciphertext, encrypted_state: self.encrypt(&new_state, rng)? };
            match self
                .control_plane
                .call_json_idempotent(Method::PUT, &path, Some(&replace_request), ACME_SHARED_STATE_TIMEOUT)
                .await
            {
                Ok(()) => {}
                Err(error) if error.status() == Some(StatusCode::CONFLICT) => return Ok(false),
                Err(error) => return Err(error.into()),
            }
        }

        *local = new_state;
        Ok(true)
    }

    /// Makes the DNS servers serve `value` at `_acme-challenge.ZONE`.
    pub async fn publish_dns_challenge(&self, zone: &str, value: String) -> anyhow::Result<()> {
        self.fleet_membership.check_may_call_control_plane()?;
        let challenge = DnsChallenge { zone: zone.to_owned(), value };
        self.control_plane
            .call_json_idempotent(Method::PUT, "/v1/dns/challenge", Some(&challenge), ACME_SHARED_STATE_TIMEOUT)
            .await
            .context("cannot publish the DNS challenge")
    }

    fn encrypt(&self, state: &CertificateState, rng: &Rng) -> anyhow::Result<String> {
        Ok(URL_SAFE_NO_PAD.encode(self.cipher.encrypt(rng, "", &serde_json::to_vec(state)?)))
    }

    fn decrypt(&self, encrypted: &str) -> anyhow::Result<CertificateState> {
        let state = URL_SAFE_NO_PAD.decode(encrypted).ok().and_then(|record| {
            let plaintext = self.cipher.decrypt("", &record)?;
            serde_json::from_slice::<CertificateState>(&plaintext).ok()
        });
        state.context("the ACME state in the directory is damaged, or was not written by a router")
    }
}
