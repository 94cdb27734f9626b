//! Compares the newest claim in the backup target with those that the directory knows, and adds claims.
//!
//! Copies of a fleet share its id, but each remembers only the claims of its own history. A claim is added at each
//! start and whenever something new is written, so a copy finds an unknown claim if it has missed anything. The target
//! is always read before the directory, which learns of a claim before the target does.

use super::target;
use crate::{
    context::{
        Context,
        target_claims::{is_in_directory, is_sole_voter},
    },
    directory::{
        read,
        record::target_claims::{MissedPeriod, TargetClaims, TargetRole},
    },
    limits::backups::{
        CLAIM_ATTEMPTS, CLAIM_TIMEOUT, PAUSE_TOLERANCE, SEPARATE_CLAIMS_ACCOUNTS_MAX, SHARED_CLAIM_PERIOD,
        TARGET_CHECK_SAMPLE,
    },
    transfers::backups::{
        self,
        apply::change_claims,
        command::{ClaimChange, TargetJobCommand},
    },
};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::StoreError;
use bulkhead_worker::backups::repository::{BackupError, BackupRepository, ClaimKind, TargetClaim, TargetClaimId};
use futures::FutureExt as _;
use tokio::time::{Instant, timeout};

/// Why a caller needs the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Adds no claim of its own, so that files can be deleted from a full target.
    Check,
    /// Adds a claim if this process has just started or resumed.
    Start,
    /// Something new is written, which older copies must notice.
    Write,
}

/// The fleet's relation to the newest owner record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Own,
    /// The record has no claim, because the target is new or only release 0.1.0 has written to it.
    Unclaimed,
    /// The claim is this fleet's own, but a recovery of the directory has lost it.
    Forgotten,
    Unknown,
}

struct Comparison {
    number: u32,
    id: Option<TargetClaimId>,
    verdict: Verdict,
    claims: TargetClaims,
}

/// Returns the role according to this node's replica.
pub fn role(cx: &Context) -> Result<TargetRole, StoreError> {
    Ok(cx.target_claims.local_claims(&cx.directory)?.role)
}

pub async fn load(cx: &Context) -> Result<TargetClaims, BackupError> {
    // In this order, claims are found even while they move from the file to the directory.
    match cx.target_claims.provisional_claims(&cx.directory) {
        Some(claims) => Ok(claims),
        None => Ok(read::backups::target_claims(&cx.directory.linearizable_view().await?)?),
    }
}

/// Several nodes have nowhere to record claims until their upgrade is finished.
pub fn is_supported(cx: &Context) -> bool {
    is_in_directory(&cx.directory) || is_sole_voter(&cx.directory)
}

/// Records a change durably.
pub async fn record(cx: &Context, change: ClaimChange) -> Result<(), BackupError> {
    let guard = cx.target_claims.file_lock.lock().await;
    if !is_in_directory(&cx.directory) {
        return change_file(cx, |claims| Some(change_claims(claims.unwrap_or_default(), change))).await;
    }
    drop(guard);

    move_file_to_directory(cx).await?;
    Ok(cx.propose(TargetJobCommand::ChangeClaims(change)).await?)
}

/// Moves the provisional claims into the directory, once the upgrade is finished.
pub async fn move_file_to_directory(cx: &Context) -> Result<(), BackupError> {
    let _guard = cx.target_claims.file_lock.lock().await;
    let claims = cx.target_claims.provisional_claims(&cx.directory);
    let Some(claims) = claims.filter(|_| is_in_directory(&cx.directory)) else { return Ok(()) };

    cx.propose(TargetJobCommand::ChangeClaims(ClaimChange::Replace(claims))).await?;
    change_file(cx, |_| None).await
}

async fn change_file(
    cx: &Context,
    change: impl FnOnce(Option<TargetClaims>) -> Option<TargetClaims> + Send + 'static,
) -> Result<(), BackupError> {
    let state = cx.target_claims.clone();
    let result = cx.env.tasks.run_blocking_work(move || state.change_provisional_claims(change)).await;
    let result = result.map_err(|error| BackupError::Unavailable(error.to_string()))?;
    result.map_err(|error| BackupError::Unavailable(error.to_string()))
}

