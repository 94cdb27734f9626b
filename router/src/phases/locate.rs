//! Finds the account that a request is for, and that account's cell and epoch. The decision is a pure function of the
//! routing table.

use super::{
    RequestContext,
    identify::{ClaimedKey, RequestIdentity},
};
use crate::{Router, endpoint::LocalCell, error::RouterError, limits, routing::Destination};
use bulkhead_model::{AccountId, RoutingTable, probe, routing::AccountRoute};
use http::HeaderMap;

/// Finds the request's account and cell. An unknown access key, bucket or account may be new, so the request waits
/// briefly for an update of the routing table.
///
/// # Errors
/// Fails in the same cases as [`locate`]. Also returns [`RouterError::StaleTable`] if the table may be outdated, and
/// [`RouterError::Overloaded`] if too many requests are waiting.
pub async fn run(router: &Router, cx: &mut RequestContext) -> Result<(), RouterError> {
    let mut destination = match locate(&router.routing_table.snapshot(), &cx.identity) {
        Err(
            router_error @ (RouterError::UnknownAccessKey
            | RouterError::UnknownBucket
            | RouterError::UnknownRole
            | RouterError::UnknownCell),
        ) if may_appear_in_newer_table(&cx.identity) => {
            let Ok(_permit) = router.table_wait_permits.try_acquire() else { return Err(RouterError::Overloaded) };
            let try_locate = |table: &RoutingTable| locate(table, &cx.identity).ok();
            let result = router.routing_table.wait_for(limits::ROUTING_ENTRY_WAIT_TIMEOUT, try_locate).await;
            result.ok_or(if router.routing_table.is_authoritative() {
                router_error
            } else {
                RouterError::StaleTable
            })?
        }
        result => result?,
    };

    // If the node that relayed the request may already have executed it in some cell, only that cell knows the outcome,
    // so try it first.
    if let Some(route) = cx.maybe_executed_in() {
        destination.route = route.clone();
    }
    set_destination(router, cx, destination)
}

/// Decides whether a request that arrived at a cell endpoint goes to the node's own cell or is relayed to a router.
///
/// # Errors
/// Returns [`RouterError::MissingCredentials`] if the request specifies no account at all, like the health check of a
/// load balancer.
pub(super) async fn run_in_endpoint(
    router: &Router,
    local_cell: &LocalCell,
    headers: &HeaderMap,
    cx: &mut RequestContext,
) -> Result<(), RouterError> {
    if matches!(
        cx.identity,
        RequestIdentity { access_key: ClaimedKey::Anonymous, bucket: None, role_or_topic_owner: None, .. }
    ) {
        return Err(RouterError::MissingCredentials);
    }
    match local_cell.locate(&cx.identity, headers).await {
        Some(destination) => set_destination(router, cx, destination)?,
        None => cx.relay_to(&local_cell.routers),
    }
    Ok(())
}

/// Directs the request to its cell, initially or after its account has moved.
///
/// # Errors
/// Returns [`RouterError::UnknownCell`] if the cell is not in the table.
pub fn set_destination(router: &Router, cx: &mut RequestContext, destination: Destination) -> Result<(), RouterError> {
    cx.cell = Some(router.upstreams.cell(&destination.route.cell).ok_or(RouterError::UnknownCell)?);
    cx.destination = Some(destination);
    Ok(())
}

fn may_appear_in_newer_table(identity: &RequestIdentity) -> bool {
    match identity.access_key {
        ClaimedKey::Anonymous | ClaimedKey::Id(_) => true,
        ClaimedKey::Invalid => false,
    }
}

