//! The router's local copy of the ACME state (the certificate, and the back-off between orders), which lets it start
//! while the control plane is down.
//!
//! `acme.json` holds the state. `acme.pem` holds the certificate that is served. The certificate of account
//! names has the files `acme-accounts.json` and `acme-accounts.pem`.

use super::{
    AcmeConfig,
    state::{CertificateState, IssuedCertificate},
};
use crate::limits::ACME_SELF_SIGNED_VALIDITY;
use anyhow::Context as _;
use bulkhead_model::Timestamp;
use bulkhead_service::{durable, durable_dir};
use rcgen::{CertificateParams, KeyPair};
use std::{
    fs, io,
    path::{Path, PathBuf},
    time::SystemTime,
};

#[derive(Clone)]
pub struct LocalStore {
    pub pem_file: PathBuf,
    json_file: PathBuf,
    /// Identifies the ACME account key, CA and host names. A saved state with a different id belongs to another
    /// configuration and is ignored.
    config_id: String,
    /// The fixed text at the start of the first line of `acme.pem`. The rest of that line is the renewal time, or 0 for
    /// a self-signed certificate.
    pem_header_prefix: String,
}

impl LocalStore {
    /// Reads the state, and writes a self-signed certificate if there is nothing else to serve.
    pub fn open(
        config: &AcmeConfig,
        config_id: &str,
        data_dir: &Path,
        now: Timestamp,
    ) -> anyhow::Result<(Self, CertificateState)> {
        let pem_header_prefix = format!("For {} from {}, renewed at ", config.names.join(" "), config.directory);
        let file_stem = if config.wildcard_zone().is_some() { "acme-accounts" } else { "acme" };
        let local_store = Self {
            pem_file: data_dir.join(format!("{file_stem}.pem")),
            json_file: data_dir.join(format!("{file_stem}.json")),
            config_id: config_id.to_owned(),
            pem_header_prefix,
        };

        let mut state = match read_if_exists(&local_store.json_file)?
            .map(|text| serde_json::from_str::<(String, CertificateState)>(&text))
        {
            Some(Ok((saved_id, state))) if saved_id == config_id => state,
            Some(Ok(_)) | None => CertificateState::default(),
            Some(Err(_)) => {
                tracing::error!(file = %local_store.json_file.display(), "ignoring a damaged ACME state");
                CertificateState::default()
            }
        };

        match read_if_exists(&local_store.pem_file)? {
            Some(text) => {
                let renew_at_and_pem =
                    text.strip_prefix(&local_store.pem_header_prefix).and_then(|rest| rest.split_once('\n'));
                if let Some((_, pem)) = renew_at_and_pem.filter(|(renew_at, _)| *renew_at != "0") {
                    let certificate = IssuedCertificate::parse(pem.to_owned())
                        .with_context(|| format!("{} is damaged; delete it", local_store.pem_file.display()))?;
                    state.certificate = state.certificate.max(Some(certificate));
                }
            }
            None if state.certificate.is_some() => local_store.save(&state)?,
            None => {
                durable_dir::create_durably(data_dir)?;
                let pem = self_signed_pem(config.names.clone(), now.plus(ACME_SELF_SIGNED_VALIDITY))?;
                write_if_changed(&local_store.pem_file, &format!("{}0\n{pem}", local_store.pem_header_prefix))?;
            }
        }

        Ok((local_store, state))
    }

    pub fn save(&self, state: &CertificateState) -> anyhow::Result<()> {
        write_if_changed(&self.json_file, &serde_json::to_string(&(&self.config_id, state))?)?;
        let Some(certificate) = &state.certificate else { return Ok(()) };
        write_if_changed(
            &self.pem_file,
            &format!("{}{}\n{}", self.pem_header_prefix, certificate.renew_at.0, certificate.pem),
        )
    }
}

/// Returns a self-signed certificate and its key, to serve until a real one arrives.
pub fn self_signed_pem(names: Vec<String>, expires_at: Timestamp) -> anyhow::Result<String> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut params = CertificateParams::new(names)?;
    params.not_after = SystemTime::from(expires_at).into();
    Ok(format!("{}\n{}", params.self_signed(&key)?.pem(), key.serialize_pem()))
}

pub fn read_if_exists(file: &Path) -> anyhow::Result<Option<String>> {
    match fs::read(file) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("{} cannot be read", file.display())),
    }
}

/// Replaces the file if its contents differ.
pub fn write_if_changed(file: &Path, text: &str) -> anyhow::Result<()> {
    if read_if_exists(file)?.as_deref() == Some(text) {
        return Ok(());
    }
    durable::replace(file, durable::PRIVATE_MODE, text.as_bytes())
        .with_context(|| format!("{} cannot be written", file.display()))
}
