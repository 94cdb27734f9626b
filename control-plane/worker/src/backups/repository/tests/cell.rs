//! A fake cell for backup tests. It has one bucket, whose objects have one chunk each.

use axum::{Router, extract::State, routing::post};
use bulkhead_model::{ClaimId, Epoch, Timestamp};
use bulkhead_service::env::Rng;
use bulkhead_transfer::{
    AccountPresence,
    backup::{
        BackupPage, Catalogue, CatalogueBlob, CatalogueBucket, CatalogueObject, FeedWitness, ObjectEncryptionKey,
        RestoreObject, RestoreObjectOutcome, format_blob_id, parse_blob_id,
    },
    call::{
        self, AccountDigests, AccountStatus, Blob, Call, Chunk, Digest, ExportedPage, ImportReceipt, TransferFailure,
    },
    chain_scan::{ChainScan, PassOutcome, ScanCall},
    damage::DamageCall,
    response::{self, FailureWithCode},
    signing::{self, ChainKey},
    terms::{ChainPurpose, JobTerms},
};
use bytes::Bytes;
use parking_lot::Mutex;
use serde::Serialize;
use std::{collections::BTreeMap, sync::Arc};

const SERVING_PRESENCE: AccountPresence = AccountPresence::Serving { epoch: Epoch(1) };
pub const OBJECT_BYTES: u32 = 1_000;

type Hook = Box<dyn FnOnce(&mut FakeCell) + Send>;

#[derive(Default)]
pub struct FakeCell {
    /// The object keys in write order. An object's blob id is its position in this list.
    pub keys: Vec<String>,
    /// The chunks that restores have sent, by the id of their blob.
    pub restored_chunks: BTreeMap<u64, Bytes>,
    /// The inline object bodies that are included in every exported page.
    pub inline_bodies: Vec<(u128, Bytes)>,
    /// The name of the change feed consumer for which the cell retains changes.
    pub feed_consumer: String,
    /// The number of pages (batches of metadata) that a restore has imported.
    pub imported_pages: u64,
    /// If set, the next call fails with this error.
    pub next_failure: Option<TransferFailure>,
    /// A hook that runs once, after the next page has been exported.
    pub after_page_hook: Option<Hook>,
    pub terms: Option<JobTerms>,
    /// Changes each page after it has been signed, as a worker could.
    pub alter_page: Option<fn(&mut BackupPage)>,
    pub alters_chunks: bool,
    pub scan: Option<ChainScan>,
    /// The responses to the next passes of a comparison, last first. After them, the digests are equal.
    pub pass_outcomes: Vec<PassOutcome>,
    /// The number of chunks that scans have sent.
    pub scanned_chunks: usize,
    /// Whether the cell runs release 0.1.0.
    pub lacks_witnesses: bool,
}

pub fn blob_content(blob: u64) -> Bytes {
    vec![u8::try_from(blob).expect("few objects"); OBJECT_BYTES as usize].into()
}

fn blob(id: u128) -> Blob {
    Blob { id, len: OBJECT_BYTES.into(), chunk_bytes: OBJECT_BYTES }
}

fn ok_response(response: impl Serialize) -> Bytes {
    call::encode(&Ok::<_, TransferFailure>(response))
}

pub fn routes(cell: Arc<Mutex<FakeCell>>) -> Router {
    Router::new().route("/admin/v1/accounts/{account}/move", post(handle)).with_state(cell)
}

