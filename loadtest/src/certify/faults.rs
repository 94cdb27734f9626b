//! Certification phases that inject faults while the cell runs at the load that its blueprint declares: loss of an AZ,
//! loss of leaders, and a slow disk.

use super::{
    cell_under_test::Node,
    criteria,
    load_phases::TENANTS_GROUP,
    run::{CertificationRun, require_no_wrong_responses},
    trace::{PhaseTrace, TraceEvent},
};
use crate::{
    client::{Outcome, PutRequest},
    clock,
    limits::{WRITE_PROBE_DURATION_MAX, WRITE_PROBE_INTERVAL, WRITE_PROBE_TIMEOUT},
    load::{LoadAccount, LoadPhase},
    write_acks::WriteAckTracker,
};
use anyhow::Context as _;
use bulkhead_api::certificate::Threshold;
use bulkhead_model::{
    api::faults::Fault,
    certification::{CertificationProfile, Phase},
};
use futures::future::try_join_all;
use std::time::Duration;

/// The load runs this long before a node is killed, so that requests are in flight.
const KILL_DELAY: Duration = Duration::from_millis(200);
/// How long requests may fail or be slow for each follower that is killed. The loss of the leader requires an election,
/// and has its own limit in the blueprint.
const DISRUPTION_PER_KILLED_FOLLOWER: Duration = Duration::from_millis(300);
/// A slow leader hands over leadership within this time. Some requests are rejected during the handover.
const LEADER_HANDOVER_TIME: Duration = Duration::from_secs(10);
/// The delay added to every flush of the slow disk.
const FLUSH_DELAY: Duration = Duration::from_millis(100);
/// The longest time for a lost AZ's nodes to rejoin, in milliseconds.
const REJOIN_MS_MAX: u64 = 60_000;

/// Kills all nodes of one AZ at once. The quick certification profile chooses an AZ without the leader, because
/// [`leader_loss`] tests the loss of the leader. The full profile kills the leader's AZ.
pub async fn az_loss(run: &mut CertificationRun<'_>, trace: &mut PhaseTrace) -> anyhow::Result<()> {
    let leader = run.tested_cell.leader().await?;
    let kills_leader = run.profile == CertificationProfile::Full;
    let node_in_lost_az = run
        .tested_cell
        .nodes
        .iter()
        .find(|node| (node.az == leader.az) == kills_leader)
        .context("a cell has three AZs")?;

    let lost_nodes: Vec<Node> =
        run.tested_cell.nodes.iter().filter(|node| node.az == node_in_lost_az.az).cloned().collect();
    let disruption_time = if kills_leader {
        Duration::from_millis(run.tested_cell.blueprint.certification.failover_gap_ms)
    } else {
        DISRUPTION_PER_KILLED_FOLLOWER * run.tested_cell.blueprint.topology.nodes_per_az
    };

    let scale = run.scale_for_rate(run.declared_rate());
    let load_phases = [
        LoadPhase::new("az_loss_takeover", KILL_DELAY + disruption_time, scale),
        LoadPhase::new("az_loss", run.phase_duration(Phase::AzLoss), scale),
    ];

    let (report, killed_at) = tokio::join!(run.run_load(trace, &run.main, &load_phases), async {
        tokio::time::sleep(KILL_DELAY).await;
        try_join_all(lost_nodes.iter().map(|node| run.tested_cell.inject_fault(node, &Fault::Kill))).await?;
        anyhow::Ok(run.elapsed_ms())
    });

    let report = report?;
    trace.events.push(TraceEvent { at_ms: killed_at?, description: format!("AZ {} is gone", node_in_lost_az.az) });
    let [disruption_result, degraded_result] = report.phases.as_slice() else {
        anyhow::bail!("two stretches were asked for")
    };
    trace.stats = criteria::stats_of_group(degraded_result, TENANTS_GROUP);
    trace.stats.insert("failed_in_takeover".into(), criteria::failed_requests(disruption_result));
    run.require_latency_objectives(trace, run.tested_cell.blueprint.certification.degraded_latency_percent);
    require_no_wrong_responses(trace, &report);

    let rejoin_started_at = clock::now();
    try_join_all(lost_nodes.iter().map(|node| run.tested_cell.restart_and_catch_up(node))).await?;
    let rejoin_ms = u64::try_from((clock::now() - rejoin_started_at).as_millis()).unwrap_or(u64::MAX);
    run.record_event(trace, format!("AZ {} is back", node_in_lost_az.az));
    trace.add_stat_and_criterion("rejoin_ms", rejoin_ms, Threshold::AtMost(REJOIN_MS_MAX));
    Ok(())
}

