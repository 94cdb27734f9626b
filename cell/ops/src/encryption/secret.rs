//! Secret keys of 256 bits, and the keys and values that are derived from them (HKDF with SHA-256).

use super::NotAuthentic;
use bulkhead_cell_index::seal::CellKey;
use bulkhead_service::env::Rng;
use ring::hkdf::{HKDF_SHA256, KeyType, Prk};
use std::{fmt, sync::Arc};

/// A secret key. Cheap to clone.
#[derive(Clone)]
pub struct Secret(Arc<Inner>);

struct Inner {
    bytes: [u8; 32],
    /// The same bytes, prepared for HKDF. They are uniformly random, so its step "extract" is not needed (RFC 5869, 3.3).
    prepared: Prk,
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(<redacted>)")
    }
}

struct Length(usize);

impl KeyType for Length {
    fn len(&self) -> usize {
        self.0
    }
}

impl Secret {
    pub fn new(bytes: [u8; 32]) -> Self {
        Self(Arc::new(Inner { bytes, prepared: Prk::new_less_safe(HKDF_SHA256, &bytes) }))
    }

    pub fn random(rng: &Rng) -> Self {
        let mut bytes = [0; 32];
        rng.fill(&mut bytes);
        Self::new(bytes)
    }

    pub(super) fn bytes(&self) -> &[u8; 32] {
        &self.0.bytes
    }

    /// Bytes that depend on this key, `purpose` and `input`, and reveal none of them. Each `purpose` is part of the stored format.
    pub fn derive_bytes<const N: usize>(&self, purpose: &'static str, input: &[u8]) -> [u8; N] {
        let info = [purpose.as_bytes(), &[0], input];
        let mut bytes = [0; N];
        let derived = self.0.prepared.expand(&info, Length(N)).and_then(|derived| derived.fill(&mut bytes));
        derived.expect("far fewer bytes than HKDF can give");
        bytes
    }

    /// Another key, derived in the same way.
    pub fn derive(&self, purpose: &'static str, input: &[u8]) -> Self {
        Self::new(self.derive_bytes(purpose, input))
    }

    /// Encrypts another key. Only who names the same `bound` can unwrap it.
    pub fn wrap(&self, rng: &Rng, key: &Self, bound: &[u8]) -> Vec<u8> {
        self.wrapper().seal_bytes(rng, key.bytes(), bound)
    }

    /// # Errors
    /// When [`Secret::wrap`] did not make these bytes with this key and this `bound`.
    pub fn unwrap(&self, wrapped: &[u8], bound: &[u8]) -> Result<Self, NotAuthentic> {
        let bytes = self.wrapper().open_bytes(wrapped, bound).map_err(|_| NotAuthentic)?;
        Ok(Self::new(bytes.try_into().map_err(|_| NotAuthentic)?))
    }

    fn wrapper(&self) -> CellKey {
        CellKey::new(self.derive_bytes("wraps keys", &[]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrapped_key_opens_only_with_its_wrapper_and_for_its_place() {
        let rng = Rng::from_seed(1);
        let wrapper = Secret::new([1; 32]);
        let key = Secret::new([2; 32]);
        let wrapped = wrapper.wrap(&rng, &key, b"here");
        assert!(!wrapped.windows(4).any(|window| window == [2; 4]));
        assert_eq!(wrapper.unwrap(&wrapped, b"here").map(|key| *key.bytes()), Ok([2; 32]));
        assert!(wrapper.unwrap(&wrapped, b"there").is_err() && key.unwrap(&wrapped, b"here").is_err());
        assert_eq!(format!("{key:?}"), "Secret(<redacted>)");
    }
}
