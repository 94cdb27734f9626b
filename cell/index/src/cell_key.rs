//! Encrypts and decrypts secret access keys with the cell's key, using AES-256-GCM.
//!
//! The node that proposes a command encrypts the secret with a random nonce, and the state machine only stores the
//! result. The account and the access key id are authenticated as associated data, so a secret that is copied to
//! another access key cannot be decrypted.

use super::{keys, move_state::AccountSecret, record::Credential, secrets};
use aes_gcm::{
    Aes256Gcm, KeyInit, Nonce,
    aead::{Aead, Payload},
};
use bulkhead_model::{AccessKeyId, AccountId, restrictions::SecretFingerprint};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_service::{config::ConfigError, env::Rng, reload::Watched, secret_file::SecretFile};
use hmac::{Hmac, Mac as _};
use sha2::Sha256;
use std::path::Path;

/// The length of the nonce that precedes an encrypted secret.
const NONCE_BYTES: usize = 12;

const SEED_ASSOCIATED_DATA: &[u8] = b"seed of account secrets";

/// The length of the part of an account secret that a rekey keeps. It is the key of [`key_secret_fingerprint`], so all
/// copies of the account compute the same fingerprints, and a worker that reads them cannot test guesses.
const PERMANENT_SECRET_BYTES: usize = 16;

/// The length of a secret access key, as in AWS.
const SECRET_CHARACTERS: usize = 40;

/// Why a secret could not be decrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecryptError {
    #[error("the sealed secret is too short to hold a nonce")]
    TooShort,
    #[error("the sealed secret was not sealed for this access key with this cell's key")]
    AuthenticationFailed,
    #[error("the secret is not UTF-8")]
    NotUtf8,
}

/// The error for text that is not a valid cell key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a cell key must be 64 hex digits (32 bytes)")]
pub struct InvalidCellKey;

/// The cell's encryption key. All nodes of the cell have the same key.
///
/// After a rotation it is a list: the first key encrypts, all keys decrypt, and the last is the cell's original key.
#[derive(Clone)]
pub struct CellKey(Keys);

#[derive(Clone)]
enum Keys {
    Single(Box<Key>),
    List(Watched<Vec<Key>>),
}

#[derive(Clone)]
struct Key {
    bytes: [u8; 32],
    cipher: Aes256Gcm,
    /// The key from which the secrets of users' access keys are derived.
    derivation_key: [u8; 32],
}

impl Key {
    fn new(bytes: [u8; 32]) -> Self {
        Self { bytes, cipher: Aes256Gcm::new(&bytes.into()), derivation_key: hmac(&bytes, b"secrets of access keys") }
    }
}

impl std::fmt::Debug for CellKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("CellKey(<redacted>)")
    }
}

impl CellKey {
    /// Creates a key from its 32 bytes.
    pub fn new(bytes: [u8; 32]) -> Self {
        Self(Keys::Single(Box::new(Key::new(bytes))))
    }

    /// Reads the key file, and follows its later changes unless they would drop a key.
    ///
    /// # Errors
    /// Fails if the file cannot be read or is invalid.
    pub fn watch(file: &Path) -> Result<Self, ConfigError> {
        let parse = |text: &str, previous: Option<&Vec<Key>>| {
            let keys = SecretFile::parse(text)?.keys()?;
            let keeps_keys = previous.is_none_or(|previous| {
                previous.iter().all(|key| keys.contains(&key.bytes))
                    && previous.last().map(|key| &key.bytes) == keys.last()
            });
            if !keeps_keys {
                return Err("it must list every earlier key, and end with the cell's original key".into());
            }
            Ok(keys.into_iter().map(Key::new).collect())
        };
        Ok(Self(Keys::List(Watched::open(file, parse)?)))
    }

