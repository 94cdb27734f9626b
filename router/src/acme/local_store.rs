//! The router's local copy of the ACME state, which lets it start while the control plane is down.
//!
//! `acme.json` holds the state. `acme.pem` holds the certificate that is served, in the format that older builds also
//! read and write.

use super::{
    AcmeConfig,
    state::{CertificateState, IssuedCertificate},
};
use crate::limits::ACME_SELF_SIGNED_VALIDITY;
use anyhow::Context as _;
use bulkhead_model::Timestamp;
use bulkhead_service::{directory, durable};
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
    /// Identifies the account key, CA and host names. A saved state with a different id belongs to another
    /// configuration and is ignored.
    id: String,
    /// The start of the first line of `acme.pem`. The renewal time follows it, or 0 for a self-signed certificate.
    heading: String,
}

impl LocalStore {
    /// Reads the state, and writes a self-signed certificate if there is nothing else to serve.
    pub fn open(
        config: &AcmeConfig,
        id: &str,
        data_dir: &Path,
        now: Timestamp,
    ) -> anyhow::Result<(Self, CertificateState)> {
        let heading = format!("For {} from {}, renewed at ", config.names.join(" "), config.directory);
        let local_store = Self {
            pem_file: data_dir.join("acme.pem"),
            json_file: data_dir.join("acme.json"),
            id: id.to_owned(),
            heading,
        };

        let mut state =
            match read(&local_store.json_file)?.map(|text| serde_json::from_str::<(String, CertificateState)>(&text)) {
                Some(Ok((saved_id, state))) if saved_id == id => state,
                Some(Ok(_)) | None => CertificateState::default(),
                Some(Err(_)) => {
                    tracing::error!(file = %local_store.json_file.display(), "ignoring a damaged ACME state");
                    CertificateState::default()
                }
            };

        match read(&local_store.pem_file)? {
            Some(text) => {
                let heading_and_pem = text.strip_prefix(&local_store.heading).and_then(|rest| rest.split_once('\n'));
                if let Some((_, pem)) = heading_and_pem.filter(|(renew_at, _)| *renew_at != "0") {
                    let certificate = IssuedCertificate::parse(pem.to_owned())
                        .with_context(|| format!("{} is damaged; delete it", local_store.pem_file.display()))?;
                    state.certificate = state.certificate.max(Some(certificate));
                }
            }
            None if state.certificate.is_some() => local_store.save(&state)?,
            None => {
                directory::create_durably(data_dir)?;
                let key = KeyPair::generate()?;
                let mut params = CertificateParams::new(config.names.clone())?;
                params.not_after = SystemTime::from(now.plus(ACME_SELF_SIGNED_VALIDITY)).into();
                write(
                    &local_store.pem_file,
                    &format!("{}0\n{}\n{}", local_store.heading, params.self_signed(&key)?.pem(), key.serialize_pem()),
                )?;
            }
        }

        Ok((local_store, state))
    }

    pub fn save(&self, state: &CertificateState) -> anyhow::Result<()> {
        write(&self.json_file, &serde_json::to_string(&(&self.id, state))?)?;
        let Some(certificate) = &state.certificate else { return Ok(()) };
        write(&self.pem_file, &format!("{}{}\n{}", self.heading, certificate.renew_at.0, certificate.pem))
    }
}

fn read(file: &Path) -> anyhow::Result<Option<String>> {
    match fs::read(file) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("{} cannot be read", file.display())),
    }
}

/// Replaces the file if its contents differ.
fn write(file: &Path, text: &str) -> anyhow::Result<()> {
    if read(file)?.as_deref() == Some(text) {
        return Ok(());
    }
    durable::replace(file, durable::PRIVATE_MODE, text.as_bytes())
        .with_context(|| format!("{} cannot be written", file.display()))
}
