//! A cell with one bucket, whose objects have one chunk each.

use axum::{Router, extract::State, routing::post};
use bulkhead_model::{ClaimId, Epoch, Timestamp};
use bulkhead_moves::{
    Presence,
    backup::{
        BackupPage, Catalogue, Described, DescribedBlob, Listed, ObjectKey, ObjectRestore, RestoreObject, hex_id,
        parse_id,
    },
    call::{self, Blob, Call, Chunk, Digest, Exported, Failure, Proof, Receipt, Status},
    damage::DamageCall,
};
use bytes::Bytes;
use parking_lot::Mutex;
use serde::Serialize;
use std::{collections::BTreeMap, sync::Arc};

const SERVING: Presence = Presence::Serving { epoch: Epoch(1) };
pub const OBJECT_BYTES: u32 = 1_000;

type Hook = Box<dyn FnOnce(&mut Cell) + Send>;

#[derive(Default)]
pub struct Cell {
    /// The keys in the order of their writes. An object's blob has its position here as its id.
    pub keys: Vec<String>,
    /// The chunks that restores have sent, by the id of their blob.
    pub restored: BTreeMap<u64, Bytes>,
    /// The inline bodies of every page.
    pub bodies: Vec<(u128, Bytes)>,
    /// The pinned follower.
    pub follower: String,
    /// Pages that a restore has imported.
    pub step: u64,
    /// The answer to the next call.
    pub fails_once: Option<Failure>,
    /// Runs when the next page has been exported.
    pub after_page: Option<Hook>,
}

pub fn content(blob: u64) -> Bytes {
    vec![u8::try_from(blob).expect("few objects"); OBJECT_BYTES as usize].into()
}

fn blob(id: u128) -> Blob {
    Blob { id, len: OBJECT_BYTES.into(), chunk_bytes: OBJECT_BYTES }
}

fn ok(answer: impl Serialize) -> Bytes {
    call::encode(&Ok::<_, Failure>(answer))
}

pub fn routes(cell: Arc<Mutex<Cell>>) -> Router {
    Router::new().route("/admin/v1/accounts/{account}/move", post(answer)).with_state(cell)
}

async fn answer(State(cell): State<Arc<Mutex<Cell>>>, body: Bytes) -> Bytes {
    let mut cell = cell.lock();
    let call: Call = call::decode(&body).expect("a call");
    if let Some(failure) = cell.fails_once.take() {
        call::encode(&Err::<(), _>(failure))
    } else if let Call::Back { position, follower, .. } = call {
        let page = (follower == cell.follower).then(|| cell.page(position.first().copied().unwrap_or(0)));
        if let Some(hook) = cell.after_page.take() {
            hook(&mut cell);
        }
        call::encode(&page.ok_or(Failure::Permanent("too far behind".into())))
    } else if let Call::Pin { follower } = call {
        cell.follower = follower;
        ok(())
    } else if let Call::Restore { step, lost, .. } = call {
        if lost.is_empty() {
            return ok(Receipt::Needs { import: 0, blobs: vec![blob(0)] });
        }
        cell.step = step;
        ok(Receipt::Imported(cell.status()))
    } else if let Call::ReadChunk { blob, .. } = call {
        ok(Chunk::new(content(u64::try_from(blob).expect("few objects"))))
    } else if let Call::RestoreObject(wanted) = call {
        ok(restore(&wanted))
    } else if let Call::WriteChunk { import, chunk, .. } = call {
        cell.restored.insert(import, chunk.bytes);
        ok(())
    } else if let Call::Damage(DamageCall::FindBodies { .. }) = call {
        call::encode(&Err::<(), _>(Failure::Permanent("unknown call".into())))
    } else if let Call::Damage(DamageCall::Ancestors { .. }) = call {
        ok(Vec::<()>::new())
    } else if let Call::Damage(DamageCall::FindInPage { names, .. }) = call {
        ok(names.iter().map(|name| name.blob.parse().ok()).collect::<Vec<Option<u128>>>())
    } else if let Call::Damage(DamageCall::Write { .. }) = call {
        ok(())
    } else {
        assert!(matches!(call, Call::Status | Call::Commit { .. }), "{call:?}");
        ok(cell.status())
    }
}

/// The key says what the cell finds.
fn restore(wanted: &RestoreObject) -> ObjectRestore {
    let id = parse_id(&wanted.object.blobs[0].id).expect("an id");
    match (wanted.key.as_str(), wanted.verified) {
        ("skipped", _) => ObjectRestore::Skipped("the cell's reason".into()),
        ("intact" | "damaged at its end", 0) => ObjectRestore::Intact { next: Some(4), bytes: 1 },
        ("intact", 4) => ObjectRestore::Intact { next: None, bytes: 1 },
        _ => ObjectRestore::Storing(Receipt::Needs {
            import: u64::try_from(id).expect("few objects"),
            blobs: vec![blob(id)],
        }),
    }
}

impl Cell {
    /// One page with all objects after the first `known`.
    fn page(&self, known: u8) -> BackupPage {
        let new: Vec<_> = (0..).zip(&self.keys).skip(known.into()).collect();
        let describe = |id: u128| Described {
            size: OBJECT_BYTES.into(),
            modified: Timestamp(1),
            etag: String::new(),
            key: ObjectKey::None,
            body: None,
            blobs: vec![DescribedBlob {
                id: hex_id(id),
                origin: hex_id(id),
                len: OBJECT_BYTES.into(),
                chunk_bytes: OBJECT_BYTES,
            }],
            record: String::new(),
        };
        let objects = new.iter().map(|(id, key)| ((*key).clone(), Some(describe(*id)))).collect();
        let position = vec![u8::try_from(self.keys.len()).expect("few objects")].into();
        BackupPage {
            exported: Exported { page: Some(Bytes::from_static(b"rows")), position, is_last: true, is_busy: false },
            proof: Some(Proof {
                presence: SERVING,
                account: Digest { rows: 0, sum: [0; 4] },
                buckets: BTreeMap::new(),
            }),
            bodies: self.bodies.clone(),
            blobs: new.iter().map(|(id, _)| blob(*id)).collect(),
            catalogue: Catalogue { buckets: vec![Listed { name: "bucket".into(), claim: Some(ClaimId(1)), objects }] },
            shared: Default::default(),
        }
    }

    fn status(&self) -> Status {
        Status {
            presence: SERVING,
            step: self.step,
            position: Bytes::new(),
            read_to: None,
            feed_end: 0,
            served_from: 0,
            objects: self.keys.len() as u64,
            bytes: 0,
            is_busy: false,
        }
    }
}
