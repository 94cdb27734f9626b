//! Tests of the detection and repair of corruption in a node's stored state.

use crate::{
    cluster::{Cluster, KEYS_FAMILY, Node, TIMEOUT, append_command, deadline, put_command, read_value},
    guarantees::{is_log_purged, write_key_batches},
};
use axum::{
    body::{Body, to_bytes},
    extract::Request,
    middleware::{Next, from_fn},
    response::Response,
};
use bulkhead_model::NodeId;
use bulkhead_raft_store::{StateReader as _, StoreError};
use bulkhead_service::{Env, durable::not_found_as_none};
use futures::{
    FutureExt as _,
    future::{join_all, select_all},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::Read as _,
    os::unix::fs::FileExt as _,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

const MIB: u64 = 1 << 20;

fn large_value() -> String {
    "precious".repeat(2_000)
}

/// Returns a group in which every node has flushed [`large_value`] under the key `precious`.
async fn cluster_with_flushed_value() -> Cluster {
    let cluster = Cluster::start_three_node_group(MIB).await;
    for command in [put_command("precious", &large_value()), put_command("other", "intact")] {
        cluster.node(1).replica.propose(command, deadline()).await.expect("written");
    }

    for node in cluster.nodes() {
        node.replica.linearizable_view(deadline()).await.expect("a view");
        node.replica.flush_state().expect("flushed");
    }
    cluster
}

/// Changes one byte of `text` in each file of the state whose name contains `name_fragment`.
fn corrupt_state_files(dir: &Path, name_fragment: &str, text: &[u8]) {
    let generation = fs::read_to_string(dir.join("state/CURRENT")).expect("readable");
    let mut changed_files = 0;
    for entry in fs::read_dir(dir.join("state").join(generation)).expect("listed") {
        let entry = entry.expect("listed");
        if !entry.file_name().to_string_lossy().contains(name_fragment) {
            continue;
        }

        // RocksDB may delete an obsolete file at any time.
        let file = fs::File::options().read(true).write(true).open(entry.path());
        let Some(file) = not_found_as_none(file).expect("writable") else { continue };
        let mut start = Vec::new();
        (&file).take(1 << 16).read_to_end(&mut start).expect("readable");
        if let Some(offset) = start.windows(text.len()).position(|window| window == text) {
            file.write_all_at(b"!", offset as u64).expect("written");
            changed_files += 1;
        }
    }

    assert!(changed_files > 0, "no file contains the text");
}

fn corrupt_value(node: &Node) {
    corrupt_state_files(node.dir.path(), ".blob", b"preciousprecious");
}

fn corrupt_and_detect_by_reading(node: &Node) {
    corrupt_value(node);
    assert!(node.replica.local_view().get(KEYS_FAMILY, b"precious").is_err());
    assert!(node.replica.damage_reason().is_some());
}

async fn restart_when_rebuild_is_needed(cluster: &mut Cluster, id: NodeId) {
    tokio::time::timeout(TIMEOUT, cluster.node(id.0).replica.wait_for_fatal_error())
        .await
        .expect("the node asks for a restart");
    let stopped = cluster.kill(id).await;
    cluster.start_node(stopped).await;
}

async fn assert_intact(cluster: &Cluster) {
    for node in cluster.nodes() {
        let view = node.replica.linearizable_view(deadline()).await.expect("a view");
        assert!(read_value(&view, "precious") == Some(large_value()), "node {}", node.member.node);
        assert_eq!(node.replica.damage_reason(), None);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_checkpoint_is_not_installed_and_its_sender_is_rebuilt() {
    let mut cluster = cluster_with_flushed_value().await;
    let leader = cluster.leader().await;
    // These keys sort after the damaged one, so a verification reaches the damage without reading them.
    write_key_batches(cluster.node(leader.0), "z", 20, &"x".repeat(16 << 10)).await;
    cluster.wait_until("the logs are purged", |cluster| cluster.nodes().all(is_log_purged)).await;

    let leader = cluster.leader().await;
    corrupt_value(cluster.node(leader.0));
    cluster.add_node(4).await;
    cluster.node(leader.0).replica.add_learner(&cluster.node(4).member).await.expect("added");

    restart_when_rebuild_is_needed(&mut cluster, leader).await;
    assert!(cluster.node(4).replica.wait_ready(deadline()).await);
    assert_intact(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_damaged_nodes_are_rebuilt_from_the_third() {
    let mut cluster = cluster_with_flushed_value().await;
    corrupt_and_detect_by_reading(cluster.node(1));
    // Node 2 does not detect its corruption until another node downloads its state, which starts a scrub.
    corrupt_value(cluster.node(2));

    let stopped_node_3 = cluster.kill(NodeId(3)).await;
    let stopped_node_1 = cluster.kill(NodeId(1)).await;
    cluster.start_node(stopped_node_1).await;
    assert!(
        cluster.node(1).replica.damage_reason().is_some(),
        "node 1 is still marked as damaged, and has rejected node 2's damaged copy"
    );
    assert_eq!(read_value(&cluster.node(1).replica.local_view(), "other").as_deref(), Some("intact"));
    cluster.wait_until("node 2 is scrubbed", |cluster| cluster.node(2).replica.damage_reason().is_some()).await;

    cluster.start_node(stopped_node_3).await;
    let stopped_node_1 = cluster.kill(NodeId(1)).await;
    cluster.start_node(stopped_node_1).await;
    restart_when_rebuild_is_needed(&mut cluster, NodeId(2)).await;
    assert_intact(&cluster).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn state_that_does_not_open_is_rebuilt_despite_uncommitted_entries() {
    let mut cluster = cluster_with_flushed_value().await;
    let leader = cluster.leader().await;
    let mut followers = Vec::new();
    for id in (1..=3).filter(|id| *id != leader.0) {
        followers.push(cluster.kill(NodeId(id)).await);
    }

    let proposals =
        (0..20).map(|_| cluster.node(leader.0).replica.propose(put_command("other", "uncommitted"), deadline()));
    assert!(join_all(proposals).await.iter().all(Result::is_err));
    let stopped = cluster.kill(leader).await;

    for follower in followers {
        cluster.start_node(follower).await;
    }
    let successor = cluster.leader().await;
    cluster.node(successor.0).replica.propose(put_command("later", "committed"), deadline()).await.expect("written");
    corrupt_state_files(stopped.dir.path(), "MANIFEST", b"BytewiseComparator");
    cluster.start_node(stopped).await;

    assert_intact(&cluster).await;
    let view = cluster.node(leader.0).replica.local_view();
    assert_eq!(read_value(&view, "other").as_deref(), Some("intact"));
    assert_eq!(read_value(&view, "later").as_deref(), Some("committed"));
    drop(view);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_state_is_not_compacted_to_reclaim_space() {
    let cluster = cluster_with_flushed_value().await;
    let node = cluster.node(1);
    node.replica.propose(put_command("other", "replaced"), deadline()).await.expect("written");
    node.replica.linearizable_view(deadline()).await.expect("a view");
    corrupt_and_detect_by_reading(node);

    let state_dir = node.dir.path().join("state");
    let database_dir = state_dir.join(fs::read_to_string(state_dir.join("CURRENT")).expect("readable"));
    let table_files = || {
        let paths = fs::read_dir(&database_dir).expect("listed").map(|entry| entry.expect("listed").path());
        paths.filter(|path| path.extension().is_some_and(|extension| extension == "sst")).collect::<BTreeSet<_>>()
    };

    let files_before = table_files();
    node.replica.reclaim_large_values(0, &Env::for_tests(1).tasks).await.expect("skipped");
    assert_eq!(table_files(), files_before);
    cluster.stop().await;
}

/// Returns a group in which every node has flushed three large rows, `row-1` to `row-3`, and many small ones.
async fn cluster_with_flushed_rows(mut cluster: Cluster) -> Cluster {
    for id in 1..=3 {
        cluster.add_node(id).await;
    }
    cluster.node(1).replica.form_group(&cluster.members()).await.expect("formed");
    assert!(cluster.node(1).replica.wait_ready(deadline()).await);

    let commands = expected_rows().into_iter().map(|(key, value)| put_command(&key, &value));
    for outcome in join_all(commands.map(|command| cluster.node(1).replica.propose(command, deadline()))).await {
        outcome.expect("written");
    }

    for node in cluster.nodes() {
        assert!(node.replica.wait_ready(deadline()).await);
        node.replica.linearizable_view(deadline()).await.expect("a view");
        node.replica.flush_state().expect("flushed");
    }
    cluster
}

fn expected_rows() -> BTreeMap<String, String> {
    let large = (1..=3).map(|number| (format!("row-{number}"), format!("large-{number}.").repeat(2_000)));
    let small = (100..300).map(|number| (format!("small-{number}"), format!("value-{number}.").repeat(20)));
    large.chain(small).collect()
}

fn all_rows(node: &Node) -> Result<BTreeMap<String, String>, StoreError> {
    let view = node.replica.local_view();
    let mut cursor = view.cursor(KEYS_FAMILY);
    cursor.seek(&[])?;

    let mut rows = BTreeMap::new();
    while let Some((key, value)) = cursor.entry() {
        rows.insert(String::from_utf8_lossy(key).into_owned(), String::from_utf8_lossy(value).into_owned());
        cursor.advance()?;
    }
    Ok(rows)
}

fn corrupt_large_row(node: &Node, number: u64) {
    corrupt_state_files(node.dir.path(), ".blob", format!("large-{number}.").as_bytes());
}

fn detect_damage_on_all_nodes(cluster: &Cluster) {
    assert!(cluster.nodes().all(|node| all_rows(node).is_err() && node.replica.damage_reason().is_some()));
}

async fn next_node_to_restart(cluster: &Cluster) -> NodeId {
    let requests = cluster.nodes().map(|node| node.replica.wait_for_fatal_error().map(|_| node.member.node).boxed());
    tokio::time::timeout(TIMEOUT, select_all(requests)).await.expect("a node asks for a restart").0
}

async fn restart_nodes_until_all_are_intact(cluster: &mut Cluster, expected: &BTreeMap<String, String>) {
    while cluster.nodes().any(|node| node.replica.damage_reason().is_some()) {
        let id = next_node_to_restart(cluster).await;
        restart_when_rebuild_is_needed(cluster, id).await;
    }

    for node in cluster.nodes() {
        assert!(node.replica.wait_ready(deadline()).await);
        node.replica.linearizable_view(deadline()).await.expect("a view");
        assert!(all_rows(node).expect("intact") == *expected, "node {}", node.member.node);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_that_are_each_intact_on_one_node_are_merged_during_writes() {
    let mut cluster = cluster_with_flushed_rows(Cluster::empty(MIB)).await;
    // An append reads its row, which must exist so that the read ends before it reaches a damaged block.
    let counters = ["row-1-counter", "row-2-counter", "row-3-counter"];
    for key in counters {
        cluster.node(1).replica.propose(put_command(key, "x"), deadline()).await.expect("written");
    }
    for node in cluster.nodes() {
        // Releasing a view makes RocksDB rewrite the flushed SST file. That must end before the file is damaged.
        node.replica.linearizable_view(deadline()).await.expect("a view");
        node.replica.flush_state().expect("flushed");
    }

    for id in 1..=3 {
        (1..=3).filter(|number| *number != id).for_each(|number| corrupt_large_row(cluster.node(id), number));
        corrupt_state_files(cluster.node(id).dir.path(), ".sst", format!("value-{}.", 100 + 50 * id).as_bytes());
    }
    detect_damage_on_all_nodes(&cluster);

    // Each counter follows a damaged row, and so comes from another node. If that node were at another log position,
    // the rebuilt node would miss an append or apply it twice.
    let writer = &cluster.node(1).replica;
    let mut restart_request = next_node_to_restart(&cluster).boxed();
    while (&mut restart_request).now_or_never().is_none() {
        // An append may fail while leadership is transferred, so the totals are read afterwards.
        join_all(counters.map(|key| writer.propose(append_command(key, "x"), deadline()))).await;
    }
    drop(restart_request);

    let mut expected = expected_rows();
    writer.propose(append_command(counters[0], "x"), deadline()).await.expect("written");
    let view = writer.linearizable_view(deadline()).await.expect("a view");
    expected.extend(counters.map(|key| (key.to_owned(), read_value(&view, key).expect("appended"))));
    drop(view);

    restart_nodes_until_all_are_intact(&mut cluster, &expected).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_has_rejected_two_damaged_copies_is_rebuilt_from_a_merged_one() {
    let mut cluster = cluster_with_flushed_rows(Cluster::empty(MIB)).await;
    (1..=3).for_each(|id| corrupt_large_row(cluster.node(id), id));
    assert!(all_rows(cluster.node(1)).is_err());

    // The other nodes learn of their damage only because node 1 downloads their states.
    restart_when_rebuild_is_needed(&mut cluster, NodeId(1)).await;
    let is_damaged = |id, cluster: &Cluster| cluster.node(id).replica.damage_reason().is_some();
    cluster.wait_until("the nodes are scrubbed", |cluster| is_damaged(2, cluster) && is_damaged(3, cluster)).await;

    restart_nodes_until_all_are_intact(&mut cluster, &expected_rows()).await;
    cluster.stop().await;
}

fn has_checkpoint(node: &Node) -> bool {
    let mut entries = fs::read_dir(node.dir.path().join("checkpoints")).expect("listed");
    entries.any(|entry| entry.expect("listed").path().extension().is_none())
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_writes_have_stalled_at_different_positions_are_rebuilt() {
    // The rows cause exactly one checkpoint, from which the earlier states are replayed.
    let mut cluster = cluster_with_flushed_rows(Cluster::empty(64 << 10)).await;
    cluster.wait_until("the nodes have a checkpoint", |cluster| cluster.nodes().all(has_checkpoint)).await;
    let leader = cluster.leader().await.0;
    let followers: Vec<_> = (1..=3).filter(|id| *id != leader).collect();
    (1..=3).for_each(|id| corrupt_large_row(cluster.node(id), id));

    let mut expected = expected_rows();
    for &id in &followers {
        let key = format!("row-{id}");
        cluster.node(leader).replica.propose(append_command(&key, "x"), deadline()).await.expect("written");
        expected.get_mut(&key).expect("a large row").push('x');
        cluster.wait_until("Raft stops", |cluster| cluster.node(id).replica.status().fatal_error.is_some()).await;
        assert!(cluster.node(id).replica.linearizable_view(deadline()).await.is_err());
    }
    assert!(all_rows(cluster.node(leader)).is_err());

    restart_nodes_until_all_are_intact(&mut cluster, &expected).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn row_that_only_a_diverged_node_can_read_is_neither_copied_nor_left_out() {
    let refusals = Arc::new(AtomicU64::new(0));
    let mut cluster = Cluster::empty(MIB);
    let shared_refusals = Arc::clone(&refusals);
    cluster.wrap_peer_api = Box::new(move |api| {
        let refusals = Arc::clone(&shared_refusals);
        api.layer(from_fn(move |request: Request, next: Next| {
            let refusals = Arc::clone(&refusals);
            async move {
                let (parts, body) = next.run(request).await.into_parts();
                let body = to_bytes(body, usize::MAX).await.expect("a body");
                let is_unreadable_row = body.starts_with(b"the state store failed");
                refusals.fetch_add(u64::from(is_unreadable_row), Ordering::SeqCst);
                Response::from_parts(parts, Body::from(body))
            }
        }))
    });

    let mut cluster = cluster_with_flushed_rows(cluster).await;
    let stopped = cluster.kill(NodeId(3)).await;
    [1, 2].into_iter().for_each(|id| corrupt_large_row(cluster.node(id), 2));
    detect_damage_on_all_nodes(&cluster);

    let state_dir = stopped.dir.path().join("state");
    let generation = fs::read_to_string(state_dir.join("CURRENT")).expect("readable");
    let marker = "the entries up to 31 had a different result on most other nodes";
    fs::write(state_dir.join(generation).join("DAMAGED"), marker).expect("written");
    cluster.start_node(stopped).await;

    // A merge fails after nodes 1 and 2 have refused the row, so one round of attempts by all nodes has four refusals.
    cluster.wait_until("a merge is retried", |_| refusals.load(Ordering::SeqCst) > 4).await;
    for id in [1, 2] {
        assert!(cluster.node(id).replica.wait_for_fatal_error().now_or_never().is_none(), "there is no source");
        assert!(cluster.node(id).replica.local_view().get(KEYS_FAMILY, b"row-2").is_err());
    }
    cluster.stop().await;
}