async fn handle(State(cell): State<Arc<Mutex<FakeCell>>>, body: Bytes) -> Bytes {
    let mut cell = cell.lock();
    let call: Call = call::decode(&body).expect("a call");
    if let Some(failure) = cell.next_failure.take() {
        call::encode(&Err::<(), _>(failure))
    } else if let Call::ExportBackup(request) = call {
        if cell.lacks_witnesses {
            return response::encode::<()>(Err(FailureWithCode::unknown_call()));
        }
        let request = request.0;
        if request.witness.map_or(!request.position.is_empty(), |witness| witness != cell.witness(witness.feed_end)) {
            return call::encode(&Err::<(), _>(TransferFailure::Permanent("another history".into())));
        }
        let witness = cell.witness(cell.keys.len() as u64);
        call::encode(&cell.export(&request.feed_consumer, &request.position).map(|page| (page, witness)))
    } else if let Call::ExportBackupSealed { position, feed_consumer, .. } = call {
        call::encode(&cell.export(&feed_consumer, &position))
    } else if let Call::AddPermanentFeedConsumer { feed_consumer } = call {
        cell.feed_consumer = feed_consumer;
        ok_response(())
    } else if let Call::RestoreSealed { step, lost_blobs, .. } = call {
        if lost_blobs.is_empty() {
            return ok_response(ImportReceipt::NeedsChunks { import_id: 0, blobs: vec![blob(0)] });
        }
        cell.imported_pages = step;
        ok_response(ImportReceipt::Imported(cell.status()))
    } else if let Call::ReadChunk { blob, .. } = call {
        let chunk = Chunk::new(blob_content(u64::try_from(blob).expect("few objects")));
        let signature = cell.chain_key().map_or(0, |(key, _)| key.chunk_key().signature((blob, 0), &chunk));
        ok_response((if cell.alters_chunks { Chunk::new(blob_content(99)) } else { chunk }, signature))
    } else if let Call::Scan(call) = call {
        cell.handle_scan_call(call)
    } else if let Call::RestoreObject(request) = call {
        ok_response(restore(&request))
    } else if let Call::WriteChunk { import_id, chunk, .. } = call {
        cell.restored_chunks.insert(import_id, chunk.bytes);
        ok_response(())
    } else if let Call::Damage(DamageCall::FindInlineBodies { .. }) = call {
        call::encode(&Err::<(), _>(TransferFailure::Permanent("cannot search".into())))
    } else if let Call::Damage(DamageCall::ListAncestorChunks { .. }) = call {
        ok_response(Vec::<()>::new())
    } else if let Call::Damage(DamageCall::FindBlobsInPage { names, .. }) = call {
        ok_response(names.iter().map(|name| name.blob.parse().ok()).collect::<Vec<Option<u128>>>())
    } else if let Call::Damage(DamageCall::Write { .. }) = call {
        ok_response(())
    } else {
        assert!(matches!(call, Call::Status | Call::CommitImport { .. }), "{call:?}");
        ok_response(cell.status())
    }
}

/// Simulates the restore of an object. The object's key selects the outcome.
fn restore(request: &RestoreObject) -> RestoreObjectOutcome {
    let id = parse_blob_id(&request.object.blobs[0].id).expect("an id");
    match (request.key.as_str(), request.verify_cursor) {
        ("skipped", _) => RestoreObjectOutcome::Skipped("the cell's reason".into()),
        ("intact" | "damaged at its end", 0) => RestoreObjectOutcome::Intact { next: Some(4), bytes: 1 },
        ("intact", 4) => RestoreObjectOutcome::Intact { next: None, bytes: 1 },
        _ => RestoreObjectOutcome::Storing(ImportReceipt::NeedsChunks {
            import_id: u64::try_from(id).expect("few objects"),
            blobs: vec![blob(id)],
        }),
    }
}

impl FakeCell {
    fn witness(&self, feed_end: u64) -> FeedWitness {
        let keys = self.keys.get(..usize::try_from(feed_end).expect("few objects"));
        FeedWitness { feed_end, last_entry_hash: keys.map(|keys| signing::digest(&keys).to_be_bytes()) }
    }

    fn export(&mut self, feed_consumer: &str, position: &[u8]) -> Result<BackupPage, TransferFailure> {
        let page = self.sign(self.export_page(position.first().copied().unwrap_or(0)), position);
        let page = (feed_consumer == self.feed_consumer).then_some(page);
        if let Some(hook) = self.after_page_hook.take() {
            hook(self);
        }
        page.ok_or(TransferFailure::Permanent("too far behind".into()))
    }