fn require_writer(role: TargetRole) -> Result<(), BackupError> {
    match role {
        TargetRole::Writer => Ok(()),
        TargetRole::OlderCopy => Err(older_copy_error()),
        TargetRole::Detached => Err(BackupError::NotOwner(
            "this is a test that was detached from the backup target, so it can only restore from it. To make it the \
             real one, run `bulkhead backup take-over`"
                .into(),
        )),
    }
}

fn older_copy_error() -> BackupError {
    BackupError::NotOwner(
        "this is an older copy: another copy has written to the backup target since. If this is now the real one, run \
         `bulkhead backup take-over`. If it is a test, run `bulkhead backup detach`"
            .into(),
    )
}

/// Makes `repository` writable, after comparing the target with the directory.
///
/// # Errors
/// Returns [`BackupError::NotOwner`] if the target belongs to another fleet, or to another copy of this one.
pub async fn claim(cx: &Context, repository: &mut BackupRepository, purpose: Purpose) -> Result<(), BackupError> {
    let requested_at = cx.env.clock.now();
    require_writer(load(cx).await?.role)?;
    target::acquire_for_fleet(cx, repository).boxed().await?;
    if !is_supported(cx) {
        return Ok(());
    }

    let has_claimed = cx.target_claims.has_claimed_in(cx.target_claims.current_run(&cx.env.clock));
    if purpose == Purpose::Check || purpose == Purpose::Start && has_claimed {
        let Comparison { number, verdict, .. } = compare(cx, repository).boxed().await?;
        if verdict == Verdict::Own || verdict == Verdict::Unclaimed && purpose == Purpose::Check {
            repository.write_under_claim(number);
            return Ok(());
        }
    }

    // As elsewhere, a directory has no time limit, because on a hung mount each attempt would block another thread.
    let is_bucket = repository.target.location.contains("://");
    let attempts = add_claim_or_yield(cx, repository, requested_at).boxed();
    if !is_bucket {
        return attempts.await;
    }
    let result = timeout(CLAIM_TIMEOUT, attempts).await;
    result.unwrap_or_else(|_| Err(BackupError::Unavailable("the backup target does not respond".into())))
}

async fn compare(cx: &Context, repository: &BackupRepository) -> Result<Comparison, BackupError> {
    let run = cx.target_claims.current_run(&cx.env.clock);
    let (number, newest) = repository.newest_claim().await?;
    let mut claims = load(cx).await?;
    require_writer(claims.role)?;
    // On a standalone server, the cell is no independent witness: copying a running server's files also leaves the
    // directory behind the cell.
    claims.is_recovered &= !(cx.target_claims.is_on_server() && is_sole_voter(&cx.directory));

    let now = cx.env.clock.wall_time();
    let fleet = read::fleet(&cx.directory.local_view())?;
    let created_at = fleet.map(|fleet| fleet.id_assigned_at).filter(|created_at| *created_at <= now);
    let verdict = newest.map_or(Verdict::Unclaimed, |newest| {
        judge(&claims, &repository.target.location, newest, created_at, is_sole_voter(&cx.directory))
    });

    if verdict == Verdict::Own {
        cx.target_claims.record_own_claim_seen(run);
    }
    Ok(Comparison { number, id: newest.map(|claim| claim.id), verdict, claims })
}