    fn with_keys<T>(&self, use_keys: impl FnOnce(&Key, &[Key]) -> T) -> T {
        match &self.0 {
            Keys::Single(key) => use_keys(key, std::slice::from_ref(key)),
            Keys::List(keys) => {
                let keys = keys.get();
                use_keys(&keys[0], &keys)
            }
        }
    }

    /// Returns the current key alone.
    pub fn current(&self) -> Self {
        self.with_keys(|current, _| Self::new(current.bytes))
    }

    /// Returns the bytes of all keys, starting with the current one.
    pub fn all_bytes(&self) -> Vec<[u8; 32]> {
        self.with_keys(|_, keys| keys.iter().map(|key| key.bytes).collect())
    }

    /// Returns the bytes of the cell's original key, for hashes that must stay the same.
    pub fn original_bytes(&self) -> [u8; 32] {
        self.with_keys(|current, keys| keys.last().unwrap_or(current).bytes)
    }

    pub fn has_been_rotated(&self) -> bool {
        self.with_keys(|_, keys| keys.len() > 1)
    }

    /// Parses a key from 64 hex digits, as in the key file.
    ///
    /// # Errors
    /// Fails if the text is not 64 hex digits.
    pub fn from_hex(text: &str) -> Result<Self, InvalidCellKey> {
        let mut bytes = [0; 32];
        hex::decode_to_slice(text.trim(), &mut bytes).map_err(|_| InvalidCellKey)?;
        Ok(Self::new(bytes))
    }

