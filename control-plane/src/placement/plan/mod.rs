//! Plans the placement of a new account. Selects the candidate cells, computes the account's quota in each, and
//! proposes the command with which the directory chooses a cell and reserves capacity.

pub mod cells;
pub mod headroom;

use super::rules::{self, regions};
use crate::{
    context::Context,
    directory::{
        DirectoryError,
        command::{self, CandidateCell, Command, CommandResult, Rejection},
        read, record,
        rules::{account, cell, standalone},
    },
    http::error::HttpError,
    limits::{EXCLUSION_REASONS_LISTED_MAX, LABEL_CHARS_MAX, PLACEMENT_ATTEMPTS, REGIONS_MAX},
    secrets,
};
use bulkhead_api::CreateAccount;
use bulkhead_model::{
    AccessKeyId, AccountId, Blueprint, CellId,
    api::control_plane::{Quota, Reservation, ResourceAmounts, ResourceKind},
};
use bulkhead_raft_store::View;
use futures::future::join_all;
use std::collections::BTreeSet;

const RESERVE_LESS_HINT: &str = "; use `--reserve-bytes` and `--reserve-objects` to reserve less than the quota";

/// The account id, access key id and cell that were reserved for a new account.
pub struct ReservedAccount {
    pub account: AccountId,
    pub key: AccessKeyId,
    pub cell: CellId,
    /// The account's quota, defaults included.
    pub quota: Quota,
}

/// Reserves an account id, an access key id and capacity in a cell for a new account. Retries a few times, because a
/// random id may be in use and the candidate cells may fill up.
pub async fn reserve_account(cx: &Context, request: &CreateAccount) -> Result<ReservedAccount, HttpError> {
    let mut last_rejection =
        Rejection::NoCellFits { reason: "the fleet has no cells; stamp one with `bulkhead cell stamp`".into() };
    for _ in 0..PLACEMENT_ATTEMPTS {
        let account = account::random_id(&cx.env.rng);
        let key = secrets::generate_access_key_id(&cx.env.rng);
        let Candidates { candidate_cells, default_quotas, excluded_cells, regions, reserved } =
            find_candidates(cx, account, request).await?;
        let placement = command::PlaceAccount {
            account,
            display_name: request.name.clone(),
            email: request.email.clone(),
            key: key.clone(),
            limits: request.limits,
            quota: request.quota,
            regions,
            anti_affinity_group: request.anti_affinity_group.clone(),
            candidates: candidate_cells.clone(),
            excluded_cells,
        };

        let command =
            Command::PlaceAccountWithReservation { placement, default_quotas: default_quotas.clone(), reserved };
        match cx.directory.propose(command).await {
            Ok(CommandResult::AccountPlaced { cell, .. }) => {
                let position = candidate_cells.iter().position(|candidate| candidate.cell == cell);
                let default_quota = position.and_then(|index| default_quotas.get(index)).copied().unwrap_or_default();
                return Ok(ReservedAccount { account, key, cell, quota: request.quota.or(default_quota) });
            }
            Ok(
                CommandResult::Ok
                | CommandResult::BucketClaimed { .. }
                | CommandResult::OperationStarted { .. }
                | CommandResult::SettingChanged { .. }
                | CommandResult::NewRequest
                | CommandResult::DuplicateRequest { .. },
            ) => {
                return Err(HttpError::execution_failed("the directory returned an unexpected result"));
            }
            // There were no candidates at all, so another attempt would fail in the same way.
            Err(error @ DirectoryError::Rejected(Rejection::NoCellFits { .. })) if candidate_cells.is_empty() => {
                return Err(error.into());
            }
            Err(DirectoryError::Rejected(
                rejection @ (Rejection::NoCellFits { .. } | Rejection::AccountIdTaken(_) | Rejection::KeyIdTaken),
            )) => last_rejection = rejection,
            Err(error) => return Err(error.into()),
        }
    }

    Err(last_rejection.into())
}

