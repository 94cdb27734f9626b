//! The content of a queue message (the body and attributes that its sender provides), and the encryption of that
//! content.

use crate::{OpError, encryption::UnwrappedAccountKey};
use bulkhead_cell_index::{
    cell_key::CellKey,
    format::{self, V14},
};
use bulkhead_service::env::Rng;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const SALT_BYTES: usize = 16;
/// The name of a message's group in [`MessageContent::system_attributes`].
pub const GROUP_ID_ATTRIBUTE: &str = "MessageGroupId";
/// The protocols of subscriptions. A published message has a system attribute with a protocol's name if subscribers
/// with that protocol get another text than the body. Such a message also records the protocol of each webhook, under
/// the id of its subscription, because a dead letter can outlive the subscription.
pub const PROTOCOLS: [&str; 3] = ["sqs", "https", "http"];

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageContent {
    pub body: String,
    pub attributes: BTreeMap<String, MessageAttribute>,
    /// The system attributes, by their names in SQS or SNS, such as `SenderId`, `AWSTraceHeader` and `Subject`.
    pub system_attributes: BTreeMap<String, String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageAttribute {
    /// `String`, `Number` or `Binary`, with an optional label after a dot.
    pub data_type: String,
    /// UTF-8, unless the type is `Binary`.
    pub value: Bytes,
}

bulkhead_raft_store::records! {
    V14;
    MessageContent => "the content of a message";
}

impl MessageContent {
    /// Encrypts the content. Each message uses a separate key, derived from a random salt, because an account can send
    /// more messages than one AES-GCM key may encrypt.
    pub fn encrypt(&self, rng: &Rng, key: &UnwrappedAccountKey) -> Bytes {
        let mut salt = [0; SALT_BYTES];
        rng.fill(&mut salt);
        [&salt[..], &cipher(key, &salt).encrypt_bytes(rng, &format::encode(self), &[])].concat().into()
    }

    /// # Errors
    /// Fails with [`OpError::Internal`] if the bytes are damaged.
    pub fn decrypt(ciphertext: &[u8], key: &UnwrappedAccountKey) -> Result<Self, OpError> {
        let plaintext =
            ciphertext.split_first_chunk().and_then(|(salt, rest)| cipher(key, salt).decrypt_bytes(rest, &[]).ok());
        let plaintext = plaintext
            .ok_or_else(|| OpError::Internal("a message cannot be decrypted with its account's key".into()))?;
        format::decode(&plaintext).map_err(|error| OpError::Internal(error.to_string()))
    }
}

fn cipher(key: &UnwrappedAccountKey, salt: &[u8; SALT_BYTES]) -> CellKey {
    CellKey::new(key.secret.derive_bytes("encrypts a message", salt))
}
