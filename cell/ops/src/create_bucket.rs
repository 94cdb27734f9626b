//! CreateBucket: claims the name at the control plane, then commits the bucket to the index.
//!
//! A crash between the two leaves a claim without a bucket. The control plane settles it later by asking the cell, whose answer fences the claim:
//! a late commit under it is refused. While the call waits for the control plane it holds no share of the node's concurrency limit.
//!
//! While the cell is being certified, only accounts reserved for certification get buckets. The control plane does not know these accounts, so
//! their bucket names are not claimed.

use super::{
    Caller, NodeContext, OpError, acls,
    authorise::authorise_in_account,
    context::unexpected,
    names::{ClaimError, ReleaseError},
};
use bulkhead_cell_index::{
    access::{BucketAccess, Ownership},
    command::{BucketChange, Command, Done, Refusal},
    index::Origin,
    residence,
};
use bulkhead_model::{ClaimId, names, settings::BUCKETS_WITH_ACLS};
use bulkhead_moves::Presence;
use bulkhead_s3::Call;

/// The claim id of a name that was not claimed. The control plane's ids begin at 1.
pub const UNCLAIMED: ClaimId = ClaimId(0);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub bucket: String,
    /// As the client requested it; `None` is `us-east-1`.
    pub location: Option<String>,
    /// Settings of the new bucket.
    pub changes: Vec<BucketChange>,
}

/// # Errors
/// `BucketAlreadyExists` when the name is another account's, `BucketAlreadyOwnedByYou` when it is the caller's,
/// [`OpError::NamesUnavailable`] when the control plane cannot be asked, [`OpError::AclsOff`] for an ACL in a bucket without them.
pub async fn run(cell: &NodeContext, caller: &Caller, request: Request) -> Result<(), OpError> {
    let Request { bucket: name, location, mut changes } = request;
    names::check_bucket_name(&name).map_err(|error| OpError::InvalidBucketName(error.to_string()))?;
    let calls = changes.iter().map(BucketChange::call).chain([Call::CreateBucket]);
    for call in calls {
        authorise_in_account(caller, call.permission(), &format!("arn:aws:s3:::{name}"))?;
    }
    if cell.settings.is_on(&BUCKETS_WITH_ACLS, None, None) {
        changes.splice(..0, [BucketChange::Ownership(Ownership::Preferred), BucketChange::PublicAccessBlock(None)]);
    }
    check_acl(&changes)?;
    let owner = caller.account;
    let mut request = caller.request;
    if cell.is_certifying() != owner.is_reserved() || owner == bulkhead_model::AccountId::PROBE {
        return Err(OpError::NamesUnavailable(
            "the cell is being certified, or the account is reserved for certification".into(),
        ));
    }
    if owner.is_reserved() {
        let command = Command::CreateBucket { name, owner, claim: UNCLAIMED, location, changes };
        return match cell.execute(caller, request, command, caller.deadline).await? {
            Done::BucketCreated { .. } => Ok(()),
            other => Err(unexpected(&other)),
        };
    }
    for last in [false, true] {
        let claim = async { cell.names.claim(&name, owner, caller.deadline).await.map_err(OpError::from) };
        caller.park();
        let claim = caller.before_commit(claim).await?;
        let location = location.clone();
        let changes = changes.clone();
        let command = Command::CreateBucket { name: name.clone(), owner, claim, location, changes };
        let created = async {
            check_eviction(cell, caller, &name).await?;
            cell.execute(caller, request, command, caller.deadline).await
        };
        match created.await {
            Ok(Done::BucketCreated { .. }) => return Ok(()),
            Ok(other) => return Err(unexpected(&other)),
            // The control plane settled the claim meanwhile: release it, and try once more with a new one.
            Err(OpError::Refused(Refusal::ClaimFenced)) if !last => {
                let released = async { cell.names.release(&name, claim, caller.deadline).await.map_err(OpError::from) };
                caller.park();
                caller.before_commit(released).await?;
                request = caller.nth_request(1);
            }
            Err(OpError::Refused(refusal)) => {
                if frees_the_name(&refusal) {
                    caller.park();
                    if let Err(error) = give_back(cell, caller, &name, claim).await {
                        tracing::info!(name, %error, "cannot release the name of a refused bucket; the control plane will");
                    }
                }
                return Err(refusal.into());
            }
            Err(error) => return Err(error),
        }
    }
    Err(Refusal::ClaimFenced.into())
}

/// A new bucket may replace another account's bucket only in a copy. An account that is fenced after a failover may have versions that no other cell has.
async fn check_eviction(cell: &NodeContext, caller: &Caller, name: &str) -> Result<(), OpError> {
    // Such a bucket is old enough to be in this node's own state.
    if cell.index.local().bucket(name)?.is_none_or(|known| known.owner == caller.account) {
        return Ok(());
    }
    let view = cell.view(caller).await?;
    let Some(other) = view.bucket(name)?.filter(|known| known.owner != caller.account) else { return Ok(()) };
    match residence::of(view.reader(), other.owner)?.presence {
        Presence::Serving { .. } => Err(Refusal::BucketAlreadyExists.into()),
        Presence::Fenced { .. } => {
            Err(OpError::NamesUnavailable("an earlier bucket of this name is still being removed".into()))
        }
        Presence::Copy { .. } | Presence::Absent { .. } => Ok(()),
    }
}

/// Whether the new bucket may have the ACL that is asked for.
fn check_acl(changes: &[BucketChange]) -> Result<(), OpError> {
    let mut access = BucketAccess::default();
    for change in changes {
        match change {
            BucketChange::Ownership(ownership) => access.ownership = *ownership,
            BucketChange::PublicAccessBlock(block) => access.block = *block,
            BucketChange::Acl(grants) => acls::check(&access, grants)?,
            _ => {}
        }
    }
    Ok(())
}

/// Whether to release the name after this refusal. Not if the bucket exists, the account has moved to another cell, or the claim is fenced already.
fn frees_the_name(refusal: &Refusal) -> bool {
    !matches!(refusal, Refusal::BucketAlreadyOwnedByYou | Refusal::Moved { .. } | Refusal::ClaimFenced)
}

/// Releases a name for which no bucket was created. Fences the claim first, since a concurrent call of the account may hold the same claim and
/// still create one.
async fn give_back(cell: &NodeContext, caller: &Caller, name: &str, claim: ClaimId) -> Result<(), OpError> {
    let settle = Command::SettleClaim { name: name.to_owned(), claim };
    // No request id: a retry of the call has another claim, and must not get the recorded outcome of this one.
    match cell.index.execute(Origin { request: None, routed: caller.routed }, settle, caller.deadline).await?? {
        Done::ClaimSettled { exists: true } => Ok(()),
        Done::ClaimSettled { exists: false } => Ok(cell.names.release(name, claim, caller.deadline).await?),
        other => Err(unexpected(&other)),
    }
}

impl From<ClaimError> for OpError {
    fn from(error: ClaimError) -> Self {
        match error {
            ClaimError::Taken => Refusal::BucketAlreadyExists.into(),
            ClaimError::Invalid(why) => Self::InvalidBucketName(why),
            // If the name was claimed all the same, the control plane settles the claim, since no bucket was created.
            ClaimError::Unavailable(why) => Self::NamesUnavailable(why),
        }
    }
}

impl From<ReleaseError> for OpError {
    fn from(error: ReleaseError) -> Self {
        Self::NamesUnavailable(error.to_string())
    }
}
