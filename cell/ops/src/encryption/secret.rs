//! Secret keys of 256 bits, and the keys and values that are derived from them (HKDF with SHA-256).

use super::DecryptionError;
use bulkhead_cell_index::cell_key::CellKey;
use bulkhead_service::env::Rng;
use ring::hkdf::{HKDF_SHA256, KeyType, Prk};
use std::{fmt, sync::Arc};

/// A secret key. Cheap to clone.
#[derive(Clone)]
pub struct Secret(Arc<Inner>);

struct Inner {
    bytes: [u8; 32],
    /// The same bytes as an HKDF pseudorandom key. They are uniformly random, so HKDF's extract step is skipped (RFC
    /// 5869, 3.3).
    hkdf_key: Prk,
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(<redacted>)")
    }
}

struct OutputLength(usize);

impl KeyType for OutputLength {
    fn len(&self) -> usize {
        self.0
    }
}

impl Secret {
    pub fn new(bytes: [u8; 32]) -> Self {
        Self(Arc::new(Inner { bytes, hkdf_key: Prk::new_less_safe(HKDF_SHA256, &bytes) }))
    }

    pub fn random(rng: &Rng) -> Self {
        let mut bytes = [0; 32];
        rng.fill(&mut bytes);
        Self::new(bytes)
    }

    pub(super) fn bytes(&self) -> &[u8; 32] {
        &self.0.bytes
    }

    /// Derives `N` bytes from this key, `purpose` and `input`. The result reveals none of the three. Each `purpose`
    /// string is part of the stored format and must never change.
    pub fn derive_bytes<const N: usize>(&self, purpose: &'static str, input: &[u8]) -> [u8; N] {
        let info = [purpose.as_bytes(), &[0], input];
        let mut bytes = [0; N];
        let derived = self.0.hkdf_key.expand(&info, OutputLength(N)).and_then(|derived| derived.fill(&mut bytes));
        derived.expect("the length is within HKDF's output limit");
        bytes
    }

    /// Derives another key, like [`Self::derive_bytes`].
    pub fn derive(&self, purpose: &'static str, input: &[u8]) -> Self {
        Self::new(self.derive_bytes(purpose, input))
    }

    /// Encrypts another key. Unwrapping it requires the same `associated_data`.
    pub fn wrap_key(&self, rng: &Rng, key: &Self, associated_data: &[u8]) -> Vec<u8> {
        self.wrapping_key().encrypt_bytes(rng, key.bytes(), associated_data)
    }

    /// # Errors
    /// Fails unless [`Secret::wrap_key`] produced these bytes with this key and this `associated_data`.
    pub fn unwrap_key(&self, wrapped: &[u8], associated_data: &[u8]) -> Result<Self, DecryptionError> {
        let bytes = self.wrapping_key().decrypt_bytes(wrapped, associated_data).map_err(|_| DecryptionError)?;
        Ok(Self::new(bytes.try_into().map_err(|_| DecryptionError)?))
    }

    fn wrapping_key(&self) -> CellKey {
        CellKey::new(self.derive_bytes("wraps keys", &[]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unwrap_requires_same_key_and_associated_data() {
        let rng = Rng::from_seed(1);
        let wrapping_key = Secret::new([1; 32]);
        let key = Secret::new([2; 32]);
        let wrapped = wrapping_key.wrap_key(&rng, &key, b"here");
        assert!(!wrapped.windows(4).any(|window| window == [2; 4]));
        assert_eq!(wrapping_key.unwrap_key(&wrapped, b"here").map(|key| *key.bytes()), Ok([2; 32]));
        assert!(wrapping_key.unwrap_key(&wrapped, b"there").is_err() && key.unwrap_key(&wrapped, b"here").is_err());
        assert_eq!(format!("{key:?}"), "Secret(<redacted>)");
    }
}
