//! Takes an account away from the cell that lost it in a failover, when that cell answers again.

use super::standbys::propose;
use crate::{
    api::Api,
    limits::standbys::UNSENT_PAGES_MAX,
    store::{
        DirectoryError,
        command::standbys::StandbyCommand,
        read_moves,
        record::moves::{FailoverRecord, Phase},
    },
};
use bulkhead_moves::{
    Link, Order, Standing,
    call::{Call, Failure, Terms, Unsent},
};
use bulkhead_service::fail_point::FailPoint;
use bytes::Bytes;

fn transient(error: impl ToString) -> Failure {
    Failure::Transient(error.to_string())
}

/// Fences the cell that has lost an account by a failover, lists what it had not sent, and makes its account a copy. Returns the copy's phase.
pub(super) async fn depose(
    api: &Api,
    old: &Link,
    home: Option<&Link>,
) -> Result<Result<Phase, Failure>, DirectoryError> {
    let record = read_moves::failover(&api.directory.view().await?, old.account, &old.cell)?;
    let deposed = async {
        let mut standing = old.status().await?.standing;
        if let Standing::Serving { epoch } = standing {
            standing = old.order(Order::Fence { epoch }, Terms::default()).await?.standing;
            FailPoint::MoveStep.pass();
        }
        let unsent = match &record {
            Some(FailoverRecord { unsent: Some(unsent), .. }) => Some(unsent.clone()),
            Some(record) => Some(list_unsent(api, old, record).await?),
            None => None,
        };
        let home = home.filter(|home| record.as_ref().is_some_and(|record| record.to == home.cell));
        // Without unsent changes the cell has what the standby had, and goes on from there.
        let served_from = match home.filter(|_| unsent == Some((0, None))) {
            Some(home) => Some(home.status().await?.served_from),
            None => None,
        };
        if let Standing::Fenced { epoch } = standing {
            let terms = Terms { served_from: served_from.unwrap_or(0), ..Terms::default() };
            old.order(Order::Keep { epoch }, terms).await?;
            FailPoint::MoveStep.pass();
        }
        Ok(if served_from.is_some() { Phase::Copying } else { Phase::Clearing })
    };
    Ok(deposed.await)
}

/// Stores the changes that the standby lacked. Returns their number, and why the list is not complete.
async fn list_unsent(api: &Api, old: &Link, record: &FailoverRecord) -> Result<(u64, Option<String>), Failure> {
    let (account, epoch, from) = (old.account, record.epoch, || old.cell.clone());
    let (mut next, mut count, mut page) = (record.position.clone().map(Bytes::from), 0, 0);
    let mut why = next.is_none().then(|| "the standby never served the account".to_owned());
    // The account is fenced, so its feed has an end.
    while let Some(position) = next.take() {
        let changes = match old.call(&Call::Unsent { position }).await {
            Ok(Unsent { changes, next: more }) => {
                next = more;
                changes
            }
            Err(Failure::Permanent(reason)) => {
                why = Some(reason);
                break;
            }
            Err(transient) => return Err(transient),
        };
        count += changes.len() as u64;
        if page >= UNSENT_PAGES_MAX && !changes.is_empty() {
            why = Some("only the oldest changes are listed".into());
        } else if !changes.is_empty() {
            propose(api, StandbyCommand::NoteUnsent { account, from: from(), epoch, page, changes })
                .await
                .map_err(transient)?;
            page += 1;
        }
    }
    tracing::warn!(%account, cell = %old.cell, unsent = count, why, "a cell that has lost an account by a failover is back");
    let end = StandbyCommand::EndUnsent { account, from: from(), epoch, changes: count, why: why.clone() };
    propose(api, end).await.map_err(transient)?;
    Ok((count, why))
}