    /// Derives the secret of a user's access key. Within a cell, the secret depends only on the access key id, so every
    /// retry of a request that creates the access key returns the same secret.
    pub fn derive_user_key_secret(&self, key: &AccessKeyId) -> String {
        const ALPHABET: &[u8; 62] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789";
        let derivation_key = self.with_keys(|current, _| current.derivation_key);
        let bytes = (0..3_u8).flat_map(|part| hmac(&derivation_key, &[key.as_str().as_bytes(), &[part]].concat()));
        let bytes: Vec<u8> = bytes.collect();
        // Using two bytes per character keeps the bias between characters to about one in a thousand.
        let character =
            |pair: &[u8; 2]| char::from(ALPHABET[pair.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte)) % 62]);
        bytes.as_chunks().0.iter().take(SECRET_CHARACTERS).map(character).collect()
    }

    /// Returns the secret from which an account's session credentials and upload ids are derived. The secret moves with
    /// the account. If none is stored, it is derived from the cell's original key.
    ///
    /// # Errors
    /// Fails if the store cannot be read, or the stored secret cannot be decrypted.
    pub fn account_secret(&self, view: &dyn StateReader, account: AccountId) -> Result<[u8; 32], StoreError> {
        let Some(stored_secret) = keys::accounts::secret(account).get(view)? else {
            let derivation_key = self.with_keys(|current, keys| keys.last().unwrap_or(current).derivation_key);
            return Ok(derive_account_secret(&derivation_key, account));
        };
        let to_store_error =
            |error: DecryptError| StoreError::Corrupt { subject: "an account's secret", reason: error.to_string() };
        self.decrypt_account_secret(account, &stored_secret).map_err(to_store_error)
    }

    /// Returns the key that protects an account's sessions and share links.
    ///
    /// # Errors
    /// Fails like [`CellKey::account_secret`].
    pub fn session_key(&self, view: &dyn StateReader, account: AccountId) -> Result<Self, StoreError> {
        let secret = self.account_secret(view, account)?;
        let Some(rekey) = secrets::latest_rekey(view, account)? else { return Ok(Self::new(secret)) };
        let key = hmac(&secret, format!("sessions since {}", rekey.at.0).as_bytes());
        if rekey.account_secret_fingerprint == account_secret_fingerprint(&secret) {
            return Ok(Self::new(key));
        }

        // A failover or a restore has brought back an earlier secret. Add this cell's key, which the other cells that
        // know the secret do not have.
        Ok(Self::new(self.with_keys(|current, _| hmac(&current.derivation_key, &key))))
    }

    /// Returns a new random seed, encrypted. Stored as the secret of an account, it gives each account a different
    /// secret.
    pub fn new_account_secret_seed(&self, rng: &Rng) -> AccountSecret {
        let mut seed = [0; 32];
        rng.fill(&mut seed);
        AccountSecret(self.encrypt_bytes(rng, &seed, SEED_ASSOCIATED_DATA))
    }

    pub fn encrypt_account_secret(&self, rng: &Rng, account: AccountId, secret: &[u8; 32]) -> AccountSecret {
        AccountSecret(self.encrypt_bytes(rng, secret, account.to_string().as_bytes()))
    }

    /// # Errors
    /// Returns [`DecryptError`] if the secret was not encrypted for this account with this key.
    pub fn decrypt_account_secret(
        &self,
        account: AccountId,
        encrypted: &AccountSecret,
    ) -> Result<[u8; 32], DecryptError> {
        match self.decrypt_bytes(&encrypted.0, account.to_string().as_bytes()) {
            Ok(secret) => secret.try_into().map_err(|_| DecryptError::AuthenticationFailed),
            Err(_) => Ok(derive_account_secret(&self.decrypt_bytes(&encrypted.0, SEED_ASSOCIATED_DATA)?, account)),
        }
    }

    /// Encrypts the secret of an access key.
    pub fn encrypt_secret(&self, rng: &Rng, account: AccountId, key: &AccessKeyId, secret: &str) -> Credential {
        Credential {
            account,
            encrypted_secret: self.encrypt_bytes(rng, secret.as_bytes(), &access_key_associated_data(account, key)),
        }
    }

    /// Encrypts bytes. Decrypting them requires the same `associated_data`. Nonces are random, which is safe for up to
    /// 2³² messages under one key.
    pub fn encrypt_bytes(&self, rng: &Rng, bytes: &[u8], associated_data: &[u8]) -> Vec<u8> {
        let mut nonce = [0; NONCE_BYTES];
        rng.fill(&mut nonce);
        let payload = Payload { msg: bytes, aad: associated_data };
        let encrypted = self.with_keys(|current, _| current.cipher.encrypt(&Nonce::from(nonce), payload));
        let encrypted = encrypted.expect("the message is far below 64 GiB");
        [&nonce[..], &encrypted].concat()
    }

    /// Decrypts the output of [`CellKey::encrypt_bytes`].
    ///
    /// # Errors
    /// Returns [`DecryptError`] if the bytes were not encrypted with this key and this `associated_data`.
    pub fn decrypt_bytes(&self, encrypted: &[u8], associated_data: &[u8]) -> Result<Vec<u8>, DecryptError> {
        let (nonce, encrypted) = encrypted.split_first_chunk::<NONCE_BYTES>().ok_or(DecryptError::TooShort)?;
        let decrypt =
            |key: &Key| key.cipher.decrypt(&Nonce::from(*nonce), Payload { msg: encrypted, aad: associated_data }).ok();
        self.with_keys(|_, keys| keys.iter().find_map(decrypt)).ok_or(DecryptError::AuthenticationFailed)
    }

    /// Decrypts the secret of an access key.
    ///
    /// # Errors
    /// Returns [`DecryptError`] if the secret was not encrypted for this access key with this cell key.
    pub fn decrypt_secret(&self, key: &AccessKeyId, credential: &Credential) -> Result<String, DecryptError> {
        let secret =
            self.decrypt_bytes(&credential.encrypted_secret, &access_key_associated_data(credential.account, key))?;
        String::from_utf8(secret).map_err(|_| DecryptError::NotUtf8)
    }
}

/// Returns the account secret with which a rekey replaces `secret`.
pub fn next_account_secret(rng: &Rng, mut secret: [u8; 32]) -> [u8; 32] {
    rng.fill(&mut secret[PERMANENT_SECRET_BYTES..]);
    secret
}