/// `created_at` is when the directory was created, or rebuilt from a snapshot or from the cells.
fn judge(
    claims: &TargetClaims,
    location: &str,
    newest: TargetClaim,
    created_at: Option<Timestamp>,
    is_sole_voter: bool,
) -> Verdict {
    // The target itself may have gone back. An attempt to follow the newest claim is no sign of that.
    let in_target = claims.by_location.iter().filter(|(known, _)| known == location).flat_map(|(_, ids)| ids);
    let mut later_claims = in_target.filter(|id| id.number > newest.id.number.saturating_add(1));
    if claims.is_known(newest.id) || later_claims.any(|id| id.at >= newest.id.at) {
        return Verdict::Own;
    }

    let is_rebuilt = claims.ids().chain([newest.id]).all(|id| Some(id.at) < created_at);
    let has_grown_during_upgrade = newest.is_provisional && !is_sole_voter && claims.by_location.is_empty();
    if claims.is_recovered || is_rebuilt || has_grown_during_upgrade { Verdict::Forgotten } else { Verdict::Unknown }
}

/// Adds a claim, unless one was begun after `requested_at`, or records that this is an older copy.
async fn add_claim_or_yield(
    cx: &Context,
    repository: &mut BackupRepository,
    requested_at: Instant,
) -> Result<(), BackupError> {
    let state = &cx.target_claims;
    let mut last_claim = state.last_claim.lock().await;
    let is_large = read::meta(&cx.directory.local_view())?.account_count > SEPARATE_CLAIMS_ACCOUNTS_MAX;
    let is_recent =
        |begun_at: Instant| begun_at > requested_at || is_large && begun_at + SHARED_CLAIM_PERIOD > requested_at;

    for _ in 0..CLAIM_ATTEMPTS {
        let begun_at = cx.env.clock.now();
        let has_claimed = state.has_claimed_in(state.current_run(&cx.env.clock));
        let comparison = compare(cx, repository).boxed().await?;
        let kind = match comparison.verdict {
            Verdict::Own if has_claimed => {
                if last_claim.is_some_and(|(number, begun_at)| number == comparison.number && is_recent(begun_at)) {
                    repository.write_under_claim(comparison.number);
                    return Ok(());
                }
                Some(ClaimKind::Write)
            }
            Verdict::Own => Some(ClaimKind::Start),
            Verdict::Unclaimed => (!has_unrecorded_backups(cx, repository).boxed().await?).then_some(ClaimKind::Start),
            Verdict::Forgotten => Some(ClaimKind::Recovery),
            Verdict::Unknown => first_claim_of_copy(cx, repository, &comparison).await?.map(ClaimKind::Disown),
        };

        let Some(kind) = kind else { return Err(become_older_copy(cx, &comparison.claims).await?) };
        if let ClaimKind::Disown(_) = kind {
            tracing::warn!("a copy of this server has written to the backup target; its backups are disregarded");
            super::start_backups(cx, &accounts_with_backups(cx)?).await?;
        }

        let parent = comparison.id.filter(|_| comparison.verdict != Verdict::Unknown);
        if let Some(number) = add(cx, repository, kind, (comparison.number, parent)).boxed().await? {
            *last_claim = Some((number, begun_at));
            return Ok(());
        }
    }

    Err(contention_error())
}

/// Takes the target from whichever fleet or copy has it.
pub async fn seize(cx: &Context, repository: &mut BackupRepository) -> Result<(), BackupError> {
    let fleet = target::fleet_id(&cx.directory.linearizable_view().await?)?;
    let _guard = cx.target_claims.last_claim.lock().await;
    repository.take_over_ownership(fleet).await?;
    if !is_supported(cx) {
        return Ok(());
    }

    for _ in 0..CLAIM_ATTEMPTS {
        let (newest_number, _) = repository.newest_claim().await?;
        if add(cx, repository, ClaimKind::TakeOver, (newest_number, None)).boxed().await?.is_some() {
            return Ok(());
        }
    }
    Err(contention_error())
}

fn contention_error() -> BackupError {
    BackupError::Unavailable("others keep claiming the backup target at the same time; try again".into())
}

