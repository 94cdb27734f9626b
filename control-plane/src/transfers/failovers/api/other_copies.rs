//! Compares the copy that is about to take over with the other copies that follow the same cell.

use crate::{
    context::Context,
    directory::{read, record::moves::CopyState},
    http::error::Failure,
    limits::RECHECK_TIMEOUT,
    transfers::moves::{self, plan::position},
};
use bulkhead_model::{AccountId, CellId};
use bulkhead_moves::{Link, Presence, Step};
use futures::future::join_all;

#[derive(Default)]
pub(super) struct Comparison {
    /// The complete copy that is furthest ahead of the chosen one.
    pub newer: Option<Link>,
    unreachable: Vec<CellId>,
}

impl Comparison {
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        let newer = self.newer.iter().map(|link| format!("the copy in cell {} is newer and will be kept", link.cell));
        let unknown = |cell| format!("the copy in cell {cell} cannot be reached, and will be kept if it is newer");
        newer.chain(self.unreachable.iter().map(unknown))
    }
}

pub(super) async fn compare(cx: &Context, account: AccountId, chosen: &CellId) -> Result<Comparison, Failure> {
    let view = cx.directory.view().await?;
    let copies =
        read::moves::copies(&view, account)?.into_iter().filter(|(_, copy)| copy.state == CopyState::Following);
    let mut others: Vec<_> = copies.map(|(cell, copy)| (cell, [Some(copy.began), None])).collect();
    if let Some(running) = read::moves::running(&view, account)?.map(|record| record.state)
        && !matches!(running.step, Step::Switched { .. })
    {
        others.push((running.to, [Some(running.began), running.keeps]));
    }
    others.retain(|(cell, _)| cell != chosen);
    drop(view);

    let mut comparison = Comparison::default();
    let mut furthest = moves::plan::status(cx, chosen, account).await.map_err(Failure::unavailable)?.read_to;
    for (cell, epochs) in others {
        let Some(link) = cx.cells.link(&cell, account).await? else { continue };
        match tokio::time::timeout(RECHECK_TIMEOUT, position(&link, &epochs)).await {
            Ok(Ok(position)) if position > furthest => {
                furthest = position;
                comparison.newer = Some(link);
            }
            Ok(Ok(_)) => {}
            Ok(Err(_)) | Err(_) => comparison.unreachable.push(cell),
        }
    }
    Ok(comparison)
}

/// Refuses if a cell that the recovery of the directory has yet to compare has data of the account. Returns warnings
/// about the cells that do not answer.
pub(super) async fn check_recorded(cx: &Context, account: AccountId, home: &CellId) -> Result<Vec<String>, Failure> {
    let unheard = read::hold(&cx.directory.local_view())?.map(|hold| hold.unheard).unwrap_or_default();
    let others: Vec<_> = unheard.iter().filter(|cell| *cell != home).collect();
    let ask = |cell| tokio::time::timeout(RECHECK_TIMEOUT, moves::plan::status(cx, cell, account));
    let answers = join_all(others.iter().copied().map(ask)).await;

    let mut warnings = Vec::new();
    for (cell, answer) in others.into_iter().zip(answers) {
        let Ok(Ok(status)) = answer else {
            warnings.push(format!(
                "cell {cell} cannot be reached, and the recovered directory may lack a newer copy there"
            ));
            continue;
        };
        if !matches!(status.presence, Presence::Absent { .. }) {
            let why = format!("the recovery has yet to compare its copy in cell {cell}; try again in a moment");
            return Err(super::copies::refused(account, why));
        }
    }
    Ok(warnings)
}
