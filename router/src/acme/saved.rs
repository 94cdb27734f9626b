//! The router's own copy of the state, with which it starts while the control plane is down.
//!
//! `acme.json` holds the state. `acme.pem` holds the certificate that is served, in the format that older builds also read and write.

use super::{
    AcmeConfig,
    state::{Issued, State},
};
use crate::limits::ACME_STAND_IN;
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
pub struct Saved {
    pub pem: PathBuf,
    json: PathBuf,
    /// A state that was saved with another id belongs to another configuration.
    id: String,
    /// The first line of `acme.pem`, without the time of the renewal. That time is 0 for a self-signed certificate.
    heading: String,
}

impl Saved {
    /// Reads the state, and writes a self-signed certificate if there is nothing else to serve.
    pub fn open(config: &AcmeConfig, id: &str, data: &Path, now: Timestamp) -> anyhow::Result<(Self, State)> {
        let heading = format!("For {} from {}, renewed at ", config.names.join(" "), config.directory);
        let saved = Self { pem: data.join("acme.pem"), json: data.join("acme.json"), id: id.to_owned(), heading };
        let mut state = match read(&saved.json)?.map(|text| serde_json::from_str::<(String, State)>(&text)) {
            Some(Ok((of, state))) if of == id => state,
            Some(Ok(_)) | None => State::default(),
            Some(Err(_)) => {
                tracing::error!(file = %saved.json.display(), "ignoring a damaged ACME state");
                State::default()
            }
        };
        match read(&saved.pem)? {
            Some(text) => {
                let served = text.strip_prefix(&saved.heading).and_then(|rest| rest.split_once('\n'));
                if let Some((_, pem)) = served.filter(|(renew_at, _)| *renew_at != "0") {
                    let issued = Issued::parse(pem.to_owned())
                        .with_context(|| format!("{} is damaged; delete it", saved.pem.display()))?;
                    state.issued = state.issued.max(Some(issued));
                }
            }
            None if state.issued.is_some() => saved.save(&state)?,
            None => {
                directory::make(data)?;
                let key = KeyPair::generate()?;
                let mut params = CertificateParams::new(config.names.clone())?;
                params.not_after = SystemTime::from(now.plus(ACME_STAND_IN)).into();
                write(
                    &saved.pem,
                    &format!("{}0\n{}\n{}", saved.heading, params.self_signed(&key)?.pem(), key.serialize_pem()),
                )?;
            }
        }
        Ok((saved, state))
    }

    pub fn save(&self, state: &State) -> anyhow::Result<()> {
        write(&self.json, &serde_json::to_string(&(&self.id, state))?)?;
        let Some(issued) = &state.issued else { return Ok(()) };
        write(&self.pem, &format!("{}{}\n{}", self.heading, issued.renew_at.0, issued.pem))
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
    durable::replace(file, durable::PRIVATE, text.as_bytes())
        .with_context(|| format!("{} cannot be written", file.display()))
}
