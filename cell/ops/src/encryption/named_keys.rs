//! Wraps and unwraps the versions of named keys (tenants' KMS keys). Each version is a secret that is wrapped by the
//! account's key and bound to its key id and version number.

use super::{DecryptionError, Secret, UnwrappedAccountKey};
use bulkhead_cell_index::{encryption::NamedKeyId, named_key::NamedKey};
use bulkhead_service::env::Rng;

impl UnwrappedAccountKey {
    /// Adds the first or next version to one of the account's named keys.
    ///
    /// The first version's secret is random. Later secrets are derived from that secret and the account's key. If a
    /// recovery from an older backup loses a rotation, rotating again therefore produces the same secret.
    pub fn add_named_key_version(&self, rng: &Rng, key: &mut NamedKey) {
        let associated_data = version_associated_data(key.id, key.wrapped_versions.len());
        let secret = match self.unwrap_named_key_version(key, 0) {
            Ok(first_secret) => {
                self.secret.derive("rotation", first_secret.derive("rotation", &associated_data).bytes())
            }
            Err(DecryptionError) => Secret::random(rng),
        };
        key.wrapped_versions.push(self.secret.wrap_key(rng, &secret, &associated_data).into());
    }

    /// Unwraps all versions of a named key with `previous_secret`, and wraps them again with this account key.
    ///
    /// # Errors
    /// Fails if `previous_secret` cannot unwrap a version.
    pub fn rewrap_versions(
        &self,
        rng: &Rng,
        previous_secret: &Secret,
        key: &mut NamedKey,
    ) -> Result<(), DecryptionError> {
        for (version, wrapped) in key.wrapped_versions.iter_mut().enumerate() {
            let associated_data = version_associated_data(key.id, version);
            *wrapped = self
                .secret
                .wrap_key(rng, &previous_secret.unwrap_key(wrapped, &associated_data)?, &associated_data)
                .into();
        }
        Ok(())
    }

    /// Returns the secret of a version of a named key.
    ///
    /// # Errors
    /// Fails if the key has no such version, or the version was wrapped for another account, key or version number.
    pub fn unwrap_named_key_version(&self, key: &NamedKey, version: u32) -> Result<Secret, DecryptionError> {
        let version = usize::try_from(version).map_err(|_| DecryptionError)?;
        self.secret.unwrap_key(
            key.wrapped_versions.get(version).ok_or(DecryptionError)?,
            &version_associated_data(key.id, version),
        )
    }
}

/// Returns the associated data that binds a wrapped secret to its key and version. It is part of the stored format.
fn version_associated_data(key: NamedKeyId, version: usize) -> Vec<u8> {
    [&b"named key"[..], &key.0, &(version as u64).to_be_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_index::encryption::AccountKeyId;
    use bulkhead_index_testing::{account, named_keys::test_named_key};

    fn account_key(byte: u8) -> UnwrappedAccountKey {
        UnwrappedAccountKey { account: account(1), id: AccountKeyId([byte; 8]), secret: Secret::new([byte; 32]) }
    }

    #[test]
    fn version_unwraps_only_for_its_account_key_and_number() {
        let rng = Rng::from_seed(1);
        let current_account_key = account_key(1);
        let mut named_key = NamedKey { wrapped_versions: Vec::new(), ..test_named_key(1) };
        let unwrap_version = |key: &NamedKey, version| {
            current_account_key.unwrap_named_key_version(key, version).map(|secret| *secret.bytes())
        };
        current_account_key.add_named_key_version(&rng, &mut named_key);

        let first_secret = unwrap_version(&named_key, 0).expect("the account key unwraps the version");
        current_account_key.add_named_key_version(&rng, &mut named_key);
        assert_eq!(unwrap_version(&named_key, 0), Ok(first_secret));
        assert_ne!(unwrap_version(&named_key, 1).expect("the account key unwraps the version"), first_secret);
        assert!(
            unwrap_version(&named_key, 2).is_err() && account_key(2).unwrap_named_key_version(&named_key, 0).is_err()
        );
        assert!(unwrap_version(&NamedKey { id: test_named_key(2).id, ..named_key.clone() }, 0).is_err());
        named_key.wrapped_versions.swap(0, 1);
        assert!(unwrap_version(&named_key, 0).is_err() && unwrap_version(&named_key, 1).is_err());
    }

    #[test]
    fn rewrapped_versions_keep_their_secrets() {
        let rng = Rng::from_seed(1);
        let [previous_account_key, current_account_key] = [1, 2].map(account_key);
        let mut named_key = NamedKey { wrapped_versions: Vec::new(), ..test_named_key(1) };
        previous_account_key.add_named_key_version(&rng, &mut named_key);
        previous_account_key.add_named_key_version(&rng, &mut named_key);
        let secret = *previous_account_key
            .unwrap_named_key_version(&named_key, 1)
            .expect("the account key unwraps the version")
            .bytes();

        current_account_key
            .rewrap_versions(&rng, &previous_account_key.secret, &mut named_key)
            .expect("the previous key unwraps all versions");

        assert_eq!(
            current_account_key.unwrap_named_key_version(&named_key, 1).map(|secret| *secret.bytes()),
            Ok(secret)
        );
    }

    #[test]
    fn stored_version_stays_readable() {
        const WRAPPED_VERSION_HEX: &str = "54743dc5e24d2a413b159584ac5e097fc1763ffa6abd3cba997f2a849db7\
                              ac416ca6dc8bc78fe297f473050d8e9e1d15378106b3f2ca38f0f577ea15";
        let named_key = NamedKey {
            wrapped_versions: vec![hex::decode(WRAPPED_VERSION_HEX).expect("hex digits").into()],
            ..test_named_key(1)
        };
        assert!(account_key(1).unwrap_named_key_version(&named_key, 0).is_ok());
    }
}
