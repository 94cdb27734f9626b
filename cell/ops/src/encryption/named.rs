//! The versions of named keys: secrets, each wrapped by the account's key and bound to the id of its key and its number.

use super::{NotAuthentic, OpenKey, Secret};
use bulkhead_cell_index::{encryption::NamedKeyId, named_key::NamedKey};
use bulkhead_service::env::Rng;

impl OpenKey {
    /// Gives a named key of the account its first or its next version.
    ///
    /// The first secret is random. Later ones are derived from it and the account's key, so that repeating a rotation
    /// that a recovery has lost gives the same secret again.
    pub fn add_version(&self, rng: &Rng, key: &mut NamedKey) {
        let label = bound(key.id, key.versions.len());
        let secret = match self.open_version(key, 0) {
            Ok(first) => self.secret.derive("rotation", first.derive("rotation", &label).bytes()),
            Err(NotAuthentic) => Secret::random(rng),
        };
        key.versions.push(self.secret.wrap(rng, &secret, &label).into());
    }

    /// Wraps all versions of a named key with this account key instead of `earlier`.
    ///
    /// # Errors
    /// When `earlier` does not open a version.
    pub fn rewrap_versions(&self, rng: &Rng, earlier: &Secret, key: &mut NamedKey) -> Result<(), NotAuthentic> {
        for (version, wrapped) in key.versions.iter_mut().enumerate() {
            let label = bound(key.id, version);
            *wrapped = self.secret.wrap(rng, &earlier.unwrap(wrapped, &label)?, &label).into();
        }
        Ok(())
    }

    /// The secret of a version of a named key.
    ///
    /// # Errors
    /// When the key has no such version, or its bytes were made for another account, key or version.
    pub fn open_version(&self, key: &NamedKey, version: u32) -> Result<Secret, NotAuthentic> {
        let version = usize::try_from(version).map_err(|_| NotAuthentic)?;
        self.secret.unwrap(key.versions.get(version).ok_or(NotAuthentic)?, &bound(key.id, version))
    }
}

/// Part of the stored format.
fn bound(key: NamedKeyId, version: usize) -> Vec<u8> {
    [&b"named key"[..], &key.0, &(version as u64).to_be_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_index::{
        encryption::AccountKeyId,
        testing::{account, named_keys::key},
    };

    fn account_key(byte: u8) -> OpenKey {
        OpenKey { account: account(1), id: AccountKeyId([byte; 8]), secret: Secret::new([byte; 32]) }
    }

    #[test]
    fn a_version_opens_only_in_its_own_place() {
        let rng = Rng::from_seed(1);
        let own = account_key(1);
        let mut named = NamedKey { versions: Vec::new(), ..key(1) };
        let open = |key: &NamedKey, version| own.open_version(key, version).map(|secret| *secret.bytes());
        own.add_version(&rng, &mut named);
        let first = open(&named, 0).expect("its own");
        own.add_version(&rng, &mut named);
        assert_eq!(open(&named, 0), Ok(first));
        assert_ne!(open(&named, 1).expect("its own"), first);
        assert!(open(&named, 2).is_err() && account_key(2).open_version(&named, 0).is_err());
        assert!(open(&NamedKey { id: key(2).id, ..named.clone() }, 0).is_err());
        named.versions.swap(0, 1);
        assert!(open(&named, 0).is_err() && open(&named, 1).is_err());
    }

    #[test]
    fn rewrapped_versions_keep_their_secrets() {
        let rng = Rng::from_seed(1);
        let [earlier, own] = [1, 2].map(account_key);
        let mut named = NamedKey { versions: Vec::new(), ..key(1) };
        earlier.add_version(&rng, &mut named);
        earlier.add_version(&rng, &mut named);
        let secret = *earlier.open_version(&named, 1).expect("its own").bytes();

        own.rewrap_versions(&rng, &earlier.secret, &mut named).expect("the earlier key opens them");

        assert_eq!(own.open_version(&named, 1).map(|secret| *secret.bytes()), Ok(secret));
    }

    #[test]
    fn a_stored_version_stays_readable() {
        const STORED: &str = "54743dc5e24d2a413b159584ac5e097fc1763ffa6abd3cba997f2a849db7\
                              ac416ca6dc8bc78fe297f473050d8e9e1d15378106b3f2ca38f0f577ea15";
        let named = NamedKey { versions: vec![hex::decode(STORED).expect("hex digits").into()], ..key(1) };
        assert!(account_key(1).open_version(&named, 0).is_ok());
    }
}
