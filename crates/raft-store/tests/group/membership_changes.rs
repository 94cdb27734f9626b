//! Tests of membership changes: leadership transfer, replacement of voters, and a node that has lost its data.

use crate::cluster::{Cluster, POLL_INTERVAL, TIMEOUT, append_command, deadline, now, put_command, read_value};
use bulkhead_model::NodeId;
use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

/// Sets the group's voters through the current leader, and retries until that succeeds.
async fn set_voters(cluster: &Cluster, voters: &[u64]) {
    let voters: Vec<NodeId> = voters.iter().copied().map(NodeId).collect();
    let retry_deadline = deadline();
    loop {
        let leader = cluster.leader().await;
        match cluster.node(leader.0).replica.set_members(&voters).await {
            Ok(()) => return,
            Err(error) => assert!(now() < retry_deadline, "{error}"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Adds a new node and waits until it has caught up with the leader.
async fn add_learner(cluster: &mut Cluster, id: u64) {
    let new_id = cluster.add_node(id).await;
    let member = cluster.node(new_id).member.clone();
    let retry_deadline = deadline();
    loop {
        let leader = cluster.leader().await;
        match cluster.node(leader.0).replica.add_learner(&member).await {
            Ok(()) => break,
            Err(error) => assert!(now() < retry_deadline, "{error}"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    let leader = cluster.leader().await;
    let leader_applied = cluster.node(leader.0).replica.status().applied_entries;
    cluster
        .wait_until("the learner caught up", |cluster| {
            cluster.node(id).replica.status().applied_entries >= leader_applied
        })
        .await;
    assert!(cluster.node(leader.0).replica.status().learners.contains(&member));
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_can_be_transferred_and_a_voter_replaced() {
    let (mut cluster, leader) = Cluster::start_with_leader().await;
    let successor = NodeId(leader.0 % 3 + 1);
    cluster.node(leader.0).replica.transfer_leader(successor).await.expect("the transfer is requested");
    cluster.wait_until("the lead is handed over", |cluster| cluster.node(successor.0).replica.is_leader()).await;

    let removed = NodeId(successor.0 % 3 + 1);
    cluster.kill(removed).await;
    // The first replacement node fails too, so a second one is added.
    add_learner(&mut cluster, 4).await;
    cluster.kill(NodeId(4)).await;
    add_learner(&mut cluster, 5).await;

    let voters: Vec<u64> = [1, 2, 3, 5].into_iter().filter(|id| *id != removed.0).collect();
    for _ in 0..2 {
        set_voters(&cluster, &voters).await;
    }

    let learners = |cluster: &Cluster| cluster.node(successor.0).replica.status().learners;
    cluster.wait_until("the dead learner has left the group", |cluster| learners(cluster).is_empty()).await;
    cluster.node(successor.0).replica.propose(put_command("k", "v"), deadline()).await.expect("proposed");

    let view = cluster.node(5).replica.linearizable_view(deadline()).await.expect("a view");
    assert_eq!(read_value(&view, "k"), Some("v".into()));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_can_become_a_learner_that_serves_until_it_is_removed() {
    let mut cluster = Cluster::start_three_node_group(u64::MAX).await;
    add_learner(&mut cluster, 4).await;
    set_voters(&cluster, &[1, 2, 3, 4]).await;

    let demoted = cluster.leader().await;
    let voter_ids: Vec<u64> = (1..=4).filter(|id| *id != demoted.0).collect();
    let voters: Vec<NodeId> = voter_ids.iter().copied().map(NodeId).collect();
    let retry_deadline = deadline();
    for _ in 0..2 {
        loop {
            let leader = cluster.leader().await;
            match cluster.node(leader.0).replica.set_members_with_learner(&voters, Some(demoted)).await {
                Ok(()) => break,
                Err(error) => assert!(now() < retry_deadline, "{error}"),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    let learners = |cluster: &Cluster| cluster.node(voter_ids[0]).replica.status().learners;
    cluster.wait_until("the old leader is a learner", |cluster| learners(cluster).len() == 1).await;
    cluster.node(demoted.0).replica.propose(put_command("k", "v"), deadline()).await.expect("proposed");
    let view = cluster.node(demoted.0).replica.linearizable_view(deadline()).await.expect("a view");
    assert_eq!(read_value(&view, "k"), Some("v".into()));

    set_voters(&cluster, &voter_ids).await;
    cluster.wait_until("the learner has left the group", |cluster| learners(cluster).is_empty()).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replacing_all_voters_under_load_loses_no_writes() {
    let mut cluster = Cluster::start_three_node_group(1 << 20).await;
    let stop = AtomicBool::new(false);
    // Writes are proposed on the new node, which stays in the group. `acknowledged` collects each value whose append
    // was acknowledged.
    let mut acknowledged = Vec::new();
    let mut replaced_count = 0;
    let filler = "x".repeat(2 << 10);

    for old_node in 1..=3_u64 {
        let new_node = old_node + 3;
        add_learner(&mut cluster, new_node).await;
        let voters: Vec<u64> = (old_node + 1..=new_node).collect();
        stop.store(false, Ordering::SeqCst);

        let writing_node = cluster.node(new_node);
        let write_until_stopped = async {
            let mut written = Vec::new();
            for n in 0_u64.. {
                let value = format!("{old_node}-{n},");
                if writing_node.replica.propose(append_command("list", &value), deadline()).await.is_ok() {
                    written.push(value);
                }

                let filler_command = put_command(&format!("f{}", n % 50), &filler);
                let _ignored_outcome = writing_node.replica.propose(filler_command, deadline()).await;
                if stop.load(Ordering::SeqCst) && n > 20 {
                    break;
                }
            }

            written
        };

        let replace_voter = async {
            set_voters(&cluster, &voters).await;
            stop.store(true, Ordering::SeqCst);
        };

        let (written, ()) = tokio::join!(write_until_stopped, replace_voter);
        acknowledged.extend(written);
        replaced_count += 1;
        cluster.kill(NodeId(old_node)).await;
    }

    assert_eq!(replaced_count, 3);
    for node in cluster.nodes() {
        let view = node.replica.linearizable_view(deadline()).await.expect("a view");
        let list = read_value(&view, "list").expect("the key exists");
        let lost_count = acknowledged.iter().filter(|value| !list.contains(value.as_str())).count();
        assert_eq!(
            lost_count,
            0,
            "writes were lost, out of {} acknowledged, on node {}",
            acknowledged.len(),
            node.member.node
        );
        let voters: Vec<u64> = node.replica.status().members.iter().map(|member| member.node.0).collect();
        assert_eq!(voters, [4, 5, 6]);
    }

    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wiped_node_does_not_vote_and_reports_that_it_must_be_replaced() {
    let mut cluster = Cluster::start_three_node_group(u64::MAX).await;
    cluster.node(1).replica.propose(put_command("k", "v"), deadline()).await.expect("proposed");
    let leader = cluster.leader().await;
    let wiped_node = NodeId(leader.0 % 3 + 1);
    let healthy_node = NodeId((leader.0 + 1) % 3 + 1);
    let stopped = cluster.kill(wiped_node).await.with_empty_disk();
    cluster.start_node(stopped).await;
    cluster.wait_until("it knows", |cluster| cluster.node(wiped_node.0).replica.status().must_be_replaced).await;
    assert!(!cluster.node(wiped_node.0).replica.status().is_ready);

    let started_at = now();
    assert!(cluster.node(wiped_node.0).replica.linearizable_view(deadline()).await.is_err());
    assert!(cluster.node(wiped_node.0).replica.propose(put_command("k", "?"), deadline()).await.is_err());
    assert!(started_at.elapsed() < Duration::from_secs(1), "a wiped node must reject requests immediately");
    cluster.node(leader.0).replica.propose(put_command("k", "w"), deadline()).await.expect("two healthy voters remain");

    // Without the other voter nothing may be acknowledged, regardless of the wiped node's responses.
    let stopped = cluster.kill(healthy_node).await;
    let short_deadline = now() + Duration::from_millis(1_500);
    assert!(cluster.node(leader.0).replica.propose(put_command("k", "x"), short_deadline).await.is_err());
    assert!(cluster.node(leader.0).replica.linearizable_view(now() + Duration::from_millis(500)).await.is_err());
    cluster.start_node(stopped).await;

    add_learner(&mut cluster, 4).await;
    set_voters(&cluster, &[leader.0, healthy_node.0, 4]).await;
    cluster.kill(wiped_node).await;
    let view = cluster.node(4).replica.linearizable_view(now() + TIMEOUT).await.expect("a view");
    assert!(read_value(&view, "k").is_some_and(|value| value == "w" || value == "x"), "{:?}", read_value(&view, "k"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn learner_with_wrong_node_id_is_rejected() {
    let (mut cluster, leader) = Cluster::start_with_leader().await;
    let node_4 = cluster.add_node(4).await;
    let mut member_with_wrong_id = cluster.node(node_4).member.clone();
    member_with_wrong_id.node = NodeId(5);

    let result = cluster.node(leader.0).replica.add_learner(&member_with_wrong_id).await;
    assert!(result.is_err_and(|error| error.to_string().contains("found node 4")));
    let existing_member = cluster.node(leader.0 % 3 + 1).member.clone();
    cluster.node(leader.0).replica.add_learner(&existing_member).await.expect("adding an existing member succeeds");
    cluster.stop().await;
}
