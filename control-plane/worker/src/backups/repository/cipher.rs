//! Derives backup keys, and encrypts the *records* of which backup files consist (chunks, pages of metadata and
//! headers) with AES-256-GCM. Each *chain* (a full backup and its incremental backups) has its own keys. Performs no
//! I/O.

use bulkhead_service::{env::Rng, secret_file::SecretFile};
use bulkhead_transfer::backup::BackupKey;
use bytes::Bytes;
use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hkdf::{HKDF_SHA256, Prk},
};

/// The bytes that encryption adds to a record: a leading nonce and a trailing tag.
pub const ENCRYPTION_OVERHEAD_BYTES: u64 = 12 + 16;

/// Precedes the fingerprint of the master key in the name of a chain that does not use the original key.
const KEY_MARKER: &str = "-key";

/// A key from the operator's key file. The keys of each chain are derived from it.
pub struct MasterKey(Prk);

impl MasterKey {
    /// Parses a key file. It lists the current key first and the original key last.
    pub fn parse_all(text: &str) -> Option<Vec<Self>> {
        let keys = SecretFile::parse(text).and_then(|file| file.keys()).ok()?;
        Some(keys.iter().map(|bytes| Self(Prk::new_less_safe(HKDF_SHA256, bytes))).collect())
    }

    fn fingerprint(&self) -> String {
        hex::encode(&self.derive("check", "")[..8])
    }

    fn derive(&self, purpose: &str, input: &str) -> [u8; 32] {
        let info = [purpose.as_bytes(), &[0], input.as_bytes()];
        let mut bytes = [0; 32];
        self.0
            .expand(&info, HKDF_SHA256)
            .and_then(|derived| derived.fill(&mut bytes))
            .expect("HKDF can produce 32 bytes");
        bytes
    }
}

/// The keys of a backup target that are available to this process.
pub enum BackupKeys {
    /// The result of [`MasterKey::parse_all`], which is never empty.
    Master(Vec<MasterKey>),
    /// The key of a single chain. Workers get only this key.
    OneChain { fingerprint: String, file_key: [u8; 32] },
}

impl BackupKeys {
    /// Identifies the original master key without revealing it.
    pub fn fingerprint(&self) -> String {
        match self {
            Self::Master(keys) => keys[keys.len() - 1].fingerprint(),
            Self::OneChain { fingerprint, .. } => fingerprint.clone(),
        }
    }

    /// Returns the end of the name of a new chain, which identifies the current key.
    pub fn chain_name_suffix(&self) -> String {
        match self {
            Self::Master(keys) if keys.len() > 1 => format!("{KEY_MARKER}{}", keys[0].fingerprint()),
            Self::Master(_) | Self::OneChain { .. } => String::new(),
        }
    }

    /// Whether this process has the key of the chain at this path. The functions below require that.
    pub fn has_key_of(&self, path: &str) -> bool {
        match self {
            Self::Master(keys) => find_master_key(keys, path).is_some(),
            Self::OneChain { .. } => true,
        }
    }

    /// The key for the files of the chain at this path.
    pub fn file_key(&self, path: &str) -> [u8; 32] {
        match self {
            Self::Master(keys) => find_master_key(keys, path).unwrap_or(&keys[0]).derive("files", path),
            Self::OneChain { file_key, .. } => *file_key,
        }
    }

    /// The keys that files outside the chains may have, starting with the one for new files.
    pub fn all_file_keys(&self, path: &str) -> Vec<[u8; 32]> {
        match self {
            Self::Master(keys) => keys.iter().map(|key| key.derive("files", path)).collect(),
            Self::OneChain { file_key, .. } => vec![*file_key],
        }
    }

    /// The key with which a cell encrypts the account's secrets in the chain at this path. `None` without the master
    /// key.
    pub fn secrets_key(&self, path: &str) -> Option<BackupKey> {
        match self {
            Self::Master(keys) => Some(BackupKey(find_master_key(keys, path)?.derive("secrets", path))),
            Self::OneChain { .. } => None,
        }
    }
}

fn find_master_key<'k>(keys: &'k [MasterKey], path: &str) -> Option<&'k MasterKey> {
    match path.split_once(KEY_MARKER) {
        Some((_, rest)) => keys.iter().find(|key| rest.starts_with(&key.fingerprint())),
        None => keys.last(),
    }
}

/// Encrypts records. Each record's `label` is authenticated, so records cannot be swapped.
pub struct RecordCipher(LessSafeKey);

impl RecordCipher {
    pub fn new(key: &[u8; 32]) -> Self {
        Self(LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).expect("a key of 32 bytes")))
    }

    /// Appends a record to `file`.
    pub fn encrypt_into(&self, rng: &Rng, label: &str, plaintext: &[u8], file: &mut Vec<u8>) {
        let mut nonce = [0; NONCE_LEN];
        rng.fill(&mut nonce);
        file.extend_from_slice(&nonce);

        let start = file.len();
        file.extend_from_slice(plaintext);
        let tag = self.0.seal_in_place_separate_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::from(label),
            &mut file[start..],
        );

        file.extend_from_slice(tag.expect("a record is far below the AES-GCM limit of 64 GiB").as_ref());
    }

    pub fn decrypt(&self, label: &str, record: &[u8]) -> Option<Bytes> {
        let (nonce, rest) = record.split_first_chunk()?;
        let mut bytes = rest.to_vec();
        let len = self.0.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(label), &mut bytes).ok()?.len();
        bytes.truncate(len);
        Some(bytes.into())
    }
}
