//! Imports a page in the target cell: stores its chunks, then commits the command that references them.

use super::{
    Moves,
    arrivals::Arrival,
    error::MoveError,
    export::Parcel,
    origins::Reusable,
    translate::{self, Translated},
};
use bulkhead_cell_index::{
    command::{Command, Refusal},
    epochs::BlobLease,
    format::V14,
    record::BlobId,
    residence::{self, MoveCommand, Position},
};
use bulkhead_cell_limits::moves::CLOCK_AWAITED;
use bulkhead_cell_ops::{OpError, range::chunk_id};
use bulkhead_model::{AccountId, Epoch, Timestamp, raw_space::WriteKind};
use bulkhead_moves::{
    Presence,
    call::{Blob, Chunk, Receipt, Status},
};
use std::{collections::BTreeMap, time::Duration};

/// The position that a page was exported from, and the arrival that has staged its blobs.
pub(super) struct Onto {
    pub from: Position,
    pub staged: Option<u64>,
}

impl Moves {
    /// Imports a page that is identified only by its step. Such pages come from backups and older builds.
    pub(super) async fn receive(
        &self,
        account: AccountId,
        step: (Epoch, u64),
        parcel: Parcel,
    ) -> Result<Receipt, MoveError> {
        match self.receive_onto(account, step, parcel, None).await {
            Err(MoveError::Overtaken) => Ok(Receipt::Imported(self.status(account).await?)),
            receipt => receipt,
        }
    }

    pub(super) async fn receive_onto(
        &self,
        account: AccountId,
        (began, step): (Epoch, u64),
        parcel: Parcel,
        onto: Option<Onto>,
    ) -> Result<Receipt, MoveError> {
        // The remaining disk space is reserved for the index, the log and the cell's existing tenants.
        if self.cell.chunks.is_room_scarce() {
            return Err(MoveError::DiskFull);
        }
        let mut leases = Vec::new();
        for _ in 0..translate::blobs(&parcel)? {
            leases.push(self.cell.index.lease_blob(self.deadline()).await?);
        }
        let fresh = leases.iter().map(BlobLease::blob).collect();
        let replica = self.cell.index.replica().clone();
        let reusable = self.reusable(account);
        let mut staged = BTreeMap::new();
        if let Some(import) = onto.as_ref().and_then(|onto| onto.staged) {
            for (source, lease) in self.arrivals.claim(account, import, &parcel.sources.values().copied().collect()) {
                staged.insert(source, lease.blob());
                leases.push(lease);
            }
        }
        let from = onto.as_ref().map(|onto| onto.from.clone());
        let ((Translated { mut page, wanted }, may_share), view) = self
            .read(move |view| {
                let known = residence::of(view.reader(), account)?;
                if known.presence != (Presence::Copy { began }) {
                    return Err(Refusal::Presence(known.presence).into());
                }
                // A translation is valid only if the copy is exactly at the preceding step.
                if known.step + 1 != step || from.is_some_and(|from| from != known.position) {
                    return Err(MoveError::Overtaken);
                }
                // The format is read after the view, so that it is at least that of the view's rows.
                let format = replica.version();
                if parcel.page.formats().max() > Some(format) {
                    return Err(MoveError::OlderFormat(format));
                }
                let may_share = format >= V14;
                let reusable = may_share.then_some(reusable);
                Ok((translate::staged_page(view.reader(), parcel, fresh, reusable, staged)?, may_share))
            })
            .await?;
        super::rescue::check_evictions(&view, account, &page)?;
        self.unseal(&view, account, &mut page).await?;
        self.await_time(page.time, view.time()?).await?;
        self.check_room_for(&wanted)?;
        self.spill_page(account, &mut page).await?;
        let page = Box::new(page);
        let command = Command::Move(match (may_share, onto) {
            (true, Some(Onto { from, .. })) => {
                MoveCommand::ImportOnto { account, began, step, from: Box::new(from), page }
            }
            (true, None) => MoveCommand::ImportShared { account, began, step, page },
            (false, _) => MoveCommand::Import { account, began, step, page },
        });
        self.expect(account, Arrival::new(command, &wanted, leases, self.cell.env.clock.now()), wanted).await
    }

