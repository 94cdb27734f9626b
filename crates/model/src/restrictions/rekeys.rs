//! The restrictions behind `account rekey`: the account's latest rekey, and the secrets that its access keys have had.
//!
//! A rekey revokes every secret that was recorded before it. The record is a Bloom filter, so its size is bounded, and
//! it never forgets a secret. In exchange, it can mistake a new secret for an old one.

use super::{Restriction, RestrictionState, Restrictions};
use crate::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// With 256 shards of this size, one new secret in 500,000 is mistaken for an old one after 5,000 fingerprints, and one
/// in 400 after 20,000. A secret has up to three fingerprints.
const WORDS_PER_SHARD: usize = 32;
const BITS_PER_SECRET: usize = 6;

/// A keyed hash of the secret of an access key.
pub type SecretFingerprint = [u8; 32];

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Rekey {
    pub at: Timestamp,
    /// Identifies the account secret that this rekey has created.
    pub account_secret_fingerprint: String,
}

/// One shard of the filter.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SecretFilter {
    /// The time of the latest rekey that was known when the secrets were recorded. Any later rekey revokes them.
    known_rekey_at: Timestamp,
    shard: u8,
    words: Box<[u32; WORDS_PER_SHARD]>,
}

impl SecretFilter {
    pub fn new(fingerprint: SecretFingerprint, latest_rekey: Option<&Rekey>) -> Self {
        let mut words = Box::new([0; WORDS_PER_SHARD]);
        for position in fingerprint[1..].as_chunks::<2>().0.iter().take(BITS_PER_SECRET) {
            words[usize::from(position[0]) % WORDS_PER_SHARD] |= 1 << (position[1] % 32);
        }
        Self { known_rekey_at: latest_rekey.map(|rekey| rekey.at).unwrap_or_default(), shard: fingerprint[0], words }
    }

    fn includes(&self, other: &Self) -> bool {
        self.shard == other.shard && self.words.iter().zip(&*other.words).all(|(own, other)| own & other == *other)
    }
}

impl Restrictions {
    pub fn latest_rekey(&self) -> Option<&Rekey> {
        self.0.keys().rev().find_map(|restriction| match restriction {
            Restriction::Rekey(rekey) => Some(rekey),
            _ => None,
        })
    }

    /// Whether this fingerprint was recorded at any time.
    pub fn has_secret(&self, fingerprint: SecretFingerprint) -> bool {
        let secret = SecretFilter::new(fingerprint, None);
        self.0.keys().any(|entry| matches!(entry, Restriction::UsedKeySecrets(filter) if filter.includes(&secret)))
    }

    /// Whether an access key had this secret before the latest rekey.
    pub fn is_secret_revoked(&self, fingerprint: SecretFingerprint) -> bool {
        let secret = SecretFilter::new(fingerprint, self.latest_rekey());
        self.0.keys().any(|restriction| {
            matches!(restriction, Restriction::UsedKeySecrets(filter)
                if filter.known_rekey_at < secret.known_rekey_at && filter.includes(&secret))
        })
    }

    /// Keeps only the latest rekey, and for each shard one filter of revoked secrets and one of newer ones.
    pub(super) fn combine_rekey_entries(&mut self) {
        let latest = self.latest_rekey().cloned().unwrap_or_default();
        self.0.retain(|restriction, _| !matches!(restriction, Restriction::Rekey(rekey) if *rekey != latest));

        let mut shards = BTreeMap::<_, ([u32; WORDS_PER_SHARD], RestrictionState)>::new();
        self.0.retain(|restriction, state| {
            let Restriction::UsedKeySecrets(filter) = restriction else { return true };
            let is_revoked = filter.known_rekey_at < latest.at;
            let known_rekey_at = if is_revoked { Timestamp::default() } else { filter.known_rekey_at };

            let (words, combined_state) = shards.entry((known_rekey_at, filter.shard)).or_default();
            words.iter_mut().zip(&*filter.words).for_each(|(word, other)| *word |= other);
            *combined_state = (*state).max(*combined_state);
            false
        });

        for ((known_rekey_at, shard), (words, state)) in shards {
            let filter = SecretFilter { known_rekey_at, shard, words: words.into() };
            self.0.insert(Restriction::UsedKeySecrets(filter), state);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sha2::{Digest as _, Sha256};
    use std::ops::Range;

    fn fingerprint(secret: u32) -> SecretFingerprint {
        Sha256::digest(secret.to_be_bytes()).into()
    }

    fn with_secrets(restrictions: &Restrictions, secrets: Range<u32>) -> Restrictions {
        let mut added = Restrictions::default();
        for secret in secrets {
            let filter = SecretFilter::new(fingerprint(secret), restrictions.latest_rekey());
            added.impose(Restriction::UsedKeySecrets(filter), Timestamp(secret.into()));
        }
        restrictions.merge(&added)
    }

    fn rekeyed(restrictions: &Restrictions, at: u64) -> Restrictions {
        let mut added = Restrictions::default();
        added.impose(Restriction::Rekey(Rekey { at: Timestamp(at), ..Rekey::default() }), Timestamp(at));
        restrictions.merge(&added)
    }

    fn revoked(restrictions: &Restrictions, secrets: Range<u32>) -> Vec<u32> {
        secrets.filter(|secret| restrictions.is_secret_revoked(fingerprint(*secret))).collect()
    }

    #[test]
    fn rekey_revokes_the_secrets_of_every_copy_that_did_not_know_it() {
        let original = with_secrets(&Restrictions::default(), 0..1);
        assert!(revoked(&original, 0..4).is_empty());

        let current = with_secrets(&rekeyed(&original, 10), 1..2);
        let diverged = with_secrets(&original, 2..3);
        let merged = current.merge(&diverged);

        assert_eq!(merged, diverged.merge(&current));
        assert_eq!(revoked(&merged, 0..4), [0, 2]);
        assert_eq!(revoked(&rekeyed(&merged, 20), 0..4), [0, 1, 2]);
        assert!([current, diverged].iter().all(|copy| copy.newer_than(&merged).is_empty()), "copies must converge");
    }

    #[test]
    fn record_of_secrets_is_bounded_and_forgets_none() {
        let mut restrictions = Restrictions::default();
        for round in 0..5 {
            restrictions = rekeyed(&restrictions, u64::from(round) + 1);
            restrictions = with_secrets(&restrictions, round * 2_000..(round + 1) * 2_000);
        }

        assert!(restrictions.entries().count() <= 2 * 256 + 1);
        assert_eq!(revoked(&restrictions, 0..8_000).len(), 8_000);
        assert!(revoked(&restrictions, 8_000..12_000).len() <= 2);
    }
}
