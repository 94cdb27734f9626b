//! Encrypts and decrypts the bodies in which MinIO's admin API carries credentials. The key is derived from the
//! signer's secret key.
//!
//! ```text
//! salt (32 bytes) | algorithm (1) | nonce (8) | fragments (each up to 16 KiB, and a tag of 16 bytes)
//! ```
//!
//! A fragment's nonce ends with its number, which starts at 1. Its associated data is a byte that marks the last
//! fragment, followed by the tag of an empty message with the number 0.

use crate::error::{Code, Error};
use argon2::{Argon2, Block, Params, Version};
use bulkhead_cell_limits::minio_admin::{CONCURRENT_KEY_DERIVATIONS_MAX, KEY_DERIVATION_WAIT_MAX};
use bulkhead_cell_ops::OpError;
use bulkhead_service::Env;
use bytes::Bytes;
use ring::{
    aead::{AES_256_GCM, Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    pbkdf2,
};
use std::num::NonZeroU32;
use tokio::sync::Semaphore;

const SALT_BYTES: usize = 32;
const HEADER_BYTES: usize = SALT_BYTES + 1 + 8;
const FRAGMENT_BYTES: usize = 16 << 10;
const TAG_BYTES: usize = 16;

const ARGON2_AES_GCM: u8 = 0;
const ARGON2_CHACHA20_POLY1305: u8 = 1;
const PBKDF2_AES_GCM: u8 = 2;

const ARGON2_MEMORY_KIB: u32 = 64 << 10;
const ARGON2_PASSES: u32 = 1;
const ARGON2_LANES: u32 = 4;
const PBKDF2_ITERATIONS: NonZeroU32 = NonZeroU32::new(8192).expect("the number is not zero");

static KEY_DERIVATION_PERMITS: Semaphore = Semaphore::const_new(CONCURRENT_KEY_DERIVATIONS_MAX);

/// Decrypts the body of a request.
pub(super) async fn decrypt(env: &Env, secret: &str, body: Bytes) -> Result<Vec<u8>, Error> {
    let secret = secret.to_owned();
    run_with_permit(env, move || open(&secret, &body)).await?.ok_or_else(|| {
        let message = "The request body cannot be decrypted. Encrypt it with the secret key that signs the request, \
            as mc does.";
        Error::new(Code::InvalidRequest, message)
    })
}

/// Encrypts the body of a response. Uses PBKDF2, which all clients accept and which is much cheaper than Argon2. It
/// does not wait for a permit, because the call has already taken effect and the response may contain a new secret.
pub(super) async fn encrypt(env: &Env, secret: &str, plain: Vec<u8>) -> Result<Vec<u8>, Error> {
    let mut header = [0; HEADER_BYTES];
    env.rng.fill(&mut header);
    header[SALT_BYTES] = PBKDF2_AES_GCM;

    let secret = secret.to_owned();
    let sealed = env.tasks.run_blocking_work(move || seal(&secret, &header, &plain)).await.ok().flatten();
    sealed.ok_or_else(|| OpError::Internal("cannot encrypt a response of MinIO's admin API".into()).into())
}

async fn run_with_permit<T: Send + 'static>(env: &Env, work: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
    let Ok(Ok(permit)) = tokio::time::timeout(KEY_DERIVATION_WAIT_MAX, KEY_DERIVATION_PERMITS.acquire()).await else {
        let message = "Too many admin requests are in progress. Send fewer at a time.";
        return Err(Error::new(Code::SlowDown, message).with_retry_after(1));
    };

    // The work owns the permit, because it continues if the request is cancelled.
    let result = env.tasks.run_blocking_work(move || {
        let _permit = permit;
        work()
    });
    result.await.map_err(|error| OpError::Internal(error.to_string()).into())
}

fn open(secret: &str, body: &[u8]) -> Option<Vec<u8>> {
    let (header, sealed) = body.split_first_chunk::<HEADER_BYTES>().filter(|(_, sealed)| !sealed.is_empty())?;
    let cipher = Cipher::new(secret, header)?;
    let count = sealed.len().div_ceil(FRAGMENT_BYTES + TAG_BYTES);

    let mut plain = Vec::with_capacity(sealed.len());
    for (index, fragment) in sealed.chunks(FRAGMENT_BYTES + TAG_BYTES).enumerate() {
        let (nonce, associated_data) = cipher.fragment_parameters(index + 1, count)?;
        let mut buffer = fragment.to_vec();
        plain.extend_from_slice(cipher.key.open_in_place(nonce, associated_data, &mut buffer).ok()?);
    }
    Some(plain)
}

fn seal(secret: &str, header: &[u8; HEADER_BYTES], plain: &[u8]) -> Option<Vec<u8>> {
    let cipher = Cipher::new(secret, header)?;
    // An empty message has one empty fragment.
    let count = plain.len().div_ceil(FRAGMENT_BYTES).max(1);

    let mut body = header.to_vec();
    let mut fragments = plain.chunks(FRAGMENT_BYTES);
    for number in 1..=count {
        let (nonce, associated_data) = cipher.fragment_parameters(number, count)?;
        let mut buffer = fragments.next().unwrap_or_default().to_vec();
        cipher.key.seal_in_place_append_tag(nonce, associated_data, &mut buffer).ok()?;
        body.append(&mut buffer);
    }
    Some(body)
}