/// Returns the number of the new claim, or `None` if another was added first.
async fn add(
    cx: &Context,
    repository: &mut BackupRepository,
    kind: ClaimKind,
    (newest_number, parent): (u32, Option<TargetClaimId>),
) -> Result<Option<u32>, BackupError> {
    let run = cx.target_claims.current_run(&cx.env.clock);
    let number = newest_number.saturating_add(1);
    let id = TargetClaimId { number, at: cx.env.clock.wall_time(), random: cx.env.rng.u64() };
    let is_provisional = !is_in_directory(&cx.directory);

    record(cx, ClaimChange::Announce { location: repository.target.location.clone(), parent, claim: id }).await?;
    if !repository.add_claim(TargetClaim { id, kind, is_provisional }).await? {
        return Ok(None);
    }

    cx.target_claims.record_claim_added(run);
    Ok(Some(number))
}

/// Returns where the unknown claims begin, if they are those of a copy that was started while this process was running.
async fn first_claim_of_copy(
    cx: &Context,
    repository: &BackupRepository,
    comparison: &Comparison,
) -> Result<Option<u32>, BackupError> {
    // A directory that has not been compared with the cells may turn out to be recovered.
    if !cx.directory.raft_replica().is_leader() || cx.directory_verification.routing_blocker(&cx.directory)?.is_some() {
        let reason = "another copy may have written to the backup target; see `bulkhead health` in a minute";
        return Err(BackupError::Unavailable(reason.into()));
    }

    let start = repository.find_unknown_start(comparison.number, |id| comparison.claims.is_known(id)).await?;
    // A machine that was resumed from a snapshot may still have the snapshot's time.
    let latest_time = cx.env.clock.wall_time().plus(PAUSE_TOLERANCE);
    let is_copy = start.iter().chain(&comparison.id).all(|id| id.at <= latest_time)
        && cx.target_claims.has_kept_running_since_own_claim(&cx.env.clock);
    Ok(start.filter(|_| is_copy).map(|start| start.number))
}

/// Returns the error that tells the caller so.
async fn become_older_copy(cx: &Context, claims: &TargetClaims) -> Result<BackupError, BackupError> {
    let until = cx.env.clock.wall_time();
    let target_set_at = read::backups::backup_config(&cx.directory.local_view())?.target_set_at;
    let since = claims.ids().last().map_or(target_set_at, |id| id.at).min(until);
    record(cx, ClaimChange::BecomeOlderCopy(MissedPeriod { since, until })).await?;

    let error = older_copy_error();
    tracing::warn!("{error}");
    Ok(error)
}

/// Release 0.1.0 made no claims, so only its backups show that a target is ahead. One unrecorded backup proves nothing,
/// because a crash can leave one, and neither do those of an attempt that was recorded as failed.
async fn has_unrecorded_backups(cx: &Context, repository: &BackupRepository) -> Result<bool, BackupError> {
    let view = cx.directory.local_view();
    let created_at = read::fleet(&view)?.map(|fleet| fleet.id_assigned_at);
    let recorded_since = created_at.max(Some(read::backups::backup_config(&view)?.target_set_at));
    let sample = backups::read::backups_up_to(&view, TARGET_CHECK_SAMPLE)?;
    drop(view);
    if load(cx).await?.is_recovered {
        return Ok(false);
    }

    for (account, _) in sample {
        let points = repository.list_backups(account, Vec::new()).await?.backups.points;
        let record = backups::read::backup(&cx.directory.linearizable_view().await?, account)?;
        let last =
            record.filter(|record| record.backup.last_error.is_none()).and_then(|record| record.backup.last_backup);
        let Some(last) = last.filter(|last| Some(last.at) >= recorded_since) else { continue };

        let recorded = (&last.chain, last.last_index_number);
        if points.iter().filter(|point| (&point.chain, point.last_index_number) > recorded).count() > 1 {
            return Ok(true);
        }
    }

    Ok(false)
}

pub fn accounts_with_backups(cx: &Context) -> Result<Vec<AccountId>, StoreError> {
    let records = backups::read::all_backups(&cx.directory.local_view())?;
    Ok(records.into_iter().filter(|(_, record)| !record.is_stopped).map(|(account, _)| account).collect())
}
