//! Encrypts records with AES-256-GCM. Backups and the directory store them, so the layout must not change.

use crate::env::Rng;
use bytes::Bytes;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

/// The bytes that encryption adds to a record: a leading nonce and a trailing tag.
pub const ENCRYPTION_OVERHEAD_BYTES: u64 = 12 + 16;

/// Encrypts records. Each record's `label` is authenticated, so records cannot be swapped.
#[derive(Debug)]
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

    pub fn encrypt(&self, rng: &Rng, label: &str, plaintext: &[u8]) -> Vec<u8> {
        let mut record = Vec::new();
        self.encrypt_into(rng, label, plaintext, &mut record);
        record
    }

    pub fn decrypt(&self, label: &str, record: &[u8]) -> Option<Bytes> {
        let (nonce, rest) = record.split_first_chunk()?;
        let mut bytes = rest.to_vec();
        let len = self.0.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(label), &mut bytes).ok()?.len();
        bytes.truncate(len);
        Some(bytes.into())
    }
}
