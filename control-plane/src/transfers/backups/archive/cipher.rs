//! Derives backup keys and encrypts backup records with AES-256-GCM. Pure.

use bulkhead_moves::backup::BackupKey;
use bulkhead_service::env::Rng;
use bytes::Bytes;
use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hkdf::{HKDF_SHA256, Prk},
};

/// What encryption adds to a record: the nonce in front, and the tag behind.
pub const OVERHEAD: u64 = 12 + 16;

/// The key from the operator's key file. The keys of each chain are derived from it.
pub struct MasterKey(Prk);

impl MasterKey {
    pub fn parse(text: &str) -> Option<Self> {
        let mut bytes = [0; 32];
        hex::decode_to_slice(text.trim(), &mut bytes).ok()?;
        Some(Self(Prk::new_less_safe(HKDF_SHA256, &bytes)))
    }

    fn derive(&self, purpose: &str, input: &str) -> [u8; 32] {
        let (info, mut bytes) = ([purpose.as_bytes(), &[0], input.as_bytes()], [0; 32]);
        self.0.expand(&info, HKDF_SHA256).and_then(|derived| derived.fill(&mut bytes)).expect("the length of one hash");
        bytes
    }

    /// A fingerprint that identifies the key without revealing it.
    pub fn check(&self) -> String {
        hex::encode(&self.derive("check", "")[..8])
    }

    /// The keys of the chain at this path: for its files, and for the secrets in its pages.
    pub fn of_chain(&self, path: &str) -> (Cipher, BackupKey) {
        let key = UnboundKey::new(&AES_256_GCM, &self.derive("files", path)).expect("a key of 32 bytes");
        (Cipher(LessSafeKey::new(key)), BackupKey(self.derive("secrets", path)))
    }
}

/// Encrypts records. Each record's `place` is authenticated, so records cannot be swapped.
pub struct Cipher(LessSafeKey);

impl Cipher {
    /// Appends a record to `file`.
    pub fn seal(&self, rng: &Rng, place: &str, plain: &[u8], file: &mut Vec<u8>) {
        let mut nonce = [0; NONCE_LEN];
        rng.fill(&mut nonce);
        file.extend_from_slice(&nonce);
        let at = file.len();
        file.extend_from_slice(plain);
        let tag =
            self.0.seal_in_place_separate_tag(Nonce::assume_unique_for_key(nonce), Aad::from(place), &mut file[at..]);
        file.extend_from_slice(tag.expect("far below 64 GiB").as_ref());
    }

    pub fn open(&self, place: &str, sealed: &[u8]) -> Option<Bytes> {
        let (nonce, rest) = sealed.split_first_chunk()?;
        let mut bytes = rest.to_vec();
        let len = self.0.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(place), &mut bytes).ok()?.len();
        bytes.truncate(len);
        Some(bytes.into())
    }
}
