//! Decides whether a cell is full, estimates when it will be, and reports low capacity in a region.

use super::{DetectedProblem, outage, warning};
use crate::{
    context::health::{CapacityHistory, RefusedUpload},
    directory::rules::load::{CapacityUsage, format_amount},
    limits::{
        HEADROOM_LOW_PERCENT,
        health::{
            FULL_CELL_FREE_BYTES_MAX, FULL_SOON_WITHIN, GROWTH_HISTORY_MIN, GROWTH_SAMPLE_INTERVAL, GROWTH_SAMPLES_MAX,
            REFUSED_UPLOAD_REPORT_DURATION,
        },
    },
};
use bulkhead_api::health::{CellForecast, ProblemKind};
use bulkhead_model::{
    CellId, Timestamp,
    api::control_plane::{ResourceAmounts, ResourceKind},
    erasure::ErasureScheme,
    text,
};
use std::time::Duration;

/// The dimensions in which a cell refuses uploads beyond its capacity.
const STORAGE_DIMENSIONS: [ResourceKind; 2] = [ResourceKind::Bytes, ResourceKind::Objects];

/// Adds an observation to a cell's history. `is_refusing` means that the cell has just refused an upload for lack of
/// storage.
pub fn record_usage(history: &mut CapacityHistory, usage: &CapacityUsage, is_refusing: bool, now: Timestamp) {
    history.samples.retain(|(at, _)| *at <= now);
    if history.samples.back().is_none_or(|(at, _)| at.plus(GROWTH_SAMPLE_INTERVAL) <= now) {
        history.samples.push_back((now, usage.used));
    }
    if history.samples.len() > GROWTH_SAMPLES_MAX {
        history.samples.pop_front();
    }

    history.refused_upload.take_if(|refused| refused.at.plus(REFUSED_UPLOAD_REPORT_DURATION) < now);
    // A refusal can be reported late, after space has been freed, so also record a cell that has hardly any space.
    if (is_refusing || has_hardly_any_space(usage)) && usage.used.objects < usage.capacity.objects {
        let free_bytes = usage.capacity.bytes.saturating_sub(usage.used.bytes);
        let free_bytes = history.refused_upload.map_or(free_bytes, |refused| refused.free_bytes.min(free_bytes));
        history.refused_upload = Some(RefusedUpload { at: now, free_bytes });
    }
}

fn has_hardly_any_space(CapacityUsage { used, capacity, .. }: &CapacityUsage) -> bool {
    capacity.bytes.saturating_sub(used.bytes) < FULL_CELL_FREE_BYTES_MAX.min(capacity.bytes / 100)
}

/// Returns the dimension in which a cell is full. A cell rarely fills to the last byte, so it is also full if hardly
/// any space is left, or if it has recently refused an upload and its free space has not doubled since.
pub fn full_dimension(history: &CapacityHistory, usage: &CapacityUsage, is_refusing: bool) -> Option<ResourceKind> {
    let CapacityUsage { used, capacity, .. } = usage;
    if capacity.objects > 0 && used.objects >= capacity.objects {
        return Some(ResourceKind::Objects);
    }

    let free_bytes = capacity.bytes.saturating_sub(used.bytes);
    let has_refused = is_refusing || history.refused_upload.is_some_and(|refused| free_bytes / 2 <= refused.free_bytes);
    // An upload that is larger than half of the cell says little about the cell.
    let is_full = has_hardly_any_space(usage) || has_refused && free_bytes < used.bytes;
    (is_full && capacity.bytes > 0).then_some(ResourceKind::Bytes)
}