/// Returns the capacity to reserve for a new account: the requested reservation, or otherwise its quota of bytes and
/// objects. This guarantees that the account can store as much as its quota allows.
///
/// A standalone cell cannot guarantee that, because other programs may fill its disk. There, a quota reserves nothing.
fn reservation(request: &CreateAccount, is_standalone: bool) -> ResourceAmounts {
    let reserve = request.reserve;
    let quota = if is_standalone { Quota::default() } else { request.quota };
    let bytes = reserve.bytes.or(quota.bytes);
    let objects = reserve.objects.or(quota.objects);
    Reservation { bytes, objects, ..reserve }.into()
}

/// The candidate cells for a new account.
struct Candidates {
    /// The first eligible cells that follow the account's id on the hash ring, in that order.
    candidate_cells: Vec<CandidateCell>,
    /// The account's default quota in each of `candidate_cells`.
    default_quotas: Vec<Quota>,
    /// The other cells, each with the reason why it is not a candidate.
    excluded_cells: Vec<(CellId, String)>,
    /// The regions in which the account may be placed.
    regions: Vec<String>,
    /// The capacity to reserve for the account.
    reserved: ResourceAmounts,
}

/// Finds the candidates: the first eligible cells that follow the account's id on the hash ring. Their certificates,
/// including the signatures, are verified here, because a cell's open state alone does not prove that its certificate
/// is still valid.
async fn find_candidates(cx: &Context, account: AccountId, request: &CreateAccount) -> Result<Candidates, HttpError> {
    let view = cx.directory.linearizable_view().await?;
    let cell_records = read::cells(&view)?;
    let reserved = reservation(request, standalone::is_only_cell(cell_records.iter().map(|(_, cell)| cell)));
    let required = ResourceAmounts { accounts: 1, ..reserved };
    let regions = allowed_regions(cx, request, &cell_records)?;
    reject_oversized_reservation(&cell_records, required)?;

    let successors = read::placement::open_successors(&view, &cell_records, cx.env.clock.wall_time())?;

    let partition_cells = || {
        let mut eligible = Vec::new();
        let mut excluded_cells = Vec::new();
        // The hint to reserve less is the same for all cells, so it is added to only one cell's reason.
        let mut hint = Some(RESERVE_LESS_HINT);
        for (id, cell) in &cell_records {
            let group_conflict = match &request.anti_affinity_group {
                Some(group) if read::has_anti_affinity_member(&view, group, id)? => {
                    Some(format!("it already has an account in anti-affinity group {group}"))
                }
                Some(_) | None => None,
            };

            let reason = cells::closed_reason(cx, id, cell)
                .or_else(|| cells::standalone_reason(cx, cell))
                .or_else(|| successors.get(id).map(|successor| format!("cell {successor} replaces it")))
                .or_else(|| region_mismatch(cell.region_or(cx.provisioner.default_region()), &regions, request))
                .or(group_conflict)
                .or_else(|| {
                    cell.capacity_usage(ResourceAmounts::default())
                        .account_share_rejection_reason(required)
                        .map(|reason| reason + hint.take().unwrap_or_default())
                })
                .or_else(|| cell.capacity_usage(cx.cell_monitor.used_capacity(id, cell)).rejection_reason(required));

            match reason {
                Some(reason) => excluded_cells.push((id.clone(), reason)),
                None => eligible.push(id.clone()),
            }
        }

        Ok::<_, HttpError>((eligible, excluded_cells))
    };

    let (mut eligible, mut excluded_cells) = partition_cells()?;
    // Recheck the cells that were down only if no other cell is eligible. The check can take seconds, and must not
    // delay accounts that fit elsewhere.
    if eligible.is_empty() {
        cx.cell_monitor.recheck_down_cells(&cx.cell_admin, &cell_records, |_| true).await;
        (eligible, excluded_cells) = partition_cells()?;
    }

    let mut candidate_cells = rules::candidates(account, &eligible);
    loop {
        let unusable = find_unusable_cells(cx, &view, &cell_records, &candidate_cells).await?;
        if unusable.is_empty() {
            break;
        }
        eligible.retain(|id| !unusable.iter().any(|(other, _)| other == id));
        excluded_cells.extend(unusable);
        candidate_cells = rules::candidates(account, &eligible);
    }

    let remaining_cells = eligible.into_iter().filter(|id| !candidate_cells.contains(id));
    excluded_cells.extend(remaining_cells.map(|id| (id, "other cells come first on the hash ring".to_owned())));
    excluded_cells.truncate(EXCLUSION_REASONS_LISTED_MAX);

    let mut candidates = Vec::new();
    let mut default_quotas = Vec::new();
    for id in candidate_cells {
        let Some((_, cell)) = cell_records.iter().find(|(cell_id, _)| *cell_id == id) else { continue };
        default_quotas.push(default_quota(cx, &view, &id, cell, request)?);
        candidates.push(CandidateCell { usage: cx.cell_monitor.used_capacity(&id, cell), cell: id });
    }

    Ok(Candidates { candidate_cells: candidates, default_quotas, excluded_cells, regions, reserved })
}

