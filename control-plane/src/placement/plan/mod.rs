//! Placement of a new account: selects the cells that may take it, computes its quota in each, and has the directory choose and reserve.

pub mod cells;
pub mod headroom;

use super::rules::{self, regions};
use crate::{
    context::Context,
    directory::{
        DirectoryError,
        command::{self, Candidate, Command, Done, Refusal},
        format, read, record,
        rules::{account, cell},
    },
    http::error::Failure,
    limits::{LABEL_CHARS_MAX, LEFT_OUT_MAX, PLACEMENT_ATTEMPTS, REGIONS_MAX},
    secrets,
};
use bulkhead_api::CreateAccount;
use bulkhead_model::{
    AccessKeyId, AccountId, Blueprint, CellId,
    api::control_plane::{Dimension, Figures, Quota, Reservation},
};
use bulkhead_replica::View;
use futures::future::join_all;
use std::collections::BTreeSet;

const RESERVE_LESS: &str = "; use `--reserve-bytes` and `--reserve-objects` to reserve less than the quota";

/// A reserved place in a cell.
pub struct Reserved {
    pub account: AccountId,
    pub key: AccessKeyId,
    pub cell: CellId,
    /// The account's quota, defaults included.
    pub quota: Quota,
}

/// Reserves ids and a place. Retries a few times, because a random id may be taken and candidates may fill up.
pub async fn reserve(cx: &Context, wanted: &CreateAccount) -> Result<Reserved, Failure> {
    let mut last = Refusal::NoCellFits { why: "the fleet has no cells; stamp one with `bulkhead cell stamp`".into() };
    for _ in 0..PLACEMENT_ATTEMPTS {
        let account = account::random_id(&cx.env.rng);
        let key = secrets::access_key_id(&cx.env.rng);
        let Candidates { near, defaults, left_out, regions } = candidates(cx, account, wanted).await?;
        let place = command::PlaceAccount {
            account,
            display_name: wanted.name.clone(),
            email: wanted.email.clone(),
            key: key.clone(),
            limits: wanted.limits,
            quota: wanted.quota,
            regions: wanted.regions.clone(),
            apart: wanted.apart.clone(),
            candidates: near.clone(),
            left_out,
        };
        match propose(cx, wanted, place, regions, defaults.clone()).await {
            Ok((Done::AccountPlaced { cell, .. }, has_defaults)) => {
                let position = near.iter().position(|near| near.cell == cell).filter(|_| has_defaults);
                let default = position.and_then(|at| defaults.get(at)).copied().unwrap_or_default();
                return Ok(Reserved { account, key, cell, quota: wanted.quota.or(default) });
            }
            Ok((
                Done::Ok
                | Done::Claimed { .. }
                | Done::Operation { .. }
                | Done::Setting { .. }
                | Done::First
                | Done::Again { .. },
                _,
            )) => {
                return Err(Failure::failed("the directory returned an unexpected result"));
            }
            // No candidates at all: another attempt would find the same.
            Err(error @ DirectoryError::Refused(Refusal::NoCellFits { .. })) if near.is_empty() => {
                return Err(error.into());
            }
            Err(DirectoryError::Refused(
                refusal @ (Refusal::NoCellFits { .. } | Refusal::AccountIdTaken(_) | Refusal::KeyIdTaken),
            )) => last = refusal,
            Err(error) => return Err(error.into()),
        }
    }
    Err(last.into())
}

/// Capacity to reserve for a new account: as it says, and else its quota of bytes and objects. So what it was told that it may store is there.
fn reservation(wanted: &CreateAccount) -> Figures {
    let reserve = wanted.reserve;
    let quota = wanted.quota;
    let bytes = reserve.bytes.or(quota.bytes);
    let objects = reserve.objects.or(quota.objects);
    Reservation { bytes, objects, ..reserve }.into()
}

/// Proposes the placement, and returns whether the account got default quotas. It gets none until every control-plane node can read the command that has
/// them. Until all read version 7, limits and quota are reserved, and nothing else can be.
async fn propose(
    cx: &Context,
    wanted: &CreateAccount,
    place: command::PlaceAccount,
    regions: Vec<String>,
    defaults: Vec<Quota>,
) -> Result<(Done, bool), DirectoryError> {
    if !wanted.reserve.is_default() || cx.directory.reads(format::V7).await {
        let place = command::PlaceAccount { regions, ..place };
        let reserved = reservation(wanted);
        let command = Command::PlaceAccountReserving { place, defaults, reserved };
        return Ok((cx.directory.propose(command).await?, true));
    }
    if !cx.directory.reads(format::V5).await {
        tracing::warn!(account = %place.account, "no default quota was set, because a control plane node runs an older build");
        return Ok((cx.directory.propose(Command::PlaceAccount(place)).await?, false));
    }
    Ok((cx.directory.propose(Command::PlaceAccountWithin { place, defaults }).await?, true))
}

