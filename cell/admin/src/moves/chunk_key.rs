//! Authenticates the chunks that a transfer worker carries from one cell to another.
//!
//! The MAC takes the place of the chunk's checksum, so workers of any build pass it on. Its 64 bits are enough, because
//! only the receiving cell can test a guess.

use bulkhead_model::CellId;
use bulkhead_transfer::call::Chunk;

#[derive(Clone, Copy)]
pub struct ChunkKey([u8; 32]);

impl ChunkKey {
    /// The key depends on the sender, because the two cells may use the same blob ids.
    pub fn new(shared_secret: &[u8; 32], sender: &CellId) -> Self {
        let material = [shared_secret, sender.as_str().as_bytes()].concat();
        Self(blake3::derive_key("Bulkhead: chunks between two cells", &material))
    }

    pub fn sign(&self, blob_and_index: (u128, u32), chunk: Chunk) -> Chunk {
        Chunk { checksum: self.mac(blob_and_index, &chunk), ..chunk }
    }

    pub fn is_authentic(&self, blob_and_index: (u128, u32), chunk: &Chunk) -> bool {
        chunk.checksum == self.mac(blob_and_index, chunk)
    }

    fn mac(&self, (blob, index): (u128, u32), chunk: &Chunk) -> u64 {
        let mut hasher = blake3::Hasher::new_keyed(&self.0);
        let mac = hasher.update(&chunk.bytes).update(&blob.to_be_bytes()).update(&index.to_be_bytes()).finalize();
        u64::from_be_bytes(*mac.as_bytes().first_chunk().expect("a hash has 32 bytes"))
    }
}
