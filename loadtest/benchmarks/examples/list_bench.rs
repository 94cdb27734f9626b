//! Measures listings over 100,000 objects in an in-memory store: `cargo run --example list_bench`.
//!
//! This is the cost of the listing alone: moving the cursor through a trait object, decoding the leading fields of each
//! object record, and building pages.

use bulkhead_cell_index::{
    format, keys,
    list::{ListQuery, list_objects},
    record::{BlobId, BucketId, ContentHeaders, Etag, Layout, Object, UploadEpoch},
};
use bulkhead_model::Timestamp;
use bulkhead_raft_store::{MemoryStore, Mutation, StoreError};
use bulkhead_service::env::Clock;

const OBJECTS: u64 = 100_000;
const BUCKET: BucketId = BucketId(1);

fn populated_store() -> MemoryStore {
    let mut store = MemoryStore::default();
    for n in 0..OBJECTS {
        let object = Object {
            len: n,
            etag: Etag { md5: [1; 16], part_count: None },
            modified_at: Timestamp(n),
            checksum: None,
            headers: ContentHeaders { content_type: Some("binary/octet-stream".into()), ..ContentHeaders::default() },
            layout: Layout::Inline(BlobId { epoch: UploadEpoch(1), number: n }),
            parts: Vec::new(),
            version: None,
            attributes: Default::default(),
            encryption: None,
            replication_status: None,
            manifest: None,
            provisional_retention: None,
        };

        let row = keys::objects::row(BUCKET, &format!("prefix-{}/object-{n:06}", n % 10));
        store.write(vec![Mutation::Put { family: row.family, key: row.key, value: format::encode(&object) }]);
    }

    store
}

fn main() -> Result<(), StoreError> {
    let store = populated_store();
    let clock = Clock::system();
    for delimiter in [None, Some("/")] {
        let started_at = clock.now();
        let mut pages = 0;
        let mut entry_count = 0;
        let mut visited_entries = 0;
        let mut after = None::<String>;

        loop {
            let query = ListQuery { prefix: "", delimiter, after: after.as_deref(), max_keys: 1_000 };
            let page = list_objects(&store, BUCKET, &query)?;
            pages += 1;
            entry_count += page.objects.len() + page.common_prefixes.len();
            visited_entries += page.visited_entries;
            after = page.next_marker;
            if after.is_none() {
                break;
            }
        }

        let seconds = started_at.elapsed().as_secs_f64();
        let entries_per_second = f64::from(u32::try_from(entry_count).unwrap_or(u32::MAX)) / seconds;
        println!(
            "delimiter {delimiter:?}: {entry_count} shown on {pages} pages, {visited_entries} touched, \
             {entries_per_second:.0}/s"
        );
    }

    Ok(())
}
