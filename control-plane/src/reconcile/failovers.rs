//! Finishes a failover that the directory has decided.
//!
//! The standby may lack the last changes, and the directory has some of them. Its deletions win: a deleted bucket or key never comes back. What it has
//! added, the standby cannot get.

use super::{accounts, moves, standbys::propose};
use crate::{
    api::Api,
    cells::CellError,
    limits::{MOVE_RETRY_PAUSE, TROUBLE_AFTER},
    store::{
        DirectoryError,
        command::{Command, moves::MoveCommand, standbys::StandbyCommand},
        read, read_moves,
        record::{
            KeyState,
            moves::{MoveRecord, Purpose},
        },
    },
};
use bulkhead_model::{
    AccountId, ClaimId,
    api::cell::{ClaimSettled, SettleClaim},
};
use bulkhead_moves::{
    Event, Link, Order, Standing, Step,
    call::{Call, Failure, Holdings, Status, Terms},
};
use bulkhead_service::fail_point::FailPoint;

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