    pub(super) fn check_room_for(&self, wanted: &[(Blob, BlobId)]) -> Result<(), MoveError> {
        self.check_room(WriteKind::Transfer, wanted.iter().map(|(blob, _)| blob.len).sum())
    }

    /// In a coded cell, a transfer waits for the coder before it would slow down the cell's tenants.
    pub(super) fn check_room(&self, kind: WriteKind, len: u64) -> Result<(), MoveError> {
        match (self.cell.check_raw_room(kind, len), self.cell.raw_budget) {
            (Err(OpError::Overloaded(_) | OpError::Refused(_)), Some(budget)) => {
                let will_fit = budget.admits(self.cell.index.local().raw_usage()?.settled(), kind, len);
                Err(if will_fit { MoveError::CodingBehind { len } } else { MoveError::NoRawSpace { len } })
            }
            (checked, _) => Ok(checked?),
        }
    }

    pub(super) fn reusable(&self, account: AccountId) -> Reusable {
        let lost = self.cell.chunks.repairs().lost();
        Reusable::new(account, lost.into_iter().map(|(chunk, _)| chunk.blob.into()).collect())
    }

    /// Waits for the chunks of `wanted`. Without any, executes the command at once.
    pub(super) async fn expect(
        &self,
        account: AccountId,
        arrival: Arrival,
        wanted: Vec<(Blob, BlobId)>,
    ) -> Result<Receipt, MoveError> {
        if wanted.is_empty() {
            return Ok(Receipt::Imported(self.arrived(account, arrival).await?));
        }
        let import = self.cell.env.rng.u64();
        self.arrivals.expect(account, import, arrival)?;
        Ok(Receipt::Needs { import, blobs: wanted.into_iter().map(|(blob, _)| blob).collect() })
    }

    /// Waits until this cell's command timestamps have caught up with the source's clock.
    pub(super) async fn await_time(&self, source: Timestamp, index: Timestamp) -> Result<(), MoveError> {
        let behind = source.0.saturating_sub(self.cell.env.clock.wall().max(index).0);
        if Duration::from_millis(behind) > CLOCK_AWAITED {
            return Err(MoveError::ClockBehind(behind));
        }
        if behind > 0 {
            tokio::time::sleep(Duration::from_millis(behind)).await;
        }
        Ok(())
    }

    pub(super) async fn write_chunk(
        &self,
        account: AccountId,
        import: u64,
        place: (u32, u32),
        chunk: Chunk,
    ) -> Result<(), MoveError> {
        if chunk.is_skipped() {
            let blob = self.arrivals.skip(account, import, place, self.cell.env.clock.now())?;
            self.cell.chunks.note_lost(chunk_id(blob, place.1), false);
            return Ok(());
        }
        let (blob, recipher) = self.arrivals.blob(account, import, place, chunk.bytes.len())?;
        if !chunk.is_whole() {
            return Err(MoveError::BadChunk("a chunk was corrupted in transit"));
        }
        // Other writes may have taken the space since the import began.
        self.check_room(WriteKind::InProgress, self.arrivals.bytes(account, import)?)?;
        let bytes = match recipher {
            Some(recipher) => self.cell.env.tasks.blocking(move || recipher.chunk(place, chunk.bytes)).await??,
            None => chunk.bytes,
        };
        self.cell.chunks.put(chunk_id(blob, place.1), account, bytes, self.cell.chunk_deadline()).await?;
        self.arrivals.stored(account, import, place, self.cell.env.clock.now())
    }

    pub(super) async fn commit(&self, account: AccountId, import: u64) -> Result<Status, MoveError> {
        self.arrived(account, self.arrivals.take(account, import)?).await
    }

    async fn arrived(&self, account: AccountId, arrival: Arrival) -> Result<Status, MoveError> {
        let Arrival { command, leases: _held, .. } = arrival;
        let executed = self.execute(command.ok_or(MoveError::NoArrival)?).await;
        if let Err(MoveError::Refused(Refusal::ImportSkips { .. })) = executed {
            return Err(MoveError::Overtaken);
        }
        if let Err(MoveError::Refused(Refusal::EpochClosed { blob })) = &executed {
            self.cell.index.epoch_closed(blob.epoch);
        }
        executed?;
        self.status(account).await
    }
}
