//! Saves the writes of a written-off cell whose nodes return. Its accounts are deposed as after a failover.

use super::{deposed::depose, propose};
use crate::{
    context::{
        Context,
        rounds::{PerCell, Round},
    },
    directory::{
        DirectoryError, read,
        record::gone::{Rescue, WrittenOffCell},
    },
    limits::standbys::WRITTEN_OFF_POLL,
    transfers::standbys::command::StandbyCommand,
};
use bulkhead_api::{CellNode, CellState};
use bulkhead_model::{AccountId, CellId, Epoch};
use bulkhead_moves::{Order, call::Terms};
use futures::{FutureExt as _, future::join_all};

pub struct RescueWrittenOff(pub Context);

impl PerCell for RescueWrittenOff {
    const NAME: &'static str = "written-off cells";

    fn round(&mut self) -> Result<Round, DirectoryError> {
        let cells = self.0.directory.local_cells()?;
        let mut due = read::written_off_cells(&self.0.directory.local_view())?;
        // A lost cell still has accounts in the directory.
        due.retain(|(id, known)| {
            known.rescue != Rescue::Ended && cells.get(id).is_some_and(|cell| cell.state != CellState::Lost)
        });
        Ok(due.into_iter().map(|(id, known)| (id.clone(), step(self.0.clone(), id, known).boxed())).collect())
    }
}

async fn step(cx: Context, cell: CellId, known: WrittenOffCell) -> Result<(), DirectoryError> {
    let has_returned = join_all(known.nodes.iter().map(|node| has_data(&cx, &cell, node))).await.contains(&true);
    let rescue = if !has_returned {
        Rescue::Waiting
    } else if known.rescue == Rescue::Waiting {
        Rescue::Running("keep its nodes running while their writes are saved".into())
    } else {
        match save_all(&cx, &cell).boxed().await {
            Ok(()) => Rescue::Ended,
            Err(why) => Rescue::Running(format!("its writes cannot be saved yet: {why:#}")),
        }
    };

    if rescue != known.rescue {
        propose(&cx, StandbyCommand::NoteRescue { cell, rescue }).await?;
    }
    cx.env.clock.pause(WRITTEN_OFF_POLL).await;
    Ok(())
}

async fn has_data(cx: &Context, cell: &CellId, node: &CellNode) -> bool {
    // Fetching the cell's token may run a command, so the first call has none.
    !cx.cells.is_silent(node).await
        && cx
            .cells
            .status(cell, node.admin)
            .await
            .is_ok_and(|status| status.cell == *cell && !status.wiped && status.applied > 0)
}

/// An account that cannot be saved does not hold up the others.
async fn save_all(cx: &Context, cell: &CellId) -> anyhow::Result<()> {
    for copy in cx.cells.held_copies(cell).await? {
        let account = copy.account.account;
        // A standby that was lost together with its source may be newer than the backup.
        if let Some(source) = copy.follows.filter(|_| copy.is_complete)
            && read::written_off(&cx.directory.view().await?, account)?.is_some_and(|known| known.cell == source)
        {
            let link = cx.cells.paired_link(cell, account, None).await?;
            let epoch = Epoch(copy.account.epoch.0 + 1);
            link.activate_outdated(copy.account.epoch, epoch, Terms::default()).await?;
            link.order(Order::Fence { epoch }, Terms::default()).await?;
        }
    }

    let mut result = Ok(());
    for account in cx.cells.held_accounts(cell).await?.into_iter().map(|held| held.account) {
        result = result.and(save(cx, cell, account).await.map_err(|why| why.context(format!("account {account}"))));
    }
    result
}

async fn save(cx: &Context, cell: &CellId, account: AccountId) -> anyhow::Result<()> {
    let old = cx.cells.paired_link(cell, account, None).await?;
    let record = read::account(&cx.directory.view().await?, account)?;
    let home = match record {
        Some(record) => cx.cells.link(&record.cell, account).await?,
        None => None,
    };
    depose(cx, &old, home.as_ref()).boxed().await??;
    Ok(())
}
