//! SQS receipt handles: a [`Receipt`] followed by its MAC, in hex. The MAC's key depends only on the account's key and
//! on the queue, so a handle is valid on every node, and after the account has moved to another cell.

use super::sqs_error;
use crate::{OpError, encryption::UnwrappedAccountKey};
use bulkhead_cell_index::queue::{MessageId, Queue, command::Receipt};

pub struct ReceiptMacKey(pub [u8; 32]);

impl ReceiptMacKey {
    /// Derives the MAC key from the queue's name and creation time. The queue's id is not used, because PurgeQueue
    /// changes it, and a consumer must be able to delete a message that PurgeQueue has removed without getting an
    /// error.
    pub fn new(account_key: &UnwrappedAccountKey, queue: &Queue) -> Self {
        let queue_identity = [&queue.created_at.0.to_be_bytes(), queue.name.as_bytes()].concat();
        Self(account_key.secret.derive_bytes("authenticates receipt handles", &queue_identity))
    }

    pub fn encode_handle(&self, Receipt { message_number, message_id: id, receive_count }: Receipt) -> String {
        let mut bytes = [&message_number.to_be_bytes()[..], &id.0, &receive_count.to_be_bytes()].concat();
        let mac = blake3::keyed_hash(&self.0, &bytes);
        bytes.extend(mac.as_bytes());
        hex::encode(bytes)
    }

    pub fn decode_handle(&self, handle: &str) -> Result<Receipt, OpError> {
        let message =
            "The receipt handle is not valid for this queue. Use the ReceiptHandle that ReceiveMessage returned.";
        self.verify_and_decode(handle).ok_or_else(|| sqs_error("ReceiptHandleIsInvalid", message))
    }

    fn verify_and_decode(&self, handle: &str) -> Option<Receipt> {
        let bytes = hex::decode(handle).ok()?;
        let (fields, mac) = bytes.split_last_chunk::<{ blake3::OUT_LEN }>()?;
        let (message_number, rest) = fields.split_first_chunk()?;
        let (id, receive_count) = rest.split_first_chunk()?;
        let receipt = Receipt {
            message_number: u64::from_be_bytes(*message_number),
            message_id: MessageId(*id),
            receive_count: u32::from_be_bytes(receive_count.try_into().ok()?),
        };

        // This comparison takes constant time.
        (blake3::keyed_hash(&self.0, fields) == *mac).then_some(receipt)
    }
}
