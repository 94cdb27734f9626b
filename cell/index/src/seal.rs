//! Encrypts secret access keys with the cell's key (AES-256-GCM), bound to their account and access key id.
//!
//! The proposer encrypts, with a random nonce; `apply` only stores. A secret copied to another access key does not decrypt.

use super::{keys, record::Credential, residence::AccountSecret};
use aes_gcm::{
    Aes256Gcm, KeyInit, Nonce,
    aead::{Aead, Payload},
};
use bulkhead_model::{AccessKeyId, AccountId};
use bulkhead_replica::{Reader, StoreError};
use bulkhead_service::env::Rng;
use hmac::{Hmac, Mac as _};
use sha2::Sha256;

/// Bytes of the nonce in front of a sealed secret.
const NONCE_BYTES: usize = 12;

/// Characters of a secret access key, as in AWS.
const SECRET_CHARACTERS: usize = 40;

/// Why a secret could not be decrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SealError {
    #[error("the sealed secret is too short to hold a nonce")]
    TooShort,
    #[error("the sealed secret was not sealed for this access key with this cell's key")]
    NotAuthentic,
    #[error("the secret is not UTF-8")]
    NotText,
}

/// The text is not a cell key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a cell key must be 64 hex digits (32 bytes)")]
pub struct InvalidCellKey;

/// The cell's encryption key. All nodes of the cell have the same, and it never leaves them.
#[derive(Clone)]
pub struct CellKey {
    cipher: Aes256Gcm,
    /// Makes the secrets of users' access keys.
    secrets: [u8; 32],
}

impl std::fmt::Debug for CellKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("CellKey(<redacted>)")
    }
}

impl CellKey {
    /// A key from its 32 bytes.
    pub fn new(bytes: [u8; 32]) -> Self {
        Self { cipher: Aes256Gcm::new(&bytes.into()), secrets: hmac(&bytes, b"secrets of access keys") }
    }

    /// A key from 64 hex digits, as in the key file.
    ///
    /// # Errors
    /// When it is anything else.
    pub fn from_hex(text: &str) -> Result<Self, InvalidCellKey> {
        let mut bytes = [0; 32];
        hex::decode_to_slice(text.trim(), &mut bytes).map_err(|_| InvalidCellKey)?;
        Ok(Self::new(bytes))
    }

    /// The secret of a user's access key. It depends on the key's id only, so that all tries of a request that creates one return the same.
    pub fn secret_of(&self, key: &AccessKeyId) -> String {
        const ALPHABET: &[u8; 62] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789";
        let bytes = (0..3_u8).flat_map(|part| hmac(&self.secrets, &[key.as_str().as_bytes(), &[part]].concat()));
        let bytes: Vec<u8> = bytes.collect();
        // Two bytes for each character make all characters equally likely, but for one in a thousand.
        let character =
            |pair: &[u8]| char::from(ALPHABET[pair.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte)) % 62]);
        bytes.chunks_exact(2).take(SECRET_CHARACTERS).map(character).collect()
    }

    /// The secret from which the sessions and upload ids of an account are made. It is derived from the key of the account's first cell, and moves with it.
    ///
    /// # Errors
    /// When the store cannot be read, or the stored secret does not open.
    pub fn of_account(&self, view: &dyn Reader, account: AccountId) -> Result<[u8; 32], StoreError> {
        let Some(stored) = keys::accounts::secret(account).get(view)? else {
            return Ok(hmac(&self.secrets, format!("secret of account {account}").as_bytes()));
        };
        let corrupt = |error: SealError| StoreError::Corrupt { what: "an account's secret", why: error.to_string() };
        self.open_account(account, &stored).map_err(corrupt)
    }

    pub fn seal_account(&self, rng: &Rng, account: AccountId, secret: &[u8; 32]) -> AccountSecret {
        AccountSecret(self.seal_bytes(rng, secret, account.to_string().as_bytes()))
    }

    /// # Errors
    /// [`SealError`], when the secret was not sealed for this account with this key.
    pub fn open_account(&self, account: AccountId, sealed: &AccountSecret) -> Result<[u8; 32], SealError> {
        self.open_bytes(&sealed.0, account.to_string().as_bytes())?.try_into().map_err(|_| SealError::NotAuthentic)
    }

    /// Encrypts a secret.
    pub fn seal(&self, rng: &Rng, account: AccountId, key: &AccessKeyId, secret: &str) -> Credential {
        Credential { account, sealed_secret: self.seal_bytes(rng, secret.as_bytes(), &bound_to(account, key)) }
    }

    /// Encrypts bytes. Only who names the same `bound` can decrypt them. Nonces are random, which is safe for up to 2³² messages under one key.
    pub fn seal_bytes(&self, rng: &Rng, bytes: &[u8], bound: &[u8]) -> Vec<u8> {
        let mut nonce = [0; NONCE_BYTES];
        rng.fill(&mut nonce);
        let payload = Payload { msg: bytes, aad: bound };
        let sealed = self.cipher.encrypt(&Nonce::from(nonce), payload).expect("the message is far below 64 GiB");
        [&nonce[..], &sealed].concat()
    }

    /// Decrypts what [`CellKey::seal_bytes`] has encrypted.
    ///
    /// # Errors
    /// [`SealError`], when the bytes were not sealed with this key and this `bound`.
    pub fn open_bytes(&self, sealed: &[u8], bound: &[u8]) -> Result<Vec<u8>, SealError> {
        let (nonce, sealed) = sealed.split_first_chunk::<NONCE_BYTES>().ok_or(SealError::TooShort)?;
        let payload = Payload { msg: sealed, aad: bound };
        self.cipher.decrypt(&Nonce::from(*nonce), payload).map_err(|_| SealError::NotAuthentic)
    }

    /// Decrypts the secret of an access key.
    ///
    /// # Errors
    /// [`SealError`], when the record was not sealed for this access key with this key.
    pub fn open(&self, key: &AccessKeyId, credential: &Credential) -> Result<String, SealError> {
        let secret = self.open_bytes(&credential.sealed_secret, &bound_to(credential.account, key))?;
        String::from_utf8(secret).map_err(|_| SealError::NotText)
    }
}