/// Decides where a request goes.
///
/// A request for an unknown bucket goes to the cell of the account that signed it, because a new bucket exists there
/// before it appears in the routing table.
///
/// # Errors
/// Fails if neither the bucket nor the access key belongs to a known account, or if the account has no cell.
pub fn locate(table: &RoutingTable, identity: &RequestIdentity) -> Result<Destination, RouterError> {
    if matches!(&identity.access_key, ClaimedKey::Id(key) if key.as_str() == probe::ACCESS_KEY_ID) {
        let cell =
            identity.bucket.as_deref().and_then(probe::cell_for_bucket).filter(|cell| table.cells.contains_key(cell));
        let route = AccountRoute { cell: cell.ok_or(RouterError::UnknownAccessKey)?, epoch: probe::EPOCH };
        return Ok(Destination { account: AccountId::PROBE, signer: Some(AccountId::PROBE), route });
    }

    let signer = match &identity.access_key {
        // The generated keys of IAM users are not in the table. They are routed by the account id that is embedded in
        // the key id. Custom keys are listed under a hash of their id.
        ClaimedKey::Id(key) => table.keys.get(key).or_else(|| {
            let account = key.embedded_account_id().or_else(|| table.keys.get(&key.routing_id()));
            account.filter(|account| table.accounts.get(account).is_some())
        }),
        ClaimedKey::Anonymous | ClaimedKey::Invalid => None,
    };

    let bucket_owner = match &identity.bucket {
        Some(bucket) if !identity.creates_bucket() => table.buckets.get(bucket.as_str()),
        Some(_) | None => None,
    };

    let role_or_topic_owner = identity.role_or_topic_owner.filter(|account| table.accounts.get(account).is_some());
    let account =
        bucket_owner.or(signer).or(role_or_topic_owner).ok_or(match (&identity.access_key, &identity.bucket) {
            (ClaimedKey::Id(_) | ClaimedKey::Invalid, _) => RouterError::UnknownAccessKey,
            (ClaimedKey::Anonymous, Some(_)) if !identity.creates_bucket() => RouterError::UnknownBucket,
            // A load balancer that lacks the client certificate for `/readyz` checks health with a request that has no
            // bucket and no key. Fail that check until the first table is loaded.
            (ClaimedKey::Anonymous, _) if table.version == 0 => RouterError::StaleTable,
            (ClaimedKey::Anonymous, _) if identity.role_or_topic_owner.is_some() => RouterError::UnknownRole,
            (ClaimedKey::Anonymous, _) => RouterError::MissingCredentials,
        })?;

    let route = table.accounts.get(&account).ok_or(RouterError::UnknownCell)?;
    Ok(Destination { account, signer, route })
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::{AccessKeyId, Epoch};
    use bulkhead_s3::Call;

    const OWNER: u64 = AccountId::FIRST;
    const OTHER: u64 = AccountId::FIRST + 1;
    const WITHOUT_CELL: u64 = AccountId::FIRST + 2;

    fn account(id: u64) -> AccountId {
        AccountId::new(id).expect("in range")
    }

    fn key(letter: &str) -> AccessKeyId {
        letter.repeat(20).parse().expect("a key id")
    }

    fn table() -> RoutingTable {
        let mut table = RoutingTable { version: 1, ..RoutingTable::default() };
        for (id, letter, cell) in [(OWNER, "A", Some("c1")), (OTHER, "B", Some("c2")), (WITHOUT_CELL, "C", None)] {
            table.keys.insert(key(letter), account(id));
            if let Some(cell) = cell {
                table
                    .accounts
                    .insert(account(id), AccountRoute { cell: cell.parse().expect("a valid name"), epoch: Epoch(3) });
            }
        }

        table.buckets.insert("owned".into(), account(OWNER));
        table
    }

    #[test]
    fn request_goes_to_bucket_owner_otherwise_to_signer() {
        let claimed_key = |letter| ClaimedKey::Id(key(letter));
        let unknown_key = || claimed_key("Z");
        let user_key = |id| ClaimedKey::Id(AccessKeyId::for_user(account(id), 7));
        for (bucket, key, creates_bucket, expected) in [
            (Some("owned"), claimed_key("A"), false, Ok((OWNER, Some(OWNER)))),
            (Some("owned"), claimed_key("B"), false, Ok((OWNER, Some(OTHER)))),
            (Some("owned"), unknown_key(), false, Ok((OWNER, None))),
            (Some("owned"), ClaimedKey::Anonymous, false, Ok((OWNER, None))),
            (Some("owned"), claimed_key("B"), true, Ok((OTHER, Some(OTHER)))),
            (Some("new"), claimed_key("B"), true, Ok((OTHER, Some(OTHER)))),
            (Some("unknown"), claimed_key("B"), false, Ok((OTHER, Some(OTHER)))),
            (Some("unknown"), unknown_key(), false, Err(RouterError::UnknownAccessKey)),
            (Some("unknown"), ClaimedKey::Invalid, false, Err(RouterError::UnknownAccessKey)),
            (Some("unknown"), ClaimedKey::Anonymous, false, Err(RouterError::UnknownBucket)),
            (Some("new"), ClaimedKey::Anonymous, true, Err(RouterError::MissingCredentials)),
            (None, claimed_key("B"), false, Ok((OTHER, Some(OTHER)))),
            (None, unknown_key(), false, Err(RouterError::UnknownAccessKey)),
            (None, ClaimedKey::Anonymous, false, Err(RouterError::MissingCredentials)),
            (None, claimed_key("C"), false, Err(RouterError::UnknownCell)),
            (None, user_key(OTHER), false, Ok((OTHER, Some(OTHER)))),
            (None, user_key(WITHOUT_CELL), false, Err(RouterError::UnknownAccessKey)),
            (Some("owned"), user_key(WITHOUT_CELL), false, Ok((OWNER, None))),
        ] {
            let bucket = bucket.map(str::to_owned);
            let call = creates_bucket.then_some(Call::CreateBucket);
            let identity = RequestIdentity { bucket, access_key: key, operation: call, ..RequestIdentity::default() };
            let result = locate(&table(), &identity)
                .map(|destination| (destination.account.value(), destination.signer.map(AccountId::value)));
            assert_eq!(result, expected, "{identity:?}");
        }
    }

    #[test]
    fn request_without_bucket_or_key_reveals_whether_table_is_loaded() {
        let empty_identity = RequestIdentity::default();
        assert_eq!(locate(&RoutingTable::default(), &empty_identity).map(drop), Err(RouterError::StaleTable));
        assert_eq!(locate(&table(), &empty_identity).map(drop), Err(RouterError::MissingCredentials));
    }

    #[test]
    fn unsigned_sts_request_goes_to_account_of_role() {
        for (id, expected) in [(OTHER, Ok(OTHER)), (WITHOUT_CELL, Err(RouterError::UnknownRole))] {
            let identity = RequestIdentity { role_or_topic_owner: Some(account(id)), ..RequestIdentity::default() };
            let result = locate(&table(), &identity);
            assert!(result.as_ref().is_ok_and(|destination| destination.signer.is_none()) || result.is_err());
            assert_eq!(result.map(|destination| destination.account.value()), expected);
        }
    }

    #[test]
    fn probe_goes_to_named_cell_and_never_to_tenant_bucket() {
        let mut table = table();
        table.cells.insert("c2".parse().expect("a valid name"), Vec::new());
        for (bucket, expected) in [("sthree-probe-c2", Some("c2")), ("sthree-probe-c9", None), ("owned", None)] {
            let identity = RequestIdentity {
                bucket: Some(bucket.into()),
                access_key: ClaimedKey::Id(probe::access_key_id()),
                ..RequestIdentity::default()
            };

            assert_eq!(
                locate(&table, &identity).ok().as_ref().map(|destination| destination.route.cell.as_str()),
                expected
            );
        }
    }

    #[test]
    fn chosen_key_id_is_found_by_its_routing_id() {
        let chosen: AccessKeyId = "a b/c".parse().expect("a key id");
        let identity = RequestIdentity { access_key: ClaimedKey::Id(chosen.clone()), ..RequestIdentity::default() };
        for (owner, expected) in [(OTHER, Ok(Some(account(OTHER)))), (WITHOUT_CELL, Err(RouterError::UnknownAccessKey))]
        {
            let mut table = table();
            table.keys.insert(chosen.routing_id(), account(owner));
            assert_eq!(locate(&table, &identity).map(|destination| destination.signer), expected);
        }
    }

    #[test]
    fn destination_includes_account_epoch() {
        let identity = RequestIdentity { access_key: ClaimedKey::Id(key("B")), ..RequestIdentity::default() };
        let route = locate(&table(), &identity).expect("the key is in the table").route;
        assert_eq!((route.cell.as_str(), route.epoch), ("c2", Epoch(3)));
    }
}