/// Kills the leader, several times, and measures the longest gap between acknowledged writes.
pub async fn leader_loss(run: &mut CertificationRun<'_>, trace: &mut PhaseTrace) -> anyhow::Result<()> {
    let account = run.tested_cell.create_account("failover").await?.to_load_account();
    let duration = Duration::from_millis(run.schedule.failover_ms);
    let mut longest_gap_ms = 0;
    let mut wrong_responses = 0;
    for _ in 0..run.schedule.leader_kills {
        let leader = run.tested_cell.leader().await?;
        let (report, gap) = tokio::join!(run.run_main_load(trace, run.declared_rate(), duration), async {
            tokio::time::sleep(KILL_DELAY).await;
            run.tested_cell.inject_fault(&leader, &Fault::Kill).await?;
            anyhow::Ok((run.elapsed_ms(), measure_write_gap(&account, duration).await))
        });

        let report = report?;
        let (at_ms, gap) = gap?;
        trace.events.push(TraceEvent { at_ms, description: format!("leader {} is killed", leader.id) });
        wrong_responses += criteria::count_wrong_responses(&report);
        if trace.stats.is_empty() {
            trace.stats =
                criteria::stats_of_group(report.phases.first().context("a stretch was asked for")?, TENANTS_GROUP);
        }

        longest_gap_ms = longest_gap_ms.max(u64::try_from(gap.as_millis()).unwrap_or(u64::MAX));
        run.tested_cell.restart_and_catch_up(&leader).await?;
        run.record_event(trace, format!("node {} is back", leader.id));
    }

    let max_gap_ms = run.tested_cell.blueprint.certification.failover_gap_ms;
    trace.add_stat_and_criterion("write_gap_ms", longest_gap_ms, Threshold::AtMost(max_gap_ms));
    trace.criteria.push(criteria::no_wrong_responses_criterion(Phase::LeaderFailover, wrong_responses));
    Ok(())
}

/// Returns the longest time between two acknowledged writes from now on. Measures for `duration`, and then until a
/// write is acknowledged, but for no longer than [`WRITE_PROBE_DURATION_MAX`].
async fn measure_write_gap(account: &LoadAccount, duration: Duration) -> Duration {
    let started_at = clock::now();
    let acks = WriteAckTracker::starting_at(started_at);
    let mut content_version = 0_u64;
    let mut session = account.session().with_timeout(WRITE_PROBE_TIMEOUT);

    loop {
        content_version += 1;
        let put = PutRequest::with_generated_content(&account.bucket, "probe", content_version, 64);
        let is_acknowledged = matches!(session.put(&put).await, Outcome::Ok(_));
        let now = clock::now();
        if is_acknowledged {
            acks.record(now);
        }

        if (now >= started_at + duration && is_acknowledged) || now >= started_at + WRITE_PROBE_DURATION_MAX {
            return acks.longest_pause(now);
        }
        tokio::time::sleep(WRITE_PROBE_INTERVAL).await;
    }
}

/// Slows down the disk flushes of one voter: a follower in the quick profile, and the leader in the full profile.
pub async fn slow_disk(run: &mut CertificationRun<'_>, trace: &mut PhaseTrace) -> anyhow::Result<()> {
    let leader = run.tested_cell.leader().await?;
    let slows_leader = run.profile == CertificationProfile::Full;
    let status = leader.admin_client.status().await?;
    let mut voters = run.tested_cell.nodes.iter().filter(|node| status.is_voter(node.id));
    let slow_node =
        voters.find(|node| (node.id == leader.id) == slows_leader).context("a cell has several voters")?.clone();
    let delay_ms = u64::try_from(FLUSH_DELAY.as_millis()).unwrap_or(u64::MAX);
    run.tested_cell.inject_fault(&slow_node, &Fault::SlowDisk { ms: delay_ms }).await?;
    run.record_event(trace, format!("every flush of node {} takes {delay_ms} ms longer", slow_node.id));

    let scale = run.scale_for_rate(run.declared_rate());
    let handover_phase = slows_leader.then(|| LoadPhase::new("slow_disk_takeover", LEADER_HANDOVER_TIME, scale));
    let load_phases: Vec<LoadPhase> = handover_phase
        .into_iter()
        .chain([LoadPhase::new("slow_disk", run.phase_duration(Phase::SlowDisk), scale)])
        .collect();
    let result = run.run_load(trace, &run.main, &load_phases).await;
    run.tested_cell.inject_fault(&slow_node, &Fault::ClearAll).await?;
    run.record_event(trace, format!("node {} flushes as before", slow_node.id));

    let report = result?;
    trace.stats = criteria::stats_of_group(report.phases.last().context("a stretch was asked for")?, TENANTS_GROUP);
    if let [handover_result, _] = report.phases.as_slice() {
        trace.stats.insert("failed_in_takeover".into(), criteria::failed_requests(handover_result));
    }

    run.require_latency_objectives(trace, run.tested_cell.blueprint.certification.degraded_latency_percent);
    require_no_wrong_responses(trace, &report);
    Ok(())
}