/// Rejects a reservation that exceeds, in every cell, the share of the cell's capacity that one account may reserve.
/// Stamping another cell of the same size would not help.
fn reject_oversized_reservation(
    cell_records: &[(CellId, record::Cell)],
    required: ResourceAmounts,
) -> Result<(), Rejection> {
    let current_cells = cell_records.iter().filter(|(_, cell)| cell::is_routed_or_being_stamped(&cell.state));
    let reasons: Option<Vec<_>> = current_cells
        .map(|(_, cell)| cell.capacity_usage(ResourceAmounts::default()).account_share_rejection_reason(required))
        .collect();
    let Some(reason) = reasons.and_then(|mut reasons| reasons.pop()) else { return Ok(()) };
    Err(Rejection::NoCellFits {
        reason: format!("{reason}{RESERVE_LESS_HINT}; a larger reservation requires a cell with a larger blueprint"),
    })
}

/// Returns the regions in which an account may be placed: those in the request, or otherwise one region of the fleet.
fn allowed_regions(
    cx: &Context,
    request: &CreateAccount,
    cell_records: &[(CellId, record::Cell)],
) -> Result<Vec<String>, HttpError> {
    if !request.regions.is_empty() {
        return Ok(request.regions.clone());
    }

    let default_region = cx.provisioner.default_region();
    let regions_with_cells: BTreeSet<&str> = cell_records
        .iter()
        .filter(|(_, cell)| cell::is_routed_or_being_stamped(&cell.state))
        .map(|(_, cell)| cell.region_or(default_region))
        .collect();

    let region =
        regions::default_account_region(default_region, &regions_with_cells).map_err(HttpError::unprocessable)?;
    Ok(vec![region.to_owned()])
}

/// Returns why a cell's region rules the cell out, or `None` if it does not.
fn region_mismatch(region: &str, regions: &[String], request: &CreateAccount) -> Option<String> {
    let has_explicit_regions = !request.regions.is_empty();
    let hint = || if has_explicit_regions { String::new() } else { format!(" (allow it with `--region {region}`)") };
    (!regions.iter().any(|allowed| allowed == region)).then(|| format!("it is in {region}{}", hint()))
}

/// Returns the default quota of a new account in a cell. It is at least as large as the reservation. A standalone cell
/// has none.
fn default_quota(
    cx: &Context,
    view: &View,
    id: &CellId,
    cell: &record::Cell,
    request: &CreateAccount,
) -> Result<Quota, HttpError> {
    if cell.is_standalone() {
        return Ok(Quota::default());
    }

    let stored_blueprint = read::blueprint(view, &cell.blueprint_hash)?
        .and_then(|stored_blueprint| Blueprint::parse(&stored_blueprint.text).ok());
    let blueprint = stored_blueprint.or_else(|| cx.provisioner.blueprint(id, cell).ok());
    let capacity = cell.capacity();
    let blueprint_quota = blueprint
        .map(|blueprint| blueprint.account_quota)
        .unwrap_or_default()
        .for_capacity(capacity.bytes, capacity.objects);

    let default_unless_unlimited = |dimension, default: Option<u64>| {
        let default = default.filter(|_| !request.unlimited.contains(&dimension));
        default.map(|default| default.max(reservation(request, false).get(dimension)))
    };

    Ok(Quota {
        bytes: default_unless_unlimited(ResourceKind::Bytes, blueprint_quota.bytes),
        objects: default_unless_unlimited(ResourceKind::Objects, blueprint_quota.objects),
        buckets: None,
    })
}

