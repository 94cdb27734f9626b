//! Locates the destination buckets of an account's replication rules, and checks that they are in allowed regions,
//! before a worker needs them.

use crate::{
    cell_client::tickets::TransferAccess,
    context::Context,
    directory::{DirectoryError, read, rules::cell},
};
use bulkhead_model::{
    AccountId, CellId,
    api::cell::{ReplicaLoss, ResendReplicas},
    restrictions::Restriction,
};
use bulkhead_transfer::{call::TransferFailure, ticket::TicketGrant};
use bulkhead_worker::replication::task::{Replicate, Route};
use std::collections::{BTreeMap, BTreeSet};

/// The owner and cell of each destination bucket, or the reason why it cannot receive replicas.
pub(super) type Destinations = BTreeMap<String, Result<(AccountId, CellId), TransferFailure>>;

/// Locates the buckets, and rejects those that may not receive data of `source_account`.
pub(super) fn locate_destinations(
    cx: &Context,
    source_account: AccountId,
    buckets: &BTreeSet<String>,
) -> Result<Destinations, DirectoryError> {
    let view = cx.directory.local_view();
    let regions_of = |record| read::allowed_regions(&view, &record, cx.provisioner.default_region());
    let allowed_regions = read::account(&view, source_account)?.map(regions_of).transpose()?;
    let locate_bucket = |bucket: &str| {
        let Some(owner) = read::bucket(&view, bucket)?.map(|record| record.account) else {
            return Ok(Err("the bucket does not exist".into()));
        };
        let Some(owner_cell) = read::account(&view, owner)?.map(|record| record.cell) else {
            return Ok(Err("the bucket's owner was not found".into()));
        };
        let Some(record) = read::cell(&view, &owner_cell)?.filter(|record| cell::should_run(&record.state)) else {
            return Ok(Err(format!("cell {owner_cell} has been written off")));
        };
        let Some(allowed_regions) = &allowed_regions else {
            return Ok(Err("the source account's allowed regions are missing from the directory".into()));
        };
        let region = record.region_or(cx.provisioner.default_region()).to_owned();
        if !allowed_regions.contains(&region) {
            return Ok(Err(format!("it is in {region}, which is not an allowed region for the account")));
        }
        Ok::<_, DirectoryError>(Ok((owner, owner_cell)))
    };

    buckets
        .iter()
        .map(|bucket| Ok((bucket.clone(), locate_bucket(bucket)?.map_err(TransferFailure::Permanent))))
        .collect()
}

/// Returns the owners of these buckets. A change to one of those accounts can change the cell that a bucket is in.
pub(super) fn bucket_owners(cx: &Context, buckets: &BTreeSet<String>) -> Result<BTreeSet<AccountId>, DirectoryError> {
    let view = cx.directory.local_view();
    let mut owners = BTreeSet::new();
    for bucket in buckets {
        owners.extend(read::bucket(&view, bucket)?.map(|record| record.account));
    }
    Ok(owners)
}

/// Builds a request to resend replicas, starting at the first page, for each destination bucket whose owner has ever
/// lost replicas in a failover, restore or recovery.
pub(super) fn resend_requests(
    cx: &Context,
    destinations: &Destinations,
) -> Result<Vec<ResendReplicas>, DirectoryError> {
    let view = cx.directory.local_view();
    let mut requests = Vec::new();
    for bucket in destinations.keys() {
        let owner = read::bucket(&view, bucket)?.map(|claim| claim.account);
        let Some(owner) = owner.or(read::tombstones::reserved_bucket_name_owner(&view, bucket)?) else { continue };
        let mut losses = Vec::new();
        for (restriction, entry) in read::restrictions(&view, Some(owner))?.entries() {
            if let Restriction::LostReplicas(since) = *restriction {
                losses.push(ReplicaLoss { occurred_at: entry.imposed_at, since });
            }
        }

        if !losses.is_empty() {
            requests.push(ResendReplicas { destination: bucket.clone(), losses, after: None });
        }
    }

    Ok(requests)
}

/// The account and cell from which a replication job sends object versions.
#[derive(Clone, Copy)]
pub(super) struct ReplicationSource<'c> {
    pub cell: &'c CellId,
    pub account: AccountId,
    /// The number that the cell assigned to this job when it revoked the tickets of earlier jobs.
    pub job_number: u64,
}

/// Returns the permission that lets a worker read the versions to replicate from the account's cell, encrypted for the
/// cell `peer`.
pub(super) fn sender_access(
    ReplicationSource { cell, account, job_number }: ReplicationSource<'_>,
    peer: &CellId,
) -> TransferAccess {
    TransferAccess {
        cell: cell.clone(),
        account,
        grant: TicketGrant::SendReplicas { job_number },
        peer_cell: Some(peer.clone()),
        terms: Some(bulkhead_transfer::terms::JobTerms::ReplicaReceipts),
    }
}

/// Returns the permissions that an account's replication job needs in each cell, and the job's task. Versions whose
/// destination is in one of `unreachable_cells` are postponed.
pub(super) fn build_job(
    source: ReplicationSource<'_>,
    destinations: &Destinations,
    unreachable_cells: &BTreeMap<CellId, TransferFailure>,
) -> (Vec<TransferAccess>, Replicate) {
    let mut accesses = Vec::new();
    let mut routes = BTreeMap::new();
    let mut access_index = |access: TransferAccess| {
        accesses.iter().position(|existing| *existing == access).unwrap_or_else(|| {
            accesses.push(access);
            accesses.len() - 1
        })
    };

    for (bucket, destination) in destinations {
        let route = match destination.clone() {
            Err(rejection) => Route::Unavailable(rejection),
            Ok((_, cell)) if unreachable_cells.contains_key(&cell) => {
                Route::Unavailable(TransferFailure::Transient(unreachable_cells[&cell].to_string()))
            }
            Ok((account, cell)) => Route::Available {
                source: access_index(sender_access(source, &cell)),
                target: access_index(TransferAccess {
                    cell,
                    account,
                    grant: TicketGrant::ReceiveReplicas,
                    peer_cell: Some(source.cell.clone()),
                    terms: None,
                }),
            },
        };

        routes.insert(bucket.clone(), route);
    }

    if accesses.is_empty() {
        accesses.push(sender_access(source, source.cell));
    }
    (accesses, Replicate { routes })
}
