//! Finishes a failover that the directory has decided, and takes the account away from its first cell when that answers again.
//!
//! The standby may lack the last changes, and the directory has some of them. Its deletions win: a deleted bucket or key never comes back. What it has
//! added, the standby cannot get.

use super::{accounts, moves, standbys::propose};
use crate::{
    api::Api,
    cells::CellError,
    limits::{MOVE_RETRY_PAUSE, TROUBLE_AFTER, standbys::UNSENT_PAGES_MAX},
    store::{
        DirectoryError,
        command::{Command, moves::MoveCommand, standbys::StandbyCommand},
        read, read_moves,
        record::{
            KeyState,
            moves::{FailoverRecord, MoveRecord, Phase, Purpose},
        },
    },
};
use bulkhead_model::{
    AccountId, ClaimId,
    api::cell::{ClaimSettled, SettleClaim},
};
use bulkhead_moves::{
    Event, Link, Order, Standing, Step,
    call::{Call, Failure, Holdings, Status, Terms, Unsent},
};
use bulkhead_service::fail_point::FailPoint;
use bytes::Bytes;

fn transient(error: impl ToString) -> Failure {
    Failure::Transient(error.to_string())
}

/// Has the standby serve the account. Tries until that is done.
pub(super) async fn finish(api: &Api, account: AccountId) -> Result<(), CellError> {
    let began = api.env.clock.now();
    loop {
        let record = read_moves::running(&api.directory.local_view(), account).map_err(DirectoryError::from)?;
        let Some(record) = record.filter(|record| record.purpose == Purpose::Failover) else { return Ok(()) };
        let activated = match api.cells.link(&record.state.to, account).await? {
            Some(target) => activate(api, &target, &record).await,
            None => Ok(()),
        };
        match activated {
            Ok(()) => {
                let ended = moves::record(api, account, record.state.epoch, Event::Finish { pause_ms: None }).await?;
                ended.iter().for_each(|ended| moves::tell(account, &ended.state));
            }
            Err(failure) if record.trouble.is_none() && api.env.clock.now() >= began + TROUBLE_AFTER => {
                let trouble = Some(failure.to_string());
                moves::propose(api, MoveCommand::NoteMove { account, trouble, expected_pause_ms: None }).await?;
            }
            Err(_) => tokio::time::sleep(MOVE_RETRY_PAUSE).await,
        }
    }
}

async fn activate(api: &Api, target: &Link, record: &MoveRecord) -> Result<(), Failure> {
    let (account, state) = (target.account, &record.state);
    let Step::Switched { claims } = state.step else { return Ok(()) };
    let mut status = target.status().await?;
    if let Standing::Copy { began } = status.standing {
        let drop = deleted(api, account, target.call(&Call::Holdings).await?).await.map_err(transient)?;
        target.call::<Status>(&drop).await?;
        FailPoint::MoveStep.pass();
        let order = Order::Activate { began, epoch: state.home().1 };
        status = target.order(order, Terms { claims, ..Terms::default() }).await?;
        FailPoint::MoveStep.pass();
    }
    if !matches!(status.standing, Standing::Serving { .. }) {
        return Err(transient(status.standing).of(&target.cell));
    }
    // Suspension, quota, limits and disabled keys may have changed since they were copied.
    accounts::deliver(&api.directory, &api.cells, account, None).await.map_err(transient)?;
    release(api, target, target.call(&Call::Holdings).await?, record).await.map_err(transient)?;
    let (from, epoch, position) = (state.from.clone(), state.epoch, status.position.to_vec());
    propose(api, StandbyCommand::NoteFailover { account, from, epoch, position }).await.map_err(transient)
}

/// The call that deletes from the standby what the directory does not have any more.
async fn deleted(api: &Api, account: AccountId, held: Holdings) -> Result<Call, DirectoryError> {
    let (view, mut buckets, mut keys) = (api.directory.view().await?, Vec::new(), Vec::new());
    for (name, claim) in held.buckets {
        if read::bucket(&view, &name)?.is_none_or(|known| (known.account, known.claim) != (account, claim)) {
            buckets.push(name);
        }
    }
    for key in held.account.keys {
        if read::key(&view, &key)?.is_none_or(|known| known.account != account || known.state == KeyState::Deleting) {
            keys.push(key);
        }
    }
    Ok(Call::Drop { buckets, keys })
}

/// Frees the bucket names and access keys that never reached the standby.
async fn release(api: &Api, target: &Link, held: Holdings, record: &MoveRecord) -> Result<(), CellError> {
    let account = target.account;
    let (keys, names) = lacking(api, account, &held, record).await?;
    for key in keys {
        api.directory.propose(Command::BeginDeleteKey { account, key }).await?;
    }
    for (bucket, claim) in names {
        let question = SettleClaim { bucket: bucket.clone(), account, claim };
        if api.cells.settle_claim(&target.cell, &question).await? == ClaimSettled::Absent {
            api.directory.propose(Command::ReleaseBucket { bucket, claim }).await?;
        }
    }
    Ok(())
}

type Lacking = (Vec<bulkhead_model::AccessKeyId>, Vec<(String, ClaimId)>);

/// Keys and names from before the failover that the cell does not have.
async fn lacking(
    api: &Api,
    account: AccountId,
    held: &Holdings,
    record: &MoveRecord,
) -> Result<Lacking, DirectoryError> {
    let (view, mut keys, mut names) = (api.directory.view().await?, Vec::new(), Vec::new());
    let (Some(known), Step::Switched { claims }) = (read::account(&view, account)?, &record.state.step) else {
        return Ok((keys, names));
    };
    for key in known.keys.into_iter().filter(|key| !held.account.keys.contains(key)) {
        if read::key(&view, &key)?.is_some_and(|known| known.state == KeyState::Active && known.created <= record.began)
        {
            keys.push(key);
        }
    }
    // Names are not indexed by account, so all are read only if some are missing.
    if known.buckets != held.buckets.len() as u64 {
        read::each_bucket(&view, |name, bucket| {
            let named = (name, bucket.claim);
            if bucket.account == account && bucket.claim <= *claims && !held.buckets.contains(&named) {
                names.push(named);
            }
        })?;
    }
    Ok((keys, names))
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