/// Estimates when a cell will be full. Uses the slower growth of the two halves of the history, so that a single large
/// upload or move is not taken for a trend.
pub fn forecast(cell: &CellId, history: &CapacityHistory, usage: &CapacityUsage, now: Timestamp) -> CellForecast {
    let first = history.samples.front().filter(|(at, _)| at.plus(GROWTH_HISTORY_MIN) <= now);
    let middle = history.samples.get(history.samples.len() / 2);
    let full_at = |dimension: ResourceKind| {
        let free = usage.capacity.get(dimension).checked_sub(usage.used.get(dimension))?;
        let at_rate_between = |from: &(Timestamp, ResourceAmounts), to: &(Timestamp, ResourceAmounts)| {
            let growth = to.1.get(dimension).saturating_sub(from.1.get(dimension));
            let elapsed_ms = to.0.0.saturating_sub(from.0.0);
            let remaining_ms = (u128::from(free) * u128::from(elapsed_ms)).checked_div(growth.into())?;
            Some(Timestamp(now.0.checked_add(remaining_ms.try_into().ok()?)?))
        };
        Some(at_rate_between(first?, middle?)?.max(at_rate_between(middle?, &(now, usage.used))?))
    };

    let percent_of =
        |dimension| usage.used.get(dimension).saturating_mul(100).checked_div(usage.capacity.get(dimension));
    CellForecast {
        cell: cell.clone(),
        used_percent: STORAGE_DIMENSIONS.into_iter().filter_map(percent_of).max().unwrap_or(0),
        has_enough_history: first.is_some(),
        bytes_full_at: full_at(ResourceKind::Bytes),
        objects_full_at: full_at(ResourceKind::Objects),
    }
}

/// Returns the dimension that will soon be exhausted, and the time until then.
pub fn soon_full_dimension(forecast: &CellForecast, now: Timestamp) -> Option<(ResourceKind, Duration)> {
    let full_at = forecast.full_at().filter(|at| *at < now.plus(FULL_SOON_WITHIN))?;
    let dimension = if forecast.bytes_full_at == Some(full_at) { ResourceKind::Bytes } else { ResourceKind::Objects };
    Some((dimension, Duration::from_millis(full_at.0.saturating_sub(now.0))))
}

/// Reports a cell that is full, or that will be full after `time_left`.
pub fn full_cell_problem(
    cell: &CellId,
    usage: &CapacityUsage,
    dimension: ResourceKind,
    time_left: Option<Duration>,
    remediation: String,
) -> DetectedProblem {
    let subject = format!("cell {cell}");
    let used = format_amount(dimension, usage.used.get(dimension));
    let capacity = format_amount(dimension, usage.capacity.get(dimension));
    let Some(time_left) = time_left else {
        let impact = "uploads are refused with InsufficientStorage; reads and deletes work";
        return outage(ProblemKind::CellFull, &subject, format!("full ({used} of {capacity})"), impact, remediation);
    };

    let description = format!("will be full in about {} ({used} of {capacity})", text::format_duration(time_left));
    warning(ProblemKind::CellFull, &subject, description, "none yet", remediation)
}

/// Returns whether a cell of `capacity` is larger in `dimension`, and holds the data below its soft limits.
pub fn is_useful_successor(usage: &CapacityUsage, dimension: ResourceKind, capacity: ResourceAmounts) -> bool {
    let successor = CapacityUsage { capacity, ..*usage };
    capacity.get(dimension) > usage.capacity.get(dimension)
        && STORAGE_DIMENSIONS.into_iter().all(|other| usage.used.get(other) <= successor.soft_limit(other))
}

/// Returns the command that replaces a cell with the largest one that fits on the hosts. If the cell already has a
/// successor, of whatever blueprint, the command continues that replacement.
pub fn replace_with_fitted_command(cell: &CellId, scheme: Option<ErasureScheme>) -> String {
    let erasure_option = scheme.map(|scheme| format!(" --erasure {scheme}")).unwrap_or_default();
    format!("bulkhead cell replace {cell} --blueprint fit{erasure_option} --yes")
}

pub fn unfinished_replacement_problem(cell: &CellId, successor: &CellId) -> DetectedProblem {
    warning(
        ProblemKind::OperationStuck,
        &format!("replacement of cell {cell}"),
        format!("its successor {successor} is ready, but the replacement has not been finished"),
        "the successor's cell endpoint may be unavailable until then",
        replace_with_fitted_command(cell, None),
    )
}

/// Reports a temporary cell that a recovery of the directory has found. Nothing removes it automatically.
pub fn leftover_temporary_cell_problem(cell: &CellId) -> DetectedProblem {
    warning(
        ProblemKind::OperationStuck,
        &format!("temporary cell {cell}"),
        "left over from a drill or a rollout that was running before the directory was recovered",
        "none",
        format!("bulkhead cell teardown {cell} --yes"),
    )
}