struct Cipher {
    key: LessSafeKey,
    /// The nonce with the number 0.
    first_nonce: [u8; NONCE_LEN],
    empty_message_tag: Vec<u8>,
}

impl Cipher {
    /// Derives the key. Returns `None` if the header has an unknown algorithm.
    fn new(secret: &str, header: &[u8; HEADER_BYTES]) -> Option<Self> {
        let salt = &header[..SALT_BYTES];
        let (algorithm, key_bytes) = match header[SALT_BYTES] {
            ARGON2_AES_GCM => (&AES_256_GCM, derive_with_argon2(secret, salt)?),
            ARGON2_CHACHA20_POLY1305 => (&CHACHA20_POLY1305, derive_with_argon2(secret, salt)?),
            PBKDF2_AES_GCM => (&AES_256_GCM, derive_with_pbkdf2(secret, salt)),
            _ => return None,
        };
        let key = LessSafeKey::new(UnboundKey::new(algorithm, &key_bytes).ok()?);

        let mut first_nonce = [0; NONCE_LEN];
        first_nonce[..8].copy_from_slice(&header[SALT_BYTES + 1..]);

        let mut empty_message_tag: Vec<u8> = Vec::new();
        let nonce = Nonce::assume_unique_for_key(first_nonce);
        key.seal_in_place_append_tag(nonce, Aad::empty(), &mut empty_message_tag).ok()?;
        Some(Self { key, first_nonce, empty_message_tag })
    }

    fn fragment_parameters(&self, number: usize, count: usize) -> Option<(Nonce, Aad<Vec<u8>>)> {
        let mut nonce = self.first_nonce;
        nonce[8..].copy_from_slice(&u32::try_from(number).ok()?.to_le_bytes());

        let mut associated_data: Vec<u8> = vec![if number == count { 0x80 } else { 0 }];
        associated_data.extend_from_slice(&self.empty_message_tag);
        Some((Nonce::assume_unique_for_key(nonce), Aad::from(associated_data)))
    }
}

fn derive_with_argon2(secret: &str, salt: &[u8]) -> Option<[u8; 32]> {
    let mut key = [0; 32];
    let params = Params::new(ARGON2_MEMORY_KIB, ARGON2_PASSES, ARGON2_LANES, Some(key.len())).ok()?;
    let memory = vec![Block::new(); params.block_count()];
    let hasher = Argon2::new(argon2::Algorithm::Argon2id, Version::V0x13, params);
    hasher.hash_password_into_with_memory(secret.as_bytes(), salt, &mut key, memory).ok()?;
    Some(key)
}

fn derive_with_pbkdf2(secret: &str, salt: &[u8]) -> [u8; 32] {
    let mut key = [0; 32];
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, PBKDF2_ITERATIONS, salt, secret.as_bytes(), &mut key);
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sent by `mc admin user add ALIAS alice alicesecret`.
    const BODY_FROM_MC: &str = "5d13ade3ef3f4301012ec18492a8c5e78fc2939651d3c421f19a012644e896c60067837c7c779bc5ef2aef\
        3c9b124b5aae64d2d7e97a68ef3df9a9a11a506670b115cd41c9c0ee116722b6a289c77765ff48fd8701c4ebfcdad03d5fc83d5e5ae0d0\
        308f3884c0";
    const SECRET: &str = "rootsecret123";

    #[test]
    fn body_from_mc_is_decrypted_only_with_its_secret() {
        let body = hex::decode(BODY_FROM_MC).expect("hex");

        assert_eq!(open(SECRET, &body), Some(br#"{"secretKey":"alicesecret","status":"enabled"}"#.to_vec()));
        assert_eq!(open("another secret", &body), None);
    }

    #[tokio::test]
    async fn messages_of_any_length_survive_a_round_trip() {
        let env = Env::for_tests(1);
        for length in [0, 1, FRAGMENT_BYTES, FRAGMENT_BYTES + 1, 2 * FRAGMENT_BYTES] {
            let plain = vec![7_u8; length];
            let body = encrypt(&env, SECRET, plain.clone()).await.expect("encrypted");
            assert_eq!(decrypt(&env, SECRET, body.into()).await.expect("decrypted"), plain);
        }
    }

    #[test]
    fn truncated_body_and_unknown_algorithm_are_rejected() {
        let mut body = seal(SECRET, &[PBKDF2_AES_GCM; HEADER_BYTES], &[7; FRAGMENT_BYTES + 1]).expect("encrypted");
        for length in [0, HEADER_BYTES, HEADER_BYTES + 1, HEADER_BYTES + FRAGMENT_BYTES + TAG_BYTES, body.len() - 1] {
            assert_eq!(open(SECRET, &body[..length]), None, "{length}");
        }

        body[SALT_BYTES] = 3;
        assert_eq!(open(SECRET, &body), None);
    }
}