fn bound_to(account: AccountId, key: &AccessKeyId) -> Vec<u8> {
    format!("{account}/{key}").into_bytes()
}

fn hmac(key: &[u8], text: &[u8]) -> [u8; 32] {
    let mac = <Hmac<Sha256> as hmac::KeyInit>::new_from_slice(key).expect("HMAC takes keys of any length");
    mac.chain_update(text).finalize().into_bytes().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(text: &str) -> AccessKeyId {
        text.parse().expect("twenty characters")
    }

    #[test]
    fn a_sealed_secret_opens_only_for_its_own_access_key_account_and_cell() {
        let cell = CellKey::new([7; 32]);
        let rng = Rng::from_seed(1);
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        let mine = key("AAAAAAAAAAAAAAAAAAAA");
        let other = key("BBBBBBBBBBBBBBBBBBBB");
        let sealed = cell.seal(&rng, account, &mine, "secret");
        assert_eq!(cell.open(&mine, &sealed), Ok("secret".to_owned()));
        assert!(!sealed.sealed_secret.windows(6).any(|window| window == b"secret"));
        assert_eq!(cell.open(&other, &sealed), Err(SealError::NotAuthentic));
        assert_eq!(CellKey::new([8; 32]).open(&mine, &sealed), Err(SealError::NotAuthentic));
        let elsewhere = Credential { account: AccountId::new(AccountId::FIRST + 1).expect("in range"), ..sealed };
        assert_eq!(cell.open(&mine, &elsewhere), Err(SealError::NotAuthentic));
    }

    #[test]
    fn two_seals_of_one_secret_differ() {
        let cell = CellKey::new([7; 32]);
        let rng = Rng::from_seed(1);
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        let mine = key("AAAAAAAAAAAAAAAAAAAA");
        assert_ne!(cell.seal(&rng, account, &mine, "s"), cell.seal(&rng, account, &mine, "s"));
    }

    #[test]
    fn a_cell_key_is_64_hex_digits() {
        assert!(CellKey::from_hex(&"0f".repeat(32)).is_ok());
        assert!(CellKey::from_hex("0f").is_err());
    }

    #[test]
    fn the_secret_of_a_users_key_is_always_the_same_and_no_others() {
        let key = |random| AccessKeyId::of_user(AccountId::new(AccountId::FIRST).expect("in range"), random);
        let cell = CellKey::new([1; 32]);
        let other = CellKey::new([2; 32]);
        let secret = cell.secret_of(&key(1));
        assert!(secret.len() == 40 && secret.bytes().all(|byte| byte.is_ascii_alphanumeric()), "{secret}");
        assert_eq!(cell.secret_of(&key(1)), secret);
        assert!(cell.secret_of(&key(2)) != secret && other.secret_of(&key(1)) != secret);
    }
}
