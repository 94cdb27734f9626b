//! Tests the cell endpoints (the listeners to which clients connect directly) of a wave's nodes with synthetic
//! requests.
//!
//! These results are evaluated separately from the requests that are sent to the nodes' internal S3 ports. While builds
//! are being compared, an endpoint forwards its requests to all nodes of the cell, so mixing the results would hide
//! differences between the nodes.

use crate::{
    cell_client::CellError,
    context::Context,
    provision::rollout_provisioner::Process,
    rollouts::{
        rules::comparison::{BuildComparison, Verdict},
        synthetic_load::SyntheticLoad,
    },
};
use bulkhead_model::{CellId, request_stats::RequestStats};
use futures::future::{join_all, try_join_all};

/// Sends one round of requests (a write, a read, a listing and a delete) through each node's endpoint. Returns `None`
/// if the results do not prevent the wave from passing.
pub async fn check(
    cx: &Context,
    cell: &CellId,
    nodes: &[&Process],
    build: &str,
    comparison: &mut BuildComparison,
) -> Result<Option<Verdict>, CellError> {
    let addresses =
        try_join_all(nodes.iter().map(|node| cx.cell_admin.plain_http_endpoint(cell, node.admin_address))).await?;
    if addresses.iter().all(Option::is_none) {
        return Ok(None);
    }

    let load = &SyntheticLoad::new(cx, cell).await?;
    let rounds = nodes.iter().zip(addresses).map(|(node, address)| async move {
        let stats = match address {
            Some(address) => load.run_through_endpoint(node, address).await?,
            None => None,
        };
        Ok(EndpointRound { node: &node.name, runs_new_build: node.runs_build(build), is_leader: node.is_leader, stats })
    });

    Ok(match join_all(rounds).await.into_iter().collect::<Result<Vec<_>, String>>() {
        Ok(rounds) => evaluate(&rounds, comparison),
        Err(error) => Some(Verdict::Regression(error)),
    })
}

struct EndpointRound<'a> {
    node: &'a str,
    runs_new_build: bool,
    is_leader: bool,
    /// `None` if the node has no endpoint that the control plane can reach.
    stats: Option<RequestStats>,
}

fn evaluate(rounds: &[EndpointRound<'_>], comparison: &mut BuildComparison) -> Option<Verdict> {
    let sum = |is_included: fn(&&EndpointRound<'_>) -> bool| {
        let mut sum = RequestStats::default();
        rounds.iter().filter(is_included).flat_map(|round| &round.stats).for_each(|stats| sum.add(stats));
        sum
    };

    let old = sum(|round| !round.runs_new_build);
    comparison.add(&sum(|round| round.runs_new_build), &old, &sum(|round| !round.runs_new_build && !round.is_leader));
    if let Verdict::Regression(reason) = comparison.verdict(0) {
        return Some(Verdict::Regression(format!("at the cell endpoint, {reason}")));
    }

    // A firewall may block all endpoints, so an unreachable endpoint counts as failing only if the endpoints of the
    // nodes with the old build respond.
    let is_failing =
        |round: &&EndpointRound<'_>| round.stats.as_ref().map_or(old.request_count() > 0, |stats| stats.errors > 0);
    let failing = rounds.iter().filter(|round| round.runs_new_build).find(is_failing)?;
    Some(Verdict::Undecided(format!("requests to the endpoint of {} are failing", failing.node)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::request_stats::RequestKind;
    use std::time::Duration;

    /// Returns the verdict after `rounds` rounds, each with the given numbers of errors at the endpoints with the new
    /// and the old build. `None` stands for an unreachable endpoint.
    fn verdict(rounds: usize, new_build_errors: Option<u64>, old_build_errors: Option<u64>) -> Option<Verdict> {
        let stats_with_errors = |errors| {
            let mut stats = RequestStats::default();
            (errors..4).for_each(|_| stats.record(RequestKind::Read, Duration::ZERO));
            stats.errors = errors;
            stats
        };

        let endpoint_rounds = [(true, new_build_errors), (false, old_build_errors)].map(|(runs_new_build, errors)| {
            EndpointRound { node: "c1-1", runs_new_build, is_leader: false, stats: errors.map(stats_with_errors) }
        });

        let mut comparison = BuildComparison::default();
        (0..rounds).fold(None, |_, _| evaluate(&endpoint_rounds, &mut comparison))
    }

    #[test]
    fn failing_endpoint_delays_wave_and_then_rejects_build() {
        for old in [Some(0), None] {
            assert_eq!(verdict(10, Some(0), old), None);
            assert!(matches!(verdict(1, Some(2), old), Some(Verdict::Undecided(_))));
            assert!(matches!(verdict(10, Some(2), old), Some(Verdict::Regression(_))));
        }
    }

    #[test]
    fn unreachable_endpoint_delays_wave_only_if_old_endpoint_responds() {
        assert!(matches!(verdict(10, None, Some(0)), Some(Verdict::Undecided(_))));
        assert_eq!(verdict(10, None, None), None);
    }
}
