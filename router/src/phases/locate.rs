//! Finds the account that a request is for, its cell, and the epoch of that placement. The decision is a pure function of the
//! table.

use super::{
    RequestCx,
    identify::{Identity, Key},
};
use crate::{Router, endpoint::OwnCell, error::Fault, limits, routing::Location};
use bulkhead_model::{AccountId, RoutingTable, probe, routing::Home};
use http::HeaderMap;

/// Locates the request. An unknown key, bucket or account may be new, so the change feed gets a moment to bring it.
///
/// # Errors
/// As [`locate`]; [`Fault::Unsure`] if the table may be outdated; [`Fault::Overloaded`] if too many requests wait.
pub async fn run(router: &Router, cx: &mut RequestCx) -> Result<(), Fault> {
    let mut location = match locate(&router.table.load(), &cx.identity) {
        Err(fault @ (Fault::UnknownKey | Fault::UnknownBucket | Fault::UnknownRole | Fault::NoHome))
            if may_be_on_its_way(&cx.identity) =>
        {
            let Ok(_waiting) = router.unknown.try_acquire() else { return Err(Fault::Overloaded) };
            let look = |table: &RoutingTable| locate(table, &cx.identity).ok();
            let found = router.table.wait_for(limits::UNKNOWN_TIMEOUT, look).await;
            found.ok_or(if router.table.is_whole() { fault } else { Fault::Unsure })?
        }
        located => located?,
    };
    // Only the cell that may have executed a relayed request has its outcome, so that cell is asked first.
    if let Some(home) = cx.unsettled_at() {
        location.home = home.clone();
    }
    go_to(router, cx, location)
}

/// Locates a request to a cell endpoint: it goes to the node's own cell or to a router.
///
/// # Errors
/// [`Fault::Anonymous`] if the request specifies no account at all, like the health check of a load balancer.
pub(super) async fn in_endpoint(
    router: &Router,
    own: &OwnCell,
    headers: &HeaderMap,
    cx: &mut RequestCx,
) -> Result<(), Fault> {
    if matches!(cx.identity, Identity { key: Key::Anonymous, bucket: None, account: None, .. }) {
        return Err(Fault::Anonymous);
    }
    match own.locate(&cx.identity, headers).await {
        Some(location) => go_to(router, cx, location)?,
        None => cx.relay_to(&own.routers),
    }
    Ok(())
}

/// Directs the request to its cell, at first and after its account has moved.
///
/// # Errors
/// [`Fault::NoHome`] when the cell is not in the table.
pub fn go_to(router: &Router, cx: &mut RequestCx, location: Location) -> Result<(), Fault> {
    cx.cell = Some(router.upstreams.cell(&location.home.cell).ok_or(Fault::NoHome)?);
    cx.location = Some(location);
    Ok(())
}

fn may_be_on_its_way(identity: &Identity) -> bool {
    match identity.key {
        Key::Anonymous | Key::Claimed(_) => true,
        Key::Impossible => false,
    }
}

