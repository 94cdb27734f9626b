//! Locates the destinations of an account's replication rules, and checks their residency, before a worker needs them.

use crate::{
    cell_client::tickets::Access,
    context::Context,
    directory::{DirectoryError, read, rules::cell},
};
use bulkhead_model::{
    AccountId, CellId,
    api::cell::{ReplicaLoss, ResendReplicas},
    restrictions::Subject,
};
use bulkhead_moves::{call::Failure, ticket::Grant};
use bulkhead_worker::replication::task::{Replicate, Route};
use std::collections::{BTreeMap, BTreeSet};

/// The owner and the cell of each bucket, or why it gets no replicas.
pub(super) type Destinations = BTreeMap<String, Result<(AccountId, CellId), Failure>>;

/// Finds the buckets, and refuses those to which data of the account `source` may not go.
pub(super) fn locate(
    cx: &Context,
    source: AccountId,
    buckets: &BTreeSet<String>,
) -> Result<Destinations, DirectoryError> {
    let view = cx.directory.local_view();
    let regions_of = |known| read::allowed_regions(&view, &known, cx.provisioner.region());
    let allowed = read::account(&view, source)?.map(regions_of).transpose()?;
    let find = |bucket: &str| {
        let Some(owner) = read::bucket(&view, bucket)?.map(|known| known.account) else {
            return Ok(Err("the bucket does not exist".into()));
        };
        let Some(home) = read::account(&view, owner)?.map(|known| known.cell) else {
            return Ok(Err("the bucket's owner was not found".into()));
        };
        let Some(record) = read::cell(&view, &home)?.filter(|record| cell::runs(&record.state)) else {
            return Ok(Err(format!("cell {home} has been written off")));
        };
        let Some(allowed) = &allowed else {
            return Ok(Err("the source account's allowed regions are missing from the directory".into()));
        };
        let region = record.region(cx.provisioner.region()).to_owned();
        if !allowed.contains(&region) {
            return Ok(Err(format!("it is in {region}, which is not an allowed region for the account")));
        }
        Ok::<_, DirectoryError>(Ok((owner, home)))
    };
    buckets.iter().map(|bucket| Ok((bucket.clone(), find(bucket)?.map_err(Failure::Permanent)))).collect()
}

/// The accounts whose changes can affect where these buckets are.
pub(super) fn owners(cx: &Context, buckets: &BTreeSet<String>) -> Result<BTreeSet<AccountId>, DirectoryError> {
    let view = cx.directory.local_view();
    let mut owners = BTreeSet::new();
    for bucket in buckets {
        owners.extend(read::bucket(&view, bucket)?.map(|known| known.account));
    }
    Ok(owners)
}

/// The first call for each destination whose owner has ever gone back in time.
pub(super) fn resends(cx: &Context, destinations: &Destinations) -> Result<Vec<ResendReplicas>, DirectoryError> {
    let view = cx.directory.local_view();
    let mut all = Vec::new();
    for bucket in destinations.keys() {
        let owner = read::bucket(&view, bucket)?.map(|claim| claim.account);
        let Some(owner) = owner.or(read::tombstones::lost_bucket_owner(&view, bucket)?) else { continue };
        let mut losses = Vec::new();
        for (subject, entry) in read::restrictions(&view, Some(owner))?.entries() {
            if let Subject::LostReplicas(since) = *subject {
                losses.push(ReplicaLoss { at: entry.imposed, since });
            }
        }
        if !losses.is_empty() {
            all.push(ResendReplicas { destination: bucket.clone(), losses, after: None });
        }
    }
    Ok(all)
}

/// The sending side of a job.
#[derive(Clone, Copy)]
pub(super) struct Source<'c> {
    pub cell: &'c CellId,
    pub account: AccountId,
    /// The number that the cell has given to the job.
    pub job: u64,
}

/// The access with which the account's cell seals replicas to `peer`.
pub(super) fn sender(Source { cell, account, job }: Source<'_>, peer: &CellId) -> Access {
    Access { cell: cell.clone(), account, grant: Grant::SendReplicas { job }, peer: Some(peer.clone()) }
}

/// The accesses and the task of an account's job. Versions for the `unreachable` cells are postponed.
pub(super) fn job(
    source: Source<'_>,
    destinations: &Destinations,
    unreachable: &BTreeMap<CellId, Failure>,
) -> (Vec<Access>, Replicate) {
    let mut accesses = Vec::new();
    let mut routes = BTreeMap::new();
    let mut position = |access: Access| {
        accesses.iter().position(|known| *known == access).unwrap_or_else(|| {
            accesses.push(access);
            accesses.len() - 1
        })
    };
    for (bucket, destination) in destinations {
        let route = match destination.clone() {
            Err(refusal) => Route::Closed(refusal),
            Ok((_, cell)) if unreachable.contains_key(&cell) => {
                Route::Closed(Failure::Transient(unreachable[&cell].to_string()))
            }
            Ok((account, cell)) => Route::Links {
                source: position(sender(source, &cell)),
                target: position(Access {
                    cell,
                    account,
                    grant: Grant::ReceiveReplicas,
                    peer: Some(source.cell.clone()),
                }),
            },
        };
        routes.insert(bucket.clone(), route);
    }
    if accesses.is_empty() {
        accesses.push(sender(source, source.cell));
    }
    (accesses, Replicate { routes })
}
