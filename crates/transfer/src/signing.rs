//! Authenticates what a transfer worker carries: chunks between two cells, and the contents of signed backup chains.
//!
//! A signature is a message authentication code (MAC) under a key that workers never get. Backups store signatures, so
//! the way in which they are computed must not change.

use crate::{
    backup::{BackupKey, BackupPage, Catalogue, CatalogueObject, parse_blob_id},
    call::{self, AccountDigests, Blob, Chunk},
};
use bulkhead_model::CellId;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Signs chunks. The receiver gets the signature in place of the chunk's checksum, so workers of any build pass it on.
/// Its 64 bits are enough, because only the receiving cell can test a guess.
#[derive(Clone, Copy)]
pub struct ChunkKey([u8; 32]);

impl ChunkKey {
    /// The key depends on the sender, because the two cells may use the same blob ids.
    pub fn new(shared_secret: &[u8; 32], sender: &CellId) -> Self {
        let material = [shared_secret, sender.as_str().as_bytes()].concat();
        Self(blake3::derive_key("Bulkhead: chunks between two cells", &material))
    }

    pub fn sign(&self, blob_and_index: (u128, u32), chunk: Chunk) -> Chunk {
        Chunk { checksum: self.signature(blob_and_index, &chunk), ..chunk }
    }

    pub fn is_authentic(&self, blob_and_index: (u128, u32), chunk: &Chunk) -> bool {
        chunk.checksum == self.signature(blob_and_index, chunk)
    }

    pub fn signature(&self, (blob, index): (u128, u32), chunk: &Chunk) -> u64 {
        let mut hasher = blake3::Hasher::new_keyed(&self.0);
        let mac = hasher.update(&chunk.bytes).update(&blob.to_be_bytes()).update(&index.to_be_bytes()).finalize();
        u64::from_be_bytes(*mac.as_bytes().first_chunk().expect("a hash has 32 bytes"))
    }
}

/// Returns the BLAKE3 hash of a message, shortened to 128 bits.
pub fn digest(message: &impl Serialize) -> u128 {
    shorten(&blake3::hash(&call::encode(message)))
}

pub(crate) fn mac(key: &[u8; 32], message: &impl Serialize) -> u128 {
    shorten(&blake3::keyed_hash(key, &call::encode(message)))
}

fn shorten(hash: &blake3::Hash) -> u128 {
    u128::from_be_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"))
}

/// The signatures of a backup's page (batch of metadata). They are stored in the page's header.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageSignatures {
    /// The export's position before and after the page. Signing them fixes the order of the pages.
    pub previous_position: Vec<u8>,
    pub position: Vec<u8>,
    /// A signature for each entry of each bucket in the catalogue, with which a single object can be restored.
    pub objects: Vec<Vec<u128>>,
    pub page: u128,
}

/// A backup's page with everything that a cell needs to authenticate it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedPage {
    pub rows: Bytes,
    pub inline_bodies: Vec<(u128, Bytes)>,
    pub previous_position: Vec<u8>,
    pub position: Vec<u8>,
    /// Stands for the parts of the page that a cell does not import.
    catalogue_digest: [u8; 32],
    signature: u128,
}

impl SignedPage {
    pub fn new(
        rows: Bytes,
        inline_bodies: Vec<(u128, Bytes)>,
        catalogue: &Catalogue,
        blobs: &[Blob],
        signatures: &PageSignatures,
    ) -> Self {
        Self {
            rows,
            inline_bodies,
            previous_position: signatures.previous_position.clone(),
            position: signatures.position.clone(),
            catalogue_digest: blake3::hash(&call::encode(&(catalogue, blobs, &signatures.objects))).into(),
            signature: signatures.page,
        }
    }
}

/// Signs the contents of one backup chain. Only the control plane and the cells that write or restore it have this key.
pub struct ChainKey([u8; 32]);

impl ChainKey {
    pub fn new(secrets_key: &BackupKey) -> Self {
        Self(blake3::derive_key("Bulkhead: signatures of a backup chain", &secrets_key.0))
    }

    pub fn chunk_key(&self) -> ChunkKey {
        ChunkKey(blake3::derive_key("Bulkhead: chunks of a backup chain", &self.0))
    }

    /// Returns `None` if the export has produced no rows.
    pub fn sign_page(&self, page: &BackupPage, previous_position: &[u8]) -> Option<PageSignatures> {
        let rows = page.exported.page.clone()?;
        let bodies: BTreeMap<_, _> = page.inline_bodies.iter().cloned().collect();

        let mut objects = Vec::new();
        for bucket in &page.catalogue.buckets {
            let sign = |(key, object): &(String, Option<CatalogueObject>)| {
                let Some(object) = object else { return 0 };
                let body = object.inline_blob_id.as_deref().and_then(parse_blob_id).and_then(|id| bodies.get(&id));
                self.object_signature(&bucket.name, key, object, body)
            };
            objects.push(bucket.objects.iter().map(sign).collect());
        }

        let position = page.exported.position.to_vec();
        let signatures = PageSignatures { previous_position: previous_position.to_vec(), position, objects, page: 0 };
        let unsigned = SignedPage::new(rows, page.inline_bodies.clone(), &page.catalogue, &page.blobs, &signatures);
        Some(PageSignatures { page: self.page_signature(&unsigned), ..signatures })
    }

    pub fn is_authentic(&self, page: &SignedPage) -> bool {
        page.signature == self.page_signature(page)
    }

    pub fn object_signature(&self, bucket: &str, key: &str, object: &CatalogueObject, body: Option<&Bytes>) -> u128 {
        self.sign(&("object", bucket, key, object, body))
    }

    /// Signs the statement that the pages up to `position` are a complete backup. `account_digest` stands for the
    /// control plane's record of the account.
    pub fn backup_signature(&self, account_digest: u128, position: &[u8], digests: &AccountDigests) -> u128 {
        self.sign(&("backup", account_digest, position, digests))
    }

    fn page_signature(&self, page: &SignedPage) -> u128 {
        let SignedPage { rows, inline_bodies, previous_position, position, catalogue_digest, signature: _ } = page;
        self.sign(&("page", rows, inline_bodies, previous_position, position, catalogue_digest))
    }

    fn sign(&self, message: &impl Serialize) -> u128 {
        mac(&self.0, message)
    }
}
