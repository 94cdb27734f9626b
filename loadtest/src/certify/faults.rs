//! Phases with injected faults under the declared load: loss of an AZ, loss of leaders, and a slow disk.

use super::{
    judge,
    loads::TENANTS,
    record::{Event, PhaseTrace},
    run::{Run, sound},
    subject::Node,
};
use crate::{
    client::{Outcome, PayloadHash, Put, Session, Target},
    clock,
    limits::{PROBE_DEADLINE, PROBE_EVERY, PROBE_TIMEOUT},
    load::Phase as Stretch,
};
use anyhow::Context as _;
use bulkhead_api::certificate::Threshold;
use bulkhead_model::{
    api::faults::Fault,
    certification::{Phase, Profile},
};
use futures::future::try_join_all;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// The load runs this long before a node is killed, so that requests are in flight.
const INTO_THE_LOAD: Duration = Duration::from_millis(200);
/// How long the loss of each follower may disturb requests. The loss of the leader takes an election.
const TAKEOVER: Duration = Duration::from_millis(300);
/// A slow leader has handed over within this time. Some requests are refused while it does.
const HANDOVER: Duration = Duration::from_secs(10);
/// The delay added to every flush of the slow disk.
const SLOW_FLUSH: Duration = Duration::from_millis(100);
/// The longest time for a lost AZ's nodes to rejoin, in milliseconds.
const REJOIN_MS_MAX: u64 = 60_000;

/// Kills all nodes of one AZ at once. A quick run spares the leader's AZ, since [`failover`] tests that; a full run kills it.
pub async fn az_loss(run: &mut Run<'_>, trace: &mut PhaseTrace) -> anyhow::Result<()> {
    let leader = run.subject.leader().await?;
    let with_leader = run.profile == Profile::Full;
    let az =
        run.subject.nodes.iter().find(|node| (node.az == leader.az) == with_leader).context("a cell has three AZs")?;
    let lost: Vec<Node> = run.subject.nodes.iter().filter(|node| node.az == az.az).cloned().collect();
    let takeover = if with_leader {
        Duration::from_millis(run.subject.blueprint.certification.failover_gap_ms)
    } else {
        TAKEOVER * run.subject.blueprint.topology.nodes_per_az
    };
    let scale = run.scale(run.declared());
    let stretches = [
        Stretch::new("az_loss_takeover", INTO_THE_LOAD + takeover, scale),
        Stretch::new("az_loss", run.lasts(Phase::AzLoss), scale),
    ];
    let began = run.now_ms();
    let subject = run.subject;
    let view = &mut run.view;
    let engine = &run.main;
    let loading = engine.run(&stretches, |progress| view.tick(progress));
    let (report, killed) = tokio::join!(loading, async {
        tokio::time::sleep(INTO_THE_LOAD).await;
        try_join_all(lost.iter().map(|node| subject.fault(node, &Fault::Kill))).await?;
        anyhow::Ok(clock::now())
    });
    let report = report?;
    let killed = killed?;
    trace.events.push(Event { at_ms: since(run, killed), what: format!("AZ {} is gone", az.az) });
    trace.take(&report, began, |_| true);
    let [takeover, without] = report.phases.as_slice() else { anyhow::bail!("two stretches were asked for") };
    trace.figures = judge::figures(without, TENANTS);
    trace.figures.insert("failed_in_takeover".into(), judge::failed_in(takeover));
    run.require_objectives(trace, run.subject.blueprint.certification.degraded_percent);
    sound(trace, &report);

    let rejoining = clock::now();
    try_join_all(lost.iter().map(|node| run.subject.rejoin(node))).await?;
    let took = u64::try_from((clock::now() - rejoining).as_millis()).unwrap_or(u64::MAX);
    run.event(trace, format!("AZ {} is back", az.az));
    trace.record("rejoin_ms", took, Threshold::AtMost(REJOIN_MS_MAX));
    Ok(())
}