/// Reports a region that will soon have no capacity for new accounts. `percent` is its free capacity as a percentage of
/// one cell. `floor_percent` is the level at which another cell is created automatically, or 0 if that is disabled.
pub fn check_headroom(region: &str, percent: u64, floor_percent: u64, remediation: &str) -> Option<DetectedProblem> {
    let description = format!("free capacity is down to {percent}% of one cell");
    let impact = if percent == 0 { "new accounts are refused" } else { "none yet" };
    (percent < floor_percent.max(HEADROOM_LOW_PERCENT))
        .then(|| warning(ProblemKind::HeadroomLow, &format!("region {region}"), description, impact, remediation))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::rules::load::SOFT_LIMITS;

    const GIB: u64 = 1 << 30;

    fn amounts(bytes: u64) -> ResourceAmounts {
        ResourceAmounts { bytes, objects: 1_000, ..ResourceAmounts::default() }
    }

    fn usage(bytes: u64) -> CapacityUsage {
        let used = ResourceAmounts { objects: 1, ..amounts(bytes) };
        CapacityUsage { used, capacity: amounts(1_000 * GIB), soft_limits: Some(SOFT_LIMITS) }
    }

    fn hour(number: u64) -> Timestamp {
        Timestamp(number * 3_600_000)
    }

    #[test]
    fn cell_is_full_from_a_refused_upload_until_space_is_freed() {
        let mut history = CapacityHistory::default();
        assert_eq!(full_dimension(&history, &usage(1_000 * GIB - 100), false), Some(ResourceKind::Bytes));
        assert_eq!(full_dimension(&history, &usage(998 * GIB), false), None);
        assert_eq!(full_dimension(&history, &usage(GIB), true), None, "the upload was too large for any cell");

        record_usage(&mut history, &usage(998 * GIB), true, hour(0));
        assert_eq!(full_dimension(&history, &usage(998 * GIB), false), Some(ResourceKind::Bytes));
        assert_eq!(full_dimension(&history, &usage(990 * GIB), false), None);

        record_usage(&mut history, &usage(998 * GIB), false, hour(1));
        assert_eq!(full_dimension(&history, &usage(998 * GIB), false), None);
    }

    #[test]
    fn refusal_that_is_reported_after_space_was_freed_does_not_keep_the_cell_full() {
        let mut history = CapacityHistory::default();
        record_usage(&mut history, &usage(1_000 * GIB), false, hour(0));
        record_usage(&mut history, &usage(990 * GIB), true, hour(0));

        assert_eq!(full_dimension(&history, &usage(990 * GIB), false), None);
    }

    #[test]
    fn only_sustained_growth_gives_an_estimate() {
        let full_at = |hours: u64, gib_at: fn(u64) -> u64| {
            let mut history = CapacityHistory::default();
            for number in 0..=hours {
                record_usage(&mut history, &usage(gib_at(number) * GIB), false, hour(number));
            }
            let cell = "c1".parse().expect("a valid name");
            forecast(&cell, &history, &usage(gib_at(hours) * GIB), hour(hours)).full_at()
        };

        assert_eq!(full_at(10, |number| number * 10), Some(hour(100)));
        assert_eq!(full_at(2, |number| number * 10), None, "the history is too short");
        assert_eq!(full_at(10, |number| number.min(1) * 400), None, "one large upload");
    }

    #[test]
    fn successor_must_have_room_to_grow() {
        let is_useful = |gib| is_useful_successor(&usage(1_000 * GIB), ResourceKind::Bytes, amounts(gib * GIB));
        assert_eq!([900, 1_100, 2_000].map(is_useful), [false, false, true]);
    }

    #[test]
    fn low_headroom_is_reported_before_it_reaches_zero() {
        assert_eq!(check_headroom("eu", HEADROOM_LOW_PERCENT, 0, ""), None);
        let impact = |percent, floor| check_headroom("eu", percent, floor, "").expect("too low").tenant_impact;
        assert_eq!([impact(40, 50), impact(0, 0)], ["none yet", "new accounts are refused"]);
    }
}