    fn handle_scan_call(&mut self, call: ScanCall) -> Bytes {
        let scan = self.scan.as_mut().expect("a scan");
        match call {
            ScanCall::Start | ScanCall::StartComparison(_) | ScanCall::Finish { .. } => ok_response(()),
            ScanCall::Page(page) => call::encode(&scan.add_page(*page, &Rng::from_seed(1))),
            ScanCall::Chunk(sampled, chunk) => {
                self.scanned_chunks += 1;
                ok_response(scan.add_chunk(sampled, &chunk))
            }
            ScanCall::EndPass => {
                let outcome = self.pass_outcomes.pop().unwrap_or(PassOutcome::Equal);
                if outcome == PassOutcome::NeedsAnotherPass {
                    scan.start_next_pass();
                }
                ok_response(outcome)
            }
        }
    }

    /// Returns the key of a signed chain, and the digest of the account's record.
    fn chain_key(&self) -> Option<(ChainKey, u128)> {
        let Some(JobTerms::SignedChain { secrets_key, purpose: ChainPurpose::Write { account_digest } }) = &self.terms
        else {
            return None;
        };
        Some((ChainKey::new(secrets_key), *account_digest))
    }

    fn sign(&self, mut page: BackupPage, previous_position: &[u8]) -> BackupPage {
        if let Some(((key, account_digest), digests)) = self.chain_key().zip(page.digests.as_ref()) {
            page.backup_signature = Some(key.backup_signature(account_digest, &page.exported.position, digests));
            page.signatures = key.sign_page(&page, previous_position);
        }
        self.alter_page.inspect(|alter| alter(&mut page));
        page
    }

    /// Returns one page with all objects after the first `exported_count`.
    fn export_page(&self, exported_count: u8) -> BackupPage {
        let new_objects: Vec<_> = (0..).zip(&self.keys).skip(exported_count.into()).collect();
        let catalogue_object = |id: u128| CatalogueObject {
            size: OBJECT_BYTES.into(),
            modified: Timestamp(1),
            etag: String::new(),
            encryption_key: ObjectEncryptionKey::None,
            inline_blob_id: None,
            blobs: vec![CatalogueBlob {
                id: format_blob_id(id),
                origin_id: format_blob_id(id),
                len: OBJECT_BYTES.into(),
                chunk_bytes: OBJECT_BYTES,
            }],
            record: String::new(),
        };

        let objects = new_objects.iter().map(|(id, key)| ((*key).clone(), Some(catalogue_object(*id)))).collect();
        let position = vec![u8::try_from(self.keys.len()).expect("few objects")].into();
        BackupPage {
            exported: ExportedPage { page: Some(Bytes::from_static(b"rows")), position, is_last: true, is_busy: false },
            digests: Some(AccountDigests {
                presence: SERVING_PRESENCE,
                account: Digest { rows: 0, checksum: [0; 4] },
                buckets: BTreeMap::new(),
            }),
            inline_bodies: self.inline_bodies.clone(),
            blobs: new_objects.iter().map(|(id, _)| blob(*id)).collect(),
            catalogue: Catalogue {
                buckets: vec![CatalogueBucket { name: "bucket".into(), claim: Some(ClaimId(1)), objects }],
            },
            shared_blobs: Default::default(),
            signatures: None,
            backup_signature: None,
        }
    }

    fn status(&self) -> AccountStatus {
        AccountStatus {
            presence: SERVING_PRESENCE,
            import_step: self.imported_pages,
            position: Bytes::new(),
            next_feed_entry: None,
            feed_end: 0,
            first_feed_entry_as_owner: 0,
            objects: self.keys.len() as u64,
            bytes: 0,
            is_busy: false,
        }
    }
}