/// The candidates for an account.
struct Candidates {
    /// In the order of the hash ring.
    near: Vec<Candidate>,
    /// The default quota in each candidate.
    defaults: Vec<Quota>,
    /// The other cells, each with the reason why it is no candidate.
    left_out: Vec<(CellId, String)>,
    /// The regions in which the account may be.
    regions: Vec<String>,
}

/// Finds the candidates: the nearest eligible cells on the hash ring. Their certificates are verified here, signature included: that a cell was opened
/// once is not enough.
async fn candidates(cx: &Context, account: AccountId, wanted: &CreateAccount) -> Result<Candidates, Failure> {
    let view = cx.directory.view().await?;
    let wants = Figures { accounts: 1, ..reservation(wanted) };
    let known = read::cells(&view)?;
    let regions = regions_of(cx, wanted, &known)?;
    refuse_if_too_large(&known, wants)?;
    let sort_cells = || {
        let mut eligible = Vec::new();
        let mut left_out = Vec::new();
        // Said once: it is the same for all cells.
        let mut hint = Some(RESERVE_LESS);
        for (id, cell) in &known {
            let apart = match &wanted.apart {
                Some(group) if read::is_apart(&view, group, id)? => {
                    Some(format!("it already has an account in anti-affinity group {group}"))
                }
                Some(_) | None => None,
            };
            let why = cells::closed(cx, id, cell)
                .or_else(|| elsewhere(cell.region(cx.provisioner.region()), &regions, wanted))
                .or(apart)
                .or_else(|| {
                    cell.load(Figures::default()).exceeds_share(wants).map(|why| why + hint.take().unwrap_or_default())
                })
                .or_else(|| cell.load(cx.watch.figures(id, cell)).refuses(wants));
            match why {
                Some(why) => left_out.push((id.clone(), why)),
                None => eligible.push(id.clone()),
            }
        }
        Ok::<_, Failure>((eligible, left_out))
    };
    let (mut eligible, mut left_out) = sort_cells()?;
    // A cell that is down must not delay accounts that fit elsewhere.
    if eligible.is_empty() {
        cx.watch.recheck(&cx.cells, &known, |_| true).await;
        (eligible, left_out) = sort_cells()?;
    }
    let mut near = rules::candidates(account, &eligible);
    loop {
        let unfit = unfit(cx, &view, &known, &near).await?;
        if unfit.is_empty() {
            break;
        }
        eligible.retain(|id| !unfit.iter().any(|(other, _)| other == id));
        left_out.extend(unfit);
        near = rules::candidates(account, &eligible);
    }
    let far = eligible.into_iter().filter(|id| !near.contains(id));
    left_out.extend(far.map(|id| (id, "other cells come first on the hash ring".to_owned())));
    left_out.truncate(LEFT_OUT_MAX);
    let mut candidates = Vec::new();
    let mut defaults = Vec::new();
    for id in near {
        let Some((_, cell)) = known.iter().find(|(known, _)| *known == id) else { continue };
        defaults.push(default_quota(cx, &view, &id, cell, wanted)?);
        candidates.push(Candidate { seen: cx.watch.figures(&id, cell), cell: id });
    }
    Ok(Candidates { near: candidates, defaults, left_out, regions })
}

/// Refuses a reservation that no cell allows one account, however empty: another cell like them would not help.
fn refuse_if_too_large(known: &[(CellId, record::Cell)], wants: Figures) -> Result<(), Refusal> {
    let serving = known.iter().filter(|(_, cell)| cell::is_in_service(&cell.state));
    let all: Option<Vec<_>> = serving.map(|(_, cell)| cell.load(Figures::default()).exceeds_share(wants)).collect();
    let Some(why) = all.and_then(|mut all| all.pop()) else { return Ok(()) };
    Err(Refusal::NoCellFits {
        why: format!("{why}{RESERVE_LESS}; a larger reservation requires a cell with a larger blueprint"),
    })
}

/// The regions in which an account may be: those that it names, or else one of the fleet's.
fn regions_of(cx: &Context, wanted: &CreateAccount, known: &[(CellId, record::Cell)]) -> Result<Vec<String>, Failure> {
    if !wanted.regions.is_empty() {
        return Ok(wanted.regions.clone());
    }
    let own = cx.provisioner.region();
    let has_cells: BTreeSet<&str> =
        known.iter().filter(|(_, cell)| cell::is_in_service(&cell.state)).map(|(_, cell)| cell.region(own)).collect();
    let home = regions::home(own, &has_cells).map_err(Failure::refused)?;
    Ok(vec![home.to_owned()])
}

