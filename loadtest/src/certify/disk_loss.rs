//! Loses a disk at half of the declared load, records the rate of its repair, and reads the repaired data.
//!
//! The results are part of the slow disk phase, because older builds reject a certificate with an unknown phase.

use super::{judge, loads::TENANTS, mix, rebuild::Rebuild, record::PhaseTrace, run::Run, subject::CellUnderTest};
use crate::load::{Account, Engine};
use anyhow::Context as _;
use bulkhead_api::certificate::{Criterion, Threshold};
use bulkhead_model::{
    api::{
        cell::{NodeDisk, NodeDiskState},
        faults::Fault,
    },
    certification::Profile,
    text,
};
use std::sync::Arc;

const PREFIX: &str = "disk_loss_";
/// The load during the repair, as a share of the declared rate.
const LOAD_SHARE: f64 = 0.5;
/// Repair must copy this share of the chunks just written to the disk. Retried uploads leave some that need no copy.
const REPAIRED_PERCENT: u64 = 90;

/// Runs the test, and adds its figures and criteria to `trace` with [`PREFIX`].
pub async fn run(run: &mut Run<'_>, trace: &mut PhaseTrace) -> anyhow::Result<()> {
    let mut own = PhaseTrace::new(trace.phase, run.now_ms());
    let ended = lose_and_verify(run, &mut own).await;
    trace.figures.extend(own.figures.into_iter().map(|(name, value)| (format!("{PREFIX}{name}"), value)));
    let prefixed = |criterion: Criterion| Criterion { what: format!("{PREFIX}{}", criterion.what), ..criterion };
    trace.criteria.extend(own.criteria.into_iter().map(prefixed));
    trace.ticks.extend(own.ticks);
    trace.events.extend(own.events);
    trace.notes.extend(own.notes);
    ended
}

async fn lose_and_verify(run: &mut Run<'_>, trace: &mut PhaseTrace) -> anyhow::Result<()> {
    let subject = run.subject;
    let node = subject.nodes.last().context("a cell has nodes")?;
    if node.admin.storage().await?.disks.is_empty() {
        trace.notes.push(format!("the loss of a disk was not tested: build {} does not support it", subject.build));
        return Ok(());
    }
    // Copies that earlier phases left to repair must not count towards the rate.
    subject.wait_until_whole().await?;
    let before = node.admin.storage().await?.disks;
    // A node prefers its own copy, so reading through this node checks the repaired chunks.
    let made = subject.account("disk-loss").await?;
    let account = Account { target: Arc::new(made.target.at(node.s3)), bucket: made.bucket };
    let sample = Engine::prepare(mix::on_every_disk(&subject.blueprint, run.profile), vec![account], 7).await?;
    let after = node.admin.storage().await?.disks;
    let (disk, new_chunks) = choose(&before, &after).context("the node reports no disks")?;
    if needs_new_disk(subject).await? {
        trace.notes.push("the loss of a disk was not tested: the nodes have no spare disk for its shards".into());
        return Ok(());
    }

    run.event(trace, format!("disk {} of node {} is lost", disk.path, node.id));
    let began = run.now_ms();
    let rebuild = subject.lose_disk(node, &disk.path, &run.main, run.scale(run.declared() * LOAD_SHARE)).await?;
    run.event(trace, "the lost chunks are repaired");
    trace.take(&rebuild.load, began, |_| true);
    record(run, trace, &rebuild, new_chunks)?;

    let verified = sample.verify().await?;
    let storage = node.admin.storage().await?;
    trace.record("keys_wrong", verified.wrong, Threshold::AtMost(0));
    trace.record("keys_unreadable", verified.unreadable, Threshold::AtMost(0));
    // A read of a damaged copy succeeds through another node, but marks the disk as suspect.
    let suspect = storage.disks.iter().filter(|disk| disk.state == NodeDiskState::Suspect).count();
    trace.record("disks_with_errors", suspect as u64, Threshold::AtMost(0));
    trace.record("chunks_lost", storage.without_source, Threshold::AtMost(0));
    trace.notes.extend(verified.examples);
    subject.fault(node, &Fault::Mend).await?;
    subject.wait_until_whole().await
}

/// Whether a lost disk may hold shards that no other disk of its node can take. A node's only disk is just emptied.
async fn needs_new_disk(subject: &CellUnderTest) -> anyhow::Result<bool> {
    let blueprint = &subject.blueprint;
    if blueprint.data_disks() == 1 || blueprint.data_disks() > blueprint.disks_per_node_min() {
        return Ok(false);
    }
    let coding = subject.coding().await?;
    let soon = mix::coded_during_run(blueprint).map_or(0, |_| coding.waiting_bytes);
    Ok(soon + coding.coded_bytes + coding.shards_only_bytes > 0)
}

fn record(run: &Run<'_>, trace: &mut PhaseTrace, rebuild: &Rebuild, new_chunks: u64) -> anyhow::Result<()> {
    trace.figures = judge::figures(rebuild.load.phases.first().context("a load has a phase")?, TENANTS);
    match run.profile {
        Profile::Quick => run.require_objectives(trace, run.subject.blueprint.certification.degraded_percent),
        Profile::Full => {
            run.require_objectives(trace, 100);
            trace.require("refused", trace.figures.get("refused").copied().unwrap_or(0), Threshold::AtMost(0));
        }
    }
    super::run::sound(trace, &rebuild.load);
    trace.record("repaired_chunks", rebuild.chunks, Threshold::AtLeast((new_chunks * REPAIRED_PERCENT / 100).max(1)));
    trace.figures.insert("repaired_bytes".into(), rebuild.bytes);
    trace.figures.insert("repair_ms".into(), rebuild.took.as_millis() as u64);
    let rate = rebuild.bytes_per_second() as u64;
    trace.figures.insert("repair_bytes_per_second".into(), rate);
    trace.notes.push(format!("lost a disk and repaired {} at {}/s", text::bytes(rebuild.bytes), text::bytes(rate)));
    Ok(())
}

/// The disk that received the most chunks, and their number. Avoids the index's disk if another one has chunks.
fn choose<'a>(before: &[NodeDisk], after: &'a [NodeDisk]) -> Option<(&'a NodeDisk, u64)> {
    let held = |path: &str| before.iter().find(|disk| disk.path == path).map_or(0, |disk| disk.chunks);
    let grown = after.iter().map(|disk| (disk, disk.chunks.saturating_sub(held(&disk.path))));
    grown.max_by_key(|(disk, new_chunks)| (disk.chunks > 0, !disk.has_index, *new_chunks))
}
