//! Derives secrets from the fleet key. Every node of the control plane has that key, so no node has to store or pass on
//! the secrets of cells. Stored data depends on the results, so the derivations must never change.

use bulkhead_model::CellId;
use bulkhead_service::{
    config::ConfigError,
    secret_file::{SecretFile, parse_key},
};
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;
use std::{fs, path::Path};

/// The fleet key, with the other values that it has during and after a rotation.
#[derive(Debug)]
pub struct FleetKey(SecretFile);

impl FleetKey {
    /// # Errors
    /// Fails unless the text has a current key, and only valid ones.
    pub fn parse(text: &str) -> Result<Self, String> {
        let file = SecretFile::parse(text.trim_start_matches('\u{feff}'))?;
        file.keys().map(|_| Self(file))
    }

    /// # Errors
    /// Fails like [`FleetKey::parse`], or if the file cannot be read.
    pub fn read(file: &Path) -> Result<Self, ConfigError> {
        let text = fs::read_to_string(file).map_err(|reason| ConfigError::Unreadable { file: file.into(), reason })?;
        Self::parse(&text).map_err(|reason| ConfigError::Malformed { file: file.into(), reason })
    }

    /// Returns the text of a cell's key file.
    pub fn cell_key(&self, cell: &CellId) -> String {
        self.derive(&cell_label(cell, "key")).to_text()
    }

    /// Returns the text of the file of a cell's `admin` or `peer` token.
    pub fn cell_token(&self, cell: &CellId, purpose: &str) -> String {
        self.token(&cell_label(cell, purpose))
    }

    /// Returns the text of the token file of a host's worker. It is derived from the digest of the host's own token and
    /// not from the host's name, because a removed host's name can be reused.
    pub fn worker_token(&self, host_token_digest: &str) -> String {
        self.token(&format!("bulkhead worker {host_token_digest}"))
    }

    /// Returns the keys of the hosts' configuration in the directory. The first one encrypts.
    pub fn host_config_keys(&self) -> Vec<[u8; 32]> {
        self.0.all().map(|key| hmac(key, "bulkhead host configuration")).collect()
    }

    /// Returns a keyed digest of `text` that no rotation changes.
    pub fn stable_digest(&self, cell: &CellId, text: &str) -> String {
        hex::encode(hmac(self.0.all().next_back().expect("a parsed file has a key"), &cell_label(cell, text)))
    }

    fn token(&self, label: &str) -> String {
        SecretFile { retired: Vec::new(), ..self.derive(label) }.to_text()
    }

    fn derive(&self, label: &str) -> SecretFile {
        let derive_all = |keys: &[String]| keys.iter().map(|key| hex::encode(hmac(key, label))).collect();
        SecretFile { accepted: derive_all(&self.0.accepted), retired: derive_all(&self.0.retired) }
    }
}

fn cell_label(cell: &CellId, purpose: &str) -> String {
    format!("bulkhead cell {cell} {purpose}")
}

fn hmac(key: &str, label: &str) -> [u8; 32] {
    let key = parse_key(key).expect("the keys were checked when the file was parsed");
    let mac = Hmac::<Sha256>::new_from_slice(&key).expect("HMAC takes keys of any length");
    mac.chain_update(label.as_bytes()).finalize().into_bytes().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cell_key_derivation_matches_released_builds() {
        let cell_key = FleetKey::parse(&"07".repeat(32)).expect("a key").cell_key(&"c1".parse().expect("a valid name"));
        assert_eq!(cell_key, "5019e6468f7e0c95ca9f89824bff01850d4692b3645e177c6d6aeb78e3ce7bb2");
    }
}