/// Returns those of the `selected` cells that have no valid certificate for their current build or do not serve
/// requests, each with the reason. Cells whose status is not known from a recent poll are first polled concurrently.
pub async fn find_unusable_cells(
    cx: &Context,
    view: &View,
    cell_records: &[(CellId, record::Cell)],
    selected: &[CellId],
) -> Result<Vec<(CellId, String)>, HttpError> {
    let selected = || cell_records.iter().filter(|(id, _)| selected.contains(id));
    let unobserved = selected().filter(|(id, _)| cx.cell_monitor.recent_observation(id).is_none());
    join_all(unobserved.map(|(id, cell)| cx.cell_monitor.observe(&cx.cell_admin, id, cell))).await;

    let is_rollout_running = read::last_rollout(view)?.is_some_and(|rollout| rollout.is_in_progress());
    let mut unusable = Vec::new();
    let mut usable = Vec::new();
    for (id, cell) in selected() {
        let reason = match (
            cells::closed_reason(cx, id, cell),
            cx.cell_monitor.recent_observation(id).map(|observation| observation.build),
        ) {
            (Some(reason), _) => Some(reason),
            (None, Some(Ok(build))) => {
                cx.certificate_verifier.invalid_certificate_reason(view, id, cell, Some(&build))?
            }
            // During a rollout, a cell's nodes can run different builds for hours. Skip the build check then,
            // because the rollout monitors the cell.
            (None, Some(Err(_))) if is_rollout_running => {
                cx.certificate_verifier.invalid_certificate_reason(view, id, cell, None)?
            }
            (None, Some(Err(builds))) => Some(format!("its nodes run different builds: {builds}")),
            (None, None) => Some("none of its nodes answers".into()),
        };

        match reason {
            Some(reason) => unusable.push((id.clone(), reason)),
            None => usable.push(id),
        }
    }

    // Check that each remaining cell serves requests right now. A cell that has lost its majority since the last
    // observation could not create the account.
    let results = join_all(usable.iter().map(|id| cx.cell_admin.check_serving(id))).await;
    for (id, result) in usable.into_iter().zip(results) {
        unusable.extend(result.err().map(|error| (id.clone(), format!("it is not serving requests: {error}"))));
    }
    Ok(unusable)
}

/// Validates the placement options of a new account.
pub fn validate_request(request: &CreateAccount) -> Result<(), HttpError> {
    for dimension in &request.unlimited {
        let quota_value = match dimension {
            ResourceKind::Bytes => request.quota.bytes,
            ResourceKind::Objects => request.quota.objects,
            ResourceKind::Accounts | ResourceKind::Requests => {
                return Err(HttpError::bad_request(format!("unlimited accepts bytes and objects, not {dimension}")));
            }
        };

        if let Some(quota_value) = quota_value {
            return Err(HttpError::bad_request(format!(
                "quota.{dimension} is {quota_value}, but {dimension} is also listed as unlimited; specify only one of \
                 the two"
            )));
        }
    }

    let is_valid_name =
        |text: &str| !text.is_empty() && text.len() <= LABEL_CHARS_MAX && text.bytes().all(|b| b.is_ascii_graphic());
    if request.regions.len() > REGIONS_MAX || !request.regions.iter().all(|region| is_valid_name(region)) {
        return Err(HttpError::bad_request(format!(
            "an account can have at most {REGIONS_MAX} regions, each with 1 to {LABEL_CHARS_MAX} visible ASCII \
             characters"
        )));
    }

    match &request.anti_affinity_group {
        Some(group) if !is_valid_name(group) => Err(HttpError::bad_request(format!(
            "the group name in apart must have 1 to {LABEL_CHARS_MAX} visible ASCII characters"
        ))),
        Some(_) | None => Ok(()),
    }
}
