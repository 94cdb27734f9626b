//! Handles the calls that move an account's undo log ([`bulkhead_moves::undo`]).

pub mod export;
pub mod translate;

use super::{Moves, arrivals::Arrival, encode, error::MoveError, secrets::Message};
use bulkhead_cell_index::{
    command::Command,
    epochs::BlobLease,
    format::{self, V14},
    keys,
    record::{Layout, Object},
    undo::{
        self, UndoCommand,
        transfer::{LogPosition, LogTransfer},
    },
    view::IndexView,
};
use bulkhead_cell_limits::undo::CLEARS_PER_CALL;
use bulkhead_model::{AccountId, Epoch};
use bulkhead_moves::{
    call::{self, Receipt},
    undo::{UndoCall, UndoExported, UndoStatus},
};
use bytes::Bytes;
use export::LogParcel;

impl Moves {
    pub(super) async fn answer_undo(&self, account: AccountId, call: UndoCall) -> Bytes {
        let is_supported = self.cell.index.replica().version() >= V14;
        match call {
            UndoCall::Status => encode(self.undo_status(account, is_supported).await),
            _ if !is_supported => encode::<()>(Err(MoveError::OlderNodes)),
            UndoCall::Export { position } => encode(self.export_undo(account, &position).await),
            UndoCall::Import { began, page } => encode(self.receive_undo(account, began, &page).await),
            UndoCall::IsComplete { position } => {
                encode(self.export_undo(account, &position).await.map(|next| next.is_last && next.page.is_none()))
            }
            UndoCall::Keep { position } => encode(self.keep_undo(account, &position).await),
        }
    }

    async fn undo_status(&self, account: AccountId, is_supported: bool) -> Result<UndoStatus, MoveError> {
        let view = self.cell.index.read(self.deadline()).await?;
        let records = keys::undo::log(account).get(view.reader())?.map_or(0, |log| log.size.records);
        Ok(UndoStatus {
            is_supported,
            has_records: records > 0 && undo::window(view.reader(), account)?.is_some(),
            position: call::encode(&keys::undo::position(account).get(view.reader())?),
        })
    }

    async fn export_undo(&self, account: AccountId, position: &[u8]) -> Result<UndoExported, MoveError> {
        let from: Option<LogPosition> = call::decode(position)?;
        let read = || {
            let from = from.clone();
            self.read(move |view| match keys::undo::rewinding(account).get(view.reader())? {
                // Make the move wait. A cutover attempt would fail and delay the rewind.
                Some(()) => Err(MoveError::Rewinding),
                None => export::page(view.reader(), account, from),
            })
        };
        let mut found = read().await?.0;
        if found.must_advance {
            self.execute(command(account, LogTransfer::Advance)).await?;
            found = read().await?.0;
        }
        let to = found.parcel.as_ref().map(|parcel| parcel.page.to.clone()).or(from);
        for object in found.parcel.iter().flat_map(|parcel| &parcel.page.records).filter_map(|record| record.object()) {
            if let Layout::Segments(segments) = format::decode::<Object>(object)?.layout {
                self.note_exported(segments.iter().map(|segment| segment.blob));
            }
        }
        let page = found.parcel.map(|parcel| self.key.sign(Message::UndoPage, format::encode(&parcel)));
        Ok(UndoExported { page, position: call::encode(&to), is_last: found.is_last })
    }

    async fn receive_undo(&self, account: AccountId, began: Epoch, page: &[u8]) -> Result<Receipt, MoveError> {
        let parcel: LogParcel = format::decode(self.key.verify(Message::UndoPage, page)?)?;
        if self.cell.chunks.is_room_scarce() {
            return Err(MoveError::DiskFull);
        }
        if self.clear_undo(account, began, &parcel).await? {
            return Ok(Receipt::Imported(self.status(account).await?));
        }
        let mut leases = Vec::new();
        for _ in 0..translate::blobs(&parcel.page)? {
            leases.push(self.cell.index.lease_blob(self.deadline()).await?);
        }
        let fresh = leases.iter().map(BlobLease::blob).collect();
        let reusable = self.reusable(account);
        let translate = move |view: &IndexView| Ok(translate::page(view.reader(), parcel.page, fresh, reusable)?);
        let ((mut page, wanted), view) = self.read(translate).await?;
        self.await_time(page.time, view.time()?).await?;
        self.check_room_for(&wanted)?;
        self.spill_log(account, &mut page).await?;
        let import = command(account, LogTransfer::Import { began, page: Box::new(page) });
        self.expect(account, Arrival::new(import, &wanted, leases, self.cell.env.clock.now()), wanted).await
    }

    /// Deletes records of a copy whose log must begin again. Returns whether there were any, in which case the mover sends a page again.
    async fn clear_undo(&self, account: AccountId, began: Epoch, parcel: &LogParcel) -> Result<bool, MoveError> {
        for cleared in 0..CLEARS_PER_CALL {
            let view = self.cell.index.read(self.deadline()).await?;
            let Some(clear) = translate::clearing(view.reader(), (account, began), parcel)? else {
                return Ok(cleared > 0);
            };
            drop(view);
            self.execute(command(account, clear)).await?;
        }
        Ok(true)
    }

    async fn keep_undo(&self, account: AccountId, position: &[u8]) -> Result<(), MoveError> {
        let Some(position) = call::decode(position)? else { return Ok(()) };
        self.execute(command(account, LogTransfer::Keep(position))).await
    }
}

pub fn command(account: AccountId, transfer: LogTransfer) -> Command {
    Command::Undo(UndoCommand::Transfer { account, transfer })
}