/// Decides where a request goes.
///
/// A request for an unknown bucket goes to the signer's cell, which knows its own buckets before the table does.
///
/// # Errors
/// When neither bucket nor key leads to an account, or the account has no cell.
pub fn locate(table: &RoutingTable, identity: &Identity) -> Result<Location, Fault> {
    if matches!(&identity.key, Key::Claimed(key) if key.as_str() == probe::KEY) {
        let cell = identity.bucket.as_deref().and_then(probe::cell_of).filter(|cell| table.cells.contains_key(cell));
        let home = Home { cell: cell.ok_or(Fault::UnknownKey)?, epoch: probe::EPOCH };
        return Ok(Location { account: AccountId::PROBE, signer: Some(AccountId::PROBE), home });
    }
    let signer = match &identity.key {
        // Users' keys are made in the cell, and the table does not have them. They go with their account.
        Key::Claimed(key) => {
            table.keys.get(key).or_else(|| key.account().filter(|account| table.accounts.get(account).is_some()))
        }
        Key::Anonymous | Key::Impossible => None,
    };
    let owner = match &identity.bucket {
        Some(bucket) if !identity.creates_bucket() => table.buckets.get(bucket.as_str()),
        Some(_) | None => None,
    };
    let of_role = identity.account.filter(|account| table.accounts.get(account).is_some());
    let account = owner.or(signer).or(of_role).ok_or(match (&identity.key, &identity.bucket) {
        (Key::Claimed(_) | Key::Impossible, _) => Fault::UnknownKey,
        (Key::Anonymous, Some(_)) if !identity.creates_bucket() => Fault::UnknownBucket,
        // Health checks of load balancers without a certificate for `/readyz` look like this: no bucket and no key.
        (Key::Anonymous, _) if table.version == 0 => Fault::Unsure,
        (Key::Anonymous, _) if identity.account.is_some() => Fault::UnknownRole,
        (Key::Anonymous, _) => Fault::Anonymous,
    })?;
    let home = table.accounts.get(&account).ok_or(Fault::NoHome)?;
    Ok(Location { account, signer, home })
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::{AccessKeyId, Epoch};
    use bulkhead_s3::Call;

    const OWNER: u64 = AccountId::FIRST;
    const OTHER: u64 = AccountId::FIRST + 1;
    const HOMELESS: u64 = AccountId::FIRST + 2;

    fn account(id: u64) -> AccountId {
        AccountId::new(id).expect("in range")
    }

    fn key(letter: &str) -> AccessKeyId {
        letter.repeat(20).parse().expect("a key id")
    }

    fn table() -> RoutingTable {
        let mut table = RoutingTable { version: 1, ..RoutingTable::default() };
        for (id, letter, cell) in [(OWNER, "A", Some("c1")), (OTHER, "B", Some("c2")), (HOMELESS, "C", None)] {
            table.keys.insert(key(letter), account(id));
            if let Some(cell) = cell {
                table.accounts.insert(account(id), Home { cell: cell.parse().expect("a label"), epoch: Epoch(3) });
            }
        }
        table.buckets.insert("owned".into(), account(OWNER));
        table
    }

    #[test]
    fn the_owner_of_the_bucket_decides_else_the_signer() {
        let claimed = |letter| Key::Claimed(key(letter));
        let strange = || claimed("Z");
        let of_user = |id| Key::Claimed(AccessKeyId::of_user(account(id), 7));
        for (bucket, key, creates_bucket, expected) in [
            (Some("owned"), claimed("A"), false, Ok((OWNER, Some(OWNER)))),
            (Some("owned"), claimed("B"), false, Ok((OWNER, Some(OTHER)))),
            (Some("owned"), strange(), false, Ok((OWNER, None))),
            (Some("owned"), Key::Anonymous, false, Ok((OWNER, None))),
            (Some("owned"), claimed("B"), true, Ok((OTHER, Some(OTHER)))),
            (Some("new"), claimed("B"), true, Ok((OTHER, Some(OTHER)))),
            (Some("unknown"), claimed("B"), false, Ok((OTHER, Some(OTHER)))),
            (Some("unknown"), strange(), false, Err(Fault::UnknownKey)),
            (Some("unknown"), Key::Impossible, false, Err(Fault::UnknownKey)),
            (Some("unknown"), Key::Anonymous, false, Err(Fault::UnknownBucket)),
            (Some("new"), Key::Anonymous, true, Err(Fault::Anonymous)),
            (None, claimed("B"), false, Ok((OTHER, Some(OTHER)))),
            (None, strange(), false, Err(Fault::UnknownKey)),
            (None, Key::Anonymous, false, Err(Fault::Anonymous)),
            (None, claimed("C"), false, Err(Fault::NoHome)),
            (None, of_user(OTHER), false, Ok((OTHER, Some(OTHER)))),
            (None, of_user(HOMELESS), false, Err(Fault::UnknownKey)),
            (Some("owned"), of_user(HOMELESS), false, Ok((OWNER, None))),
        ] {
            let bucket = bucket.map(str::to_owned);
            let call = creates_bucket.then_some(Call::CreateBucket);
            let identity = Identity { bucket, key, call, ..Identity::default() };
            let found = locate(&table(), &identity)
                .map(|location| (location.account.value(), location.signer.map(AccountId::value)));
            assert_eq!(found, expected, "{identity:?}");
        }
    }

    #[test]
    fn whoever_asks_for_nothing_is_told_whether_there_is_a_table() {
        let nothing = Identity::default();
        assert_eq!(locate(&RoutingTable::default(), &nothing).map(drop), Err(Fault::Unsure));
        assert_eq!(locate(&table(), &nothing).map(drop), Err(Fault::Anonymous));
    }

    #[test]
    fn a_request_that_nobody_signs_goes_to_the_account_whose_role_it_names() {
        for (id, expected) in [(OTHER, Ok(OTHER)), (HOMELESS, Err(Fault::UnknownRole))] {
            let identity = Identity { account: Some(account(id)), ..Identity::default() };
            let found = locate(&table(), &identity);
            assert!(found.as_ref().is_ok_and(|found| found.signer.is_none()) || found.is_err());
            assert_eq!(found.map(|found| found.account.value()), expected);
        }
    }

    #[test]
    fn a_probe_goes_to_the_cell_that_its_bucket_names_and_to_no_bucket_of_a_tenant() {
        let mut table = table();
        table.cells.insert("c2".parse().expect("a label"), Vec::new());
        for (bucket, expected) in [("sthree-probe-c2", Some("c2")), ("sthree-probe-c9", None), ("owned", None)] {
            let identity =
                Identity { bucket: Some(bucket.into()), key: Key::Claimed(probe::key()), ..Identity::default() };
            assert_eq!(locate(&table, &identity).ok().as_ref().map(|found| found.home.cell.as_str()), expected);
        }
    }

    #[test]
    fn the_epoch_is_the_accounts() {
        let identity = Identity { key: Key::Claimed(key("B")), ..Identity::default() };
        let home = locate(&table(), &identity).expect("known").home;
        assert_eq!((home.cell.as_str(), home.epoch), ("c2", Epoch(3)));
    }
}
