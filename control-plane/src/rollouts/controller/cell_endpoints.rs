//! Tests the cell endpoints of a wave's nodes with synthetic requests.
//!
//! The results are compared separately from those of the nodes. During a comparison, an endpoint spreads its requests
//! over all nodes, so these results would hide differences between the nodes.

use crate::{
    cell_client::CellError,
    context::Context,
    provision::programs::Process,
    rollouts::{
        known_answers::Load,
        rules::comparison::{Comparison, Verdict},
    },
};
use bulkhead_model::{CellId, comparison::Tally};
use futures::future::{join_all, try_join_all};

/// Sends one round through each node's endpoint. Returns `None` if the endpoints do not prevent the wave from passing.
pub async fn check(
    cx: &Context,
    cell: &CellId,
    nodes: &[&Process],
    build: &str,
    comparison: &mut Comparison,
) -> Result<Option<Verdict>, CellError> {
    let addresses = try_join_all(nodes.iter().map(|node| cx.cells.plain_endpoint(cell, node.admin))).await?;
    if addresses.iter().all(Option::is_none) {
        return Ok(None);
    }
    let Some(load) = Load::new(cx, cell).await? else { return Ok(None) };
    let load = &load;
    let rounds = nodes.iter().zip(addresses).map(|(node, address)| async move {
        let tally = match address {
            Some(address) => load.through_endpoint(node, address).await?,
            None => None,
        };
        Ok(Round { node: &node.name, is_new: node.runs(build), is_leader: node.is_leader, tally })
    });
    Ok(match join_all(rounds).await.into_iter().collect::<Result<Vec<_>, String>>() {
        Ok(rounds) => judge(&rounds, comparison),
        Err(wrong) => Some(Verdict::Worse(wrong)),
    })
}

struct Round<'a> {
    node: &'a str,
    is_new: bool,
    is_leader: bool,
    /// `None` if the node has no endpoint that the control plane can reach.
    tally: Option<Tally>,
}

fn judge(rounds: &[Round<'_>], comparison: &mut Comparison) -> Option<Verdict> {
    let sum = |is_included: fn(&&Round<'_>) -> bool| {
        let mut sum = Tally::default();
        rounds.iter().filter(is_included).flat_map(|round| &round.tally).for_each(|tally| sum.add(tally));
        sum
    };
    let old = sum(|round| !round.is_new);
    comparison.add(&sum(|round| round.is_new), &old, &sum(|round| !round.is_new && !round.is_leader));
    if let Verdict::Worse(why) = comparison.verdict(0) {
        return Some(Verdict::Worse(format!("at the cell endpoint, {why}")));
    }
    // A firewall may block all endpoints, so an unreachable one counts only if those of old nodes respond.
    let fails = |round: &&Round<'_>| round.tally.as_ref().map_or(old.requests() > 0, |tally| tally.errors > 0);
    let failing = rounds.iter().filter(|round| round.is_new).find(fails)?;
    Some(Verdict::Undecided(format!("requests to the endpoint of {} are failing", failing.node)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::comparison::Kind;
    use std::time::Duration;

    /// The verdict after some rounds, each with these numbers of errors at a new and an old endpoint.
    fn verdict(rounds: usize, new: Option<u64>, old: Option<u64>) -> Option<Verdict> {
        let tally = |errors| {
            let mut tally = Tally::default();
            (errors..4).for_each(|_| tally.count(Kind::Read, Duration::ZERO));
            tally.errors = errors;
            tally
        };
        let both = [(true, new), (false, old)].map(|(is_new, errors)| Round {
            node: "c1-1",
            is_new,
            is_leader: false,
            tally: errors.map(tally),
        });
        let mut comparison = Comparison::default();
        (0..rounds).fold(None, |_, _| judge(&both, &mut comparison))
    }

    #[test]
    fn a_failing_endpoint_delays_the_wave_and_then_rejects_the_build() {
        for old in [Some(0), None] {
            assert_eq!(verdict(10, Some(0), old), None);
            assert!(matches!(verdict(1, Some(2), old), Some(Verdict::Undecided(_))));
            assert!(matches!(verdict(10, Some(2), old), Some(Verdict::Worse(_))));
        }
    }

    #[test]
    fn an_unreachable_endpoint_delays_the_wave_only_if_an_old_one_responds() {
        assert!(matches!(verdict(10, None, Some(0)), Some(Verdict::Undecided(_))));
        assert_eq!(verdict(10, None, None), None);
    }
}