pub fn account_secret_fingerprint(account_secret: &[u8; 32]) -> String {
    hex::encode(&hmac(account_secret, b"fingerprint")[..16])
}

/// Returns the fingerprint by which an account remembers the secret of an access key.
pub fn key_secret_fingerprint(account_secret: &[u8; 32], key_secret: &str) -> SecretFingerprint {
    hmac(&account_secret[..PERMANENT_SECRET_BYTES], format!("secret of an access key {key_secret}").as_bytes())
}

fn derive_account_secret(key: &[u8], account: AccountId) -> [u8; 32] {
    hmac(key, format!("secret of account {account}").as_bytes())
}

fn access_key_associated_data(account: AccountId, key: &AccessKeyId) -> Vec<u8> {
    format!("{account}/{key}").into_bytes()
}

fn hmac(key: &[u8], text: &[u8]) -> [u8; 32] {
    let mac = <Hmac<Sha256> as hmac::KeyInit>::new_from_slice(key).expect("HMAC takes keys of any length");
    mac.chain_update(text).finalize().into_bytes().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access_key_id(text: &str) -> AccessKeyId {
        text.parse().expect("the test's access key id is valid")
    }

    #[test]
    fn secret_decrypts_only_for_its_access_key_account_and_cell() {
        let cell_key = CellKey::new([7; 32]);
        let rng = Rng::from_seed(1);
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        let access_key = access_key_id("AAAAAAAAAAAAAAAAAAAA");
        let other_access_key = access_key_id("BBBBBBBBBBBBBBBBBBBB");
        let credential = cell_key.encrypt_secret(&rng, account, &access_key, "secret");
        assert_eq!(cell_key.decrypt_secret(&access_key, &credential), Ok("secret".to_owned()));
        assert!(!credential.encrypted_secret.windows(6).any(|window| window == b"secret"));
        assert_eq!(cell_key.decrypt_secret(&other_access_key, &credential), Err(DecryptError::AuthenticationFailed));
        assert_eq!(
            CellKey::new([8; 32]).decrypt_secret(&access_key, &credential),
            Err(DecryptError::AuthenticationFailed)
        );

        let other_account_credential =
            Credential { account: AccountId::new(AccountId::FIRST + 1).expect("in range"), ..credential };
        assert_eq!(
            cell_key.decrypt_secret(&access_key, &other_account_credential),
            Err(DecryptError::AuthenticationFailed)
        );
    }

    #[test]
    fn encrypting_same_secret_twice_gives_different_ciphertexts() {
        let cell_key = CellKey::new([7; 32]);
        let rng = Rng::from_seed(1);
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        let access_key = access_key_id("AAAAAAAAAAAAAAAAAAAA");
        assert_ne!(
            cell_key.encrypt_secret(&rng, account, &access_key, "s"),
            cell_key.encrypt_secret(&rng, account, &access_key, "s")
        );
    }

    #[test]
    fn cell_key_requires_64_hex_digits() {
        assert!(CellKey::from_hex(&"0f".repeat(32)).is_ok());
        assert!(CellKey::from_hex("0f").is_err());
    }

    #[test]
    fn user_key_secret_is_deterministic_and_unique() {
        let key = |random| AccessKeyId::for_user(AccountId::new(AccountId::FIRST).expect("in range"), random);
        let cell_key = CellKey::new([1; 32]);
        let other_cell_key = CellKey::new([2; 32]);
        let secret = cell_key.derive_user_key_secret(&key(1));
        assert!(secret.len() == 40 && secret.bytes().all(|byte| byte.is_ascii_alphanumeric()), "{secret}");
        assert_eq!(cell_key.derive_user_key_secret(&key(1)), secret);
        assert!(
            cell_key.derive_user_key_secret(&key(2)) != secret
                && other_cell_key.derive_user_key_secret(&key(1)) != secret
        );
    }
}