/// Why a cell's region rules it out; `None` when it does not.
fn elsewhere(region: &str, regions: &[String], wanted: &CreateAccount) -> Option<String> {
    let is_named = !wanted.regions.is_empty();
    let hint = || if is_named { String::new() } else { format!(" (allow it with `--region {region}`)") };
    (!regions.iter().any(|one| one == region)).then(|| format!("it is in {region}{}", hint()))
}

/// The default quota of a new account in a cell. It is at least what is reserved.
fn default_quota(
    cx: &Context,
    view: &View,
    id: &CellId,
    cell: &record::Cell,
    wanted: &CreateAccount,
) -> Result<Quota, Failure> {
    let kept = read::blueprint(view, &cell.blueprint_hash)?.and_then(|kept| Blueprint::parse(&kept.text).ok());
    let blueprint = kept.or_else(|| cx.provisioner.blueprint(id, cell).ok());
    let capacity = cell.capacity();
    let all =
        blueprint.map(|blueprint| blueprint.account_quota).unwrap_or_default().of(capacity.bytes, capacity.objects);
    let unless = |dimension, default: Option<u64>| {
        let default = default.filter(|_| !wanted.unlimited.contains(&dimension));
        default.map(|default| default.max(reservation(wanted).get(dimension)))
    };
    Ok(Quota {
        bytes: unless(Dimension::Bytes, all.bytes),
        objects: unless(Dimension::Objects, all.objects),
        buckets: None,
    })
}

/// The cells without a valid certificate for their present build, or that do not serve, each with the reason. Cells without a recent observation are observed
/// first, all at once.
pub async fn unfit(
    cx: &Context,
    view: &View,
    known: &[(CellId, record::Cell)],
    of: &[CellId],
) -> Result<Vec<(CellId, String)>, Failure> {
    let of = || known.iter().filter(|(id, _)| of.contains(id));
    let unseen = of().filter(|(id, _)| cx.watch.of(id).is_none());
    join_all(unseen.map(|(id, cell)| cx.watch.look(&cx.cells, id, cell))).await;
    let is_rolling = read::rollout(view)?.is_some_and(|rollout| rollout.is_under_way());
    let mut unfit = Vec::new();
    let mut fit = Vec::new();
    for (id, cell) in of() {
        let why = match (cells::closed(cx, id, cell), cx.watch.of(id).map(|seen| seen.build)) {
            (Some(closed), _) => Some(closed),
            (None, Some(Ok(build))) => cx.certifier.unvouched(view, id, cell, Some(&build))?,
            // A rollout watches such a cell, and may do so for hours.
            (None, Some(Err(_))) if is_rolling => cx.certifier.unvouched(view, id, cell, None)?,
            (None, Some(Err(builds))) => Some(format!("its nodes run different builds: {builds}")),
            (None, None) => Some("none of its nodes answers".into()),
        };
        match why {
            Some(why) => unfit.push((id.clone(), why)),
            None => fit.push(id),
        }
    }
    // A cell that has just lost its majority could not finish creating the account.
    let served = join_all(fit.iter().map(|id| cx.cells.serves(id))).await;
    for (id, served) in fit.into_iter().zip(served) {
        unfit.extend(served.err().map(|error| (id.clone(), format!("it is not serving requests: {error}"))));
    }
    Ok(unfit)
}

/// Validates the placement options of a new account.
pub fn check(wanted: &CreateAccount) -> Result<(), Failure> {
    for dimension in &wanted.unlimited {
        let said = match dimension {
            Dimension::Bytes => wanted.quota.bytes,
            Dimension::Objects => wanted.quota.objects,
            Dimension::Accounts | Dimension::Requests => {
                return Err(Failure::invalid(format!("unlimited accepts bytes and objects, not {dimension}")));
            }
        };
        if let Some(said) = said {
            return Err(Failure::invalid(format!(
                "quota.{dimension} is {said}, but {dimension} is also listed as unlimited; specify only one of the two"
            )));
        }
    }
    let is_label =
        |text: &str| !text.is_empty() && text.len() <= LABEL_CHARS_MAX && text.bytes().all(|b| b.is_ascii_graphic());
    if wanted.regions.len() > REGIONS_MAX || !wanted.regions.iter().all(|region| is_label(region)) {
        return Err(Failure::invalid(format!(
            "an account can have at most {REGIONS_MAX} regions, each with 1 to {LABEL_CHARS_MAX} visible ASCII characters"
        )));
    }
    match &wanted.apart {
        Some(group) if !is_label(group) => Err(Failure::invalid(format!(
            "the group name in apart must have 1 to {LABEL_CHARS_MAX} visible ASCII characters"
        ))),
        Some(_) | None => Ok(()),
    }
}