/// Kills the leader, several times, and measures the longest gap between acknowledged writes.
pub async fn failover(run: &mut Run<'_>, trace: &mut PhaseTrace) -> anyhow::Result<()> {
    let account = run.subject.account("failover").await?;
    let lasts = Duration::from_millis(run.timetable.failover_ms);
    let mut longest = 0;
    let mut wrong = 0;
    for _ in 0..run.timetable.failovers {
        let leader = run.subject.leader().await?;
        let stretch = Stretch::new(trace.phase.name(), lasts, run.scale(run.declared()));
        let began = run.now_ms();
        let subject = run.subject;
        let view = &mut run.view;
        let engine = &run.main;
        let stretches = [stretch];
        let loading = engine.run(&stretches, |progress| view.tick(progress));
        let (report, gap) = tokio::join!(loading, async {
            tokio::time::sleep(INTO_THE_LOAD).await;
            subject.fault(&leader, &Fault::Kill).await?;
            let killed = clock::now();
            anyhow::Ok((killed, write_gap(&account.target, &account.bucket, killed, lasts).await))
        });
        let report = report?;
        let (killed, gap) = gap?;
        trace.events.push(Event { at_ms: since(run, killed), what: format!("leader {} is killed", leader.id) });
        trace.take(&report, began, |_| true);
        wrong += judge::wrong(&report);
        if trace.figures.is_empty() {
            trace.figures = judge::figures(report.phases.first().context("a stretch was asked for")?, TENANTS);
        }
        longest = longest.max(u64::try_from(gap.as_millis()).unwrap_or(u64::MAX));
        run.subject.rejoin(&leader).await?;
        run.event(trace, format!("node {} is back", leader.id));
    }
    let most = run.subject.blueprint.certification.failover_gap_ms;
    trace.record("write_gap_ms", longest, Threshold::AtMost(most));
    trace.criteria.push(judge::nothing_wrong(Phase::Failover, wrong));
    Ok(())
}

/// The longest time between two acknowledged writes after `killed`. Measures for `lasts`, and then until a write is acknowledged, but at
/// most for [`PROBE_DEADLINE`].
async fn write_gap(target: &Arc<Target>, bucket: &str, killed: Instant, lasts: Duration) -> Duration {
    let end = killed + lasts;
    let patience = killed + PROBE_DEADLINE;
    let mut last = killed;
    let mut longest = Duration::ZERO;
    let mut version = 0_u64;
    let mut session = Session::new(target.clone(), PayloadHash::Unsigned).with_timeout(PROBE_TIMEOUT);
    loop {
        version += 1;
        let put = Put::generated(bucket, "probe", version, 64);
        let acknowledged = matches!(session.put(&put).await, Outcome::Ok(_));
        let now = clock::now();
        if acknowledged {
            longest = longest.max(now - last);
            last = now;
        }
        let waiting = now - last;
        if (now >= end && acknowledged) || now >= patience {
            return longest.max(waiting);
        }
        tokio::time::sleep(PROBE_EVERY).await;
    }
}

/// Slows down the flushes of one voter: a follower in a quick run, the leader in a full one.
pub async fn slow_disk(run: &mut Run<'_>, trace: &mut PhaseTrace) -> anyhow::Result<()> {
    let leader = run.subject.leader().await?;
    let leads = run.profile == Profile::Full;
    let status = leader.admin.status().await?;
    let mut voters = run.subject.nodes.iter().filter(|node| status.votes(node.id));
    let slow = voters.find(|node| (node.id == leader.id) == leads).context("a cell has several voters")?.clone();
    let ms = u64::try_from(SLOW_FLUSH.as_millis()).unwrap_or(u64::MAX);
    run.subject.fault(&slow, &Fault::SlowDisk { ms }).await?;
    run.event(trace, format!("every flush of node {} takes {ms} ms longer", slow.id));
    let scale = run.scale(run.declared());
    let handover = leads.then(|| Stretch::new("slow_disk_takeover", HANDOVER, scale));
    let stretches: Vec<Stretch> =
        handover.into_iter().chain([Stretch::new("slow_disk", run.lasts(Phase::SlowDisk), scale)]).collect();
    let began = run.now_ms();
    let view = &mut run.view;
    let loaded = run.main.run(&stretches, |progress| view.tick(progress)).await;
    run.subject.fault(&slow, &Fault::Mend).await?;
    run.event(trace, format!("node {} flushes as before", slow.id));
    let report = loaded?;
    trace.take(&report, began, |_| true);
    trace.figures = judge::figures(report.phases.last().context("a stretch was asked for")?, TENANTS);
    if let [takeover, _] = report.phases.as_slice() {
        trace.figures.insert("failed_in_takeover".into(), judge::failed_in(takeover));
    }
    run.require_objectives(trace, run.subject.blueprint.certification.degraded_percent);
    sound(trace, &report);
    Ok(())
}

fn since(run: &Run<'_>, moment: Instant) -> u64 {
    u64::try_from(moment.saturating_duration_since(run.began).as_millis()).unwrap_or(u64::MAX)
}
