//! Exports and imports several pages per call, and stores chunks ahead of their pages.
//!
//! Staging only predicts which blobs a page will need. The page is translated again when its turn comes, and asks for any blob that is missing.

use super::{Moves, arrivals::Arrival, error::MoveError, export::Parcel, receive::Onto, secrets::Message, translate};
use bulkhead_cell_index::{command::Refusal, format, record::BlobId, residence, view::IndexView};
use bulkhead_cell_limits::moves::{BATCH_BYTES, BATCH_TIME, STAGED_BLOBS_MAX};
use bulkhead_model::{AccountId, raw_space::WriteKind};
use bulkhead_moves::{
    Presence,
    batch::{Batch, ExportPages, ImportPages, ImportedPages, Stage, Staged},
    call::{self, Receipt},
    limits::BATCH_PAGES_MAX,
};
use bytes::Bytes;
use std::collections::BTreeSet;

impl Moves {
    pub(super) async fn export_pages(&self, account: AccountId, wanted: ExportPages) -> Result<Batch, MoveError> {
        let ExportPages { follower, mut position, stored, pages_max, blob_bytes: blob_bytes_max } = wanted;
        let until = self.cell.env.clock.now() + BATCH_TIME;
        let mut pages = Vec::new();
        let mut bytes = 0;
        let mut blob_bytes = 0;
        for _ in 0..pages_max.clamp(1, BATCH_PAGES_MAX) {
            let next = self.next_page(account, follower.clone(), (&position, &stored), false).await?;
            let exported = self.exported(&next);
            bytes += exported.page.as_ref().map_or(0, Bytes::len);
            blob_bytes += next.found.blobs.iter().map(|blob| blob.len).sum::<u64>();
            position = exported.position.clone();
            pages.push(exported);
            let is_full = bytes >= BATCH_BYTES || blob_bytes >= blob_bytes_max;
            if is_full || next.found.is_last || !next.is_new || self.cell.env.clock.now() >= until {
                break;
            }
        }
        Ok(Batch { pages, has_blobs: blob_bytes > 0 })
    }

    pub(super) async fn stage(&self, account: AccountId, stage: Stage) -> Result<Option<Staged>, MoveError> {
        let Stage { began, pages, ahead } = stage;
        if self.cell.chunks.is_room_scarce() {
            return Err(MoveError::DiskFull);
        }
        let this = self.clone();
        let mut seen = ahead.iter().map(|blob| blob.id).collect::<BTreeSet<_>>();
        let predict = move |view: &IndexView| {
            let presence = residence::of(view.reader(), account)?.presence;
            let mut blobs = Vec::new();
            if presence != (Presence::Copy { began }) {
                return Err(MoveError::from(Refusal::Presence(presence)));
            }
            let version = this.cell.index.replica().version();
            for page in pages.iter().take(BATCH_PAGES_MAX as usize) {
                let parcel: Parcel = format::decode(this.key.verify(Message::Page, page)?)?;
                if parcel.page.formats().max() > Some(version) {
                    break;
                }
                let placeholders = vec![BlobId::from(0_u128); translate::blobs(&parcel)?];
                let reusable = (version >= format::V14).then(|| this.reusable(account));
                let wanted = translate::page(view.reader(), parcel, placeholders, reusable)?.wanted;
                blobs.extend(wanted.into_iter().map(|(blob, _)| blob).filter(|blob| seen.insert(blob.id)));
            }
            blobs.truncate(STAGED_BLOBS_MAX);
            Ok(blobs)
        };
        let (blobs, _) = self.read(predict).await?;
        if blobs.is_empty() {
            return Ok(None);
        }
        let uncommitted = ahead.iter().chain(&blobs).map(|blob| blob.len).fold(0, u64::saturating_add);
        match self.check_room(WriteKind::Transfer, uncommitted) {
            // The pages may still fit one at a time.
            Err(MoveError::CodingBehind { .. } | MoveError::NoRawSpace { .. }) => return Ok(None),
            checked => checked?,
        }
        let mut leases = Vec::new();
        let mut wanted = Vec::new();
        for blob in &blobs {
            let lease = self.cell.index.lease_blob(self.deadline()).await?;
            wanted.push((*blob, lease.blob()));
            leases.push(lease);
        }
        let import = self.cell.env.rng.u64();
        self.arrivals.expect(account, import, Arrival::new(None, &wanted, leases, self.cell.env.clock.now()))?;
        Ok(Some(Staged { import, blobs }))
    }

    pub(super) async fn import_pages(&self, account: AccountId, sent: ImportPages) -> Result<ImportedPages, MoveError> {
        let ImportPages { began, step, position, pages, staged } = sent;
        let until = self.cell.env.clock.now() + BATCH_TIME;
        let mut from = call::decode::<residence::Position>(&position)?;
        let mut imported = None;
        for (count, page) in (1_usize..).zip(pages) {
            let parcel: Parcel = format::decode(self.key.verify(Message::Page, &page)?)?;
            let onto = Onto { from: std::mem::replace(&mut from, parcel.page.position.clone()), staged };
            let step = step.saturating_add(count as u64);
            let receipt = match self.receive_onto(account, (began, step), parcel, Some(onto)).await {
                Err(MoveError::Overtaken) => break,
                // The caller offers the rest again, and gets the error then.
                Err(_) if imported.is_some() => break,
                receipt => receipt?,
            };
            let needs_chunks = matches!(receipt, Receipt::Needs { .. });
            imported = Some(ImportedPages { count, receipt });
            if needs_chunks || self.cell.env.clock.now() >= until {
                break;
            }
        }
        match imported {
            Some(imported) => Ok(imported),
            None => Ok(ImportedPages { count: 0, receipt: Receipt::Imported(self.status(account).await?) }),
        }
    }
}
