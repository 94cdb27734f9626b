//! Tests groups of nine nodes in three AZs: voters, learners, and the slots that replacement nodes inherit. A slot is a
//! node's position in its cell, which determines the chunks that it stores.

use crate::{
    cluster::{KeyValueMachine, NEWER_FORMAT, POLL_INTERVAL, deadline, now, put_command, read_value},
    partition::{SimulatedGroup, wait_until},
};
use bulkhead_model::NodeId;
use bulkhead_raft_store::{ApplyOutput, Replica, Slot, StateColumnFamily, StateMachine, StateReader, StoreError, View};
use std::{sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};

/// A state machine whose groups have slots.
struct SlotAwareMachine(KeyValueMachine);

impl StateMachine for SlotAwareMachine {
    fn families(&self) -> &'static [StateColumnFamily] {
        self.0.families()
    }

    fn newest_format(&self) -> u8 {
        self.0.newest_format
    }

    fn uses_slots(&self) -> bool {
        true
    }

    fn format_of(&self, command: &[u8]) -> u8 {
        self.0.format_of(command)
    }

    fn apply(&self, view: &dyn StateReader, command: &[u8]) -> Result<ApplyOutput, StoreError> {
        self.0.apply(view, command)
    }
}

struct NineNodeGroup {
    group: SimulatedGroup,
    /// The nodes that should be the members.
    desired_members: Vec<NodeId>,
}

impl NineNodeGroup {
    /// Starts nine nodes without forming a group. Nodes 1 to 3 are in the first AZ, and so on.
    async fn start_unformed() -> Self {
        let mut group = SimulatedGroup::default();
        for index in 0..9 {
            let newest_format = NEWER_FORMAT;
            group
                .add_node(&format!("az-{}", index / 3), Arc::new(SlotAwareMachine(KeyValueMachine { newest_format })))
                .await;
        }
        Self { group, desired_members: (1..=9).map(NodeId).collect() }
    }

    async fn start_and_form(voter_count: usize) -> Self {
        let fixture = Self::start_unformed().await;
        fixture.node(1).form_group_with_voters(&fixture.group.members, voter_count).await.expect("formed");
        fixture.write_and_assert_all_read("formed").await;
        wait_until("the version is raised", || (fixture.node(1).format_version() == NEWER_FORMAT).then_some(())).await;
        fixture
    }

    fn node(&self, id: u64) -> &Replica {
        &self.group.nodes[id as usize - 1]
    }

    async fn leader(&self) -> &Replica {
        let leaders = || self.group.nodes.iter().filter(|node| node.is_leader());
        wait_until("there is a leader", || leaders().max_by_key(|node| node.status().term)).await
    }

    /// Starts the node that is to replace `old_node`, and adds it to the group.
    async fn add_replacement_for(&mut self, old_node: u64) {
        let az = self.group.members[old_node as usize - 1].az.to_string();
        self.group.add_node(&az, Arc::new(SlotAwareMachine(KeyValueMachine { newest_format: NEWER_FORMAT }))).await;
        let new_member = self.group.members.last().expect("just added");
        self.leader().await.add_learner(new_member).await.expect("added");
        assert!(self.node(new_member.node.0).wait_ready(deadline()).await);
        self.desired_members.retain(|node| node.0 != old_node);
        self.desired_members.push(new_member.node);
    }

    async fn apply_desired_members(&self) {
        let retry_deadline = deadline();
        while let Err(error) = self.leader().await.set_members(&self.desired_members).await {
            assert!(now() < retry_deadline, "{error}");
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Checks that every member reads a value written through the last member, and reports the same members.
    async fn write_and_assert_all_read(&self, value: &str) {
        self.node(self.desired_members[8].0).propose(put_command("k", value), deadline()).await.expect("written");
        for node in self.desired_members.iter().map(|id| self.node(id.0)) {
            assert_eq!(
                read_value(&node.linearizable_view(deadline()).await.expect("read"), "k").as_deref(),
                Some(value)
            );
            assert_eq!(
                node.status().members.iter().map(|member| member.node).collect::<Vec<_>>(),
                self.desired_members
            );
            assert_eq!(node.status().learners, []);
        }
    }

    /// Cuts the links between these nodes and the others.
    fn isolate(&self, ids: &[u64]) {
        let is_isolated = |index: usize| ids.contains(&(index as u64 + 1));
        let links = (0..9).flat_map(|from| (0..9).map(move |to| (from, to)));
        self.group.set_cut_links(links.filter(|(from, to)| is_isolated(*from) != is_isolated(*to)));
    }

    async fn run_with_learner_promotion(&self, scenario: impl Future<Output = ()>) {
        let tasks = self.group.nodes.iter().map(|node| node.clone().maintain_voters(3));
        tokio::select! {
            _ = futures::future::join_all(tasks) => panic!("all nodes have stopped"),
            () = scenario => {}
        }
    }

    fn voters(&self) -> Vec<u64> {
        self.node(9).status().voters.iter().map(|node| node.0).collect()
    }

    fn slot(&self, node: u64) -> Slot {
        self.node(9).status().slots[&NodeId(node)]
    }
}

#[tokio::test(start_paused = true)]
async fn replacements_inherit_the_slots_and_votes_of_a_leader_and_of_a_lost_az() {
    for (voters_before, voters_after) in [(&[1, 4, 7][..], &[7, 10, 13][..]), (&[1, 2, 4, 5, 7], &[2, 7, 10, 12, 13])] {
        let mut fixture = NineNodeGroup::start_and_form(voters_before.len()).await;
        assert_eq!(fixture.voters(), voters_before);
        for lost in 4..=6 {
            fixture.node(lost).shutdown().await;
        }

        for old_node in [4, 6, 5, 1] {
            fixture.add_replacement_for(old_node).await;
            fixture.apply_desired_members().await;
        }

        fixture.write_and_assert_all_read("replaced").await;
        assert_eq!(fixture.voters(), voters_after);
        assert_eq!([10, 11, 12, 13].map(|node| fixture.slot(node)), [4, 6, 5, 1].map(Slot::EvenSpread));
        fixture.group.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn dead_voter_loses_its_vote_only_to_a_learner_of_its_az() {
    let fixture = NineNodeGroup::start_and_form(3).await;
    let scenario = async {
        fixture.isolate(&[4, 5, 6]);
        sleep(Duration::from_secs(300)).await;
        assert_eq!(fixture.voters(), [1, 4, 7]);

        fixture.isolate(&[4, 5]);
        wait_until("node 6 votes", || (fixture.voters() == [1, 6, 7]).then_some(())).await;
        fixture.isolate(&[4, 7]);
        fixture.node(9).propose(put_command("k", "promoted"), deadline()).await.expect("nodes 1 and 6 are a majority");
        fixture.isolate(&[]);
        // Advance simulated time, so that the nodes detect that the others respond again.
        sleep(Duration::from_secs(5)).await;
        fixture.write_and_assert_all_read("returned").await;
    };

    fixture.run_with_learner_promotion(scenario).await;
    fixture.group.stop().await;
}

#[tokio::test(start_paused = true)]
async fn learner_recovers_the_group_and_the_old_majority_never_serves_again() {
    let fixture = NineNodeGroup::start_and_form(3).await;
    let lost_voters = [1, 4, 7];
    let scenario = async {
        fixture.isolate(&lost_voters);
        fixture.node(1).propose(put_command("k", "lost"), deadline()).await.expect("the voters reach each other");
        for survivor in [2, 3, 5, 6, 8, 9] {
            fixture.node(survivor).expel(lost_voters.map(NodeId).into()).await.expect("saved");
        }
        let term = fixture.node(9).status().term + 1;
        fixture
            .node(9)
            .recover_as_sole_voter(term, fixture.group.members.clone(), put_command("recovered", "yes"))
            .await
            .expect("appended");
        wait_until("three survivors vote", || (fixture.voters() == [2, 5, 9]).then_some(())).await;

        fixture.isolate(&[]);
        for old_voter in lost_voters.map(|id| fixture.node(id)) {
            wait_until("the node knows of its expulsion", || old_voter.status().must_be_replaced.then_some(())).await;
            assert!(
                old_voter.linearizable_view(deadline()).await.is_err()
                    && old_voter.propose(put_command("k", "late"), deadline()).await.is_err()
            );
        }

        let view = fixture.node(3).linearizable_view(deadline()).await.expect("the group serves");
        assert_eq!(["k", "recovered"].map(|key| read_value(&view, key)), [Some("formed".into()), Some("yes".into())]);
        assert_eq!(lost_voters.map(|node| fixture.slot(node)), lost_voters.map(Slot::EvenSpread));
    };

    fixture.run_with_learner_promotion(scenario).await;
    fixture.group.stop().await;
}

#[tokio::test(start_paused = true)]
async fn state_of_expelled_node_includes_possibly_uncommitted_entries() {
    let fixture = NineNodeGroup::start_and_form(3).await;
    let leader = fixture.leader().await;
    let id = leader.status().leader.expect("the node is the leader");
    assert!(
        leader.state_with_whole_log_applied().await.is_err(),
        "only an expelled node may apply its uncommitted entries"
    );

    fixture.isolate(&[id.0]);
    assert!(leader.propose(put_command("k", "last"), deadline()).await.is_err());
    leader.expel(vec![id]).await.expect("saved");

    let state = View::from(leader.state_with_whole_log_applied().await.expect("readable"));
    assert_eq!(read_value(&state, "k"), Some("last".into()));
    assert_eq!(read_value(&leader.local_view(), "k"), Some("formed".into()));
    fixture.group.stop().await;
}

#[tokio::test(start_paused = true)]
async fn log_outline_separates_committed_from_uncommitted_entries() {
    let fixture = NineNodeGroup::start_and_form(3).await;
    let leader = fixture.leader().await;
    let id = leader.status().leader.expect("the node is the leader");
    leader.propose(put_command("k", "committed"), deadline()).await.expect("committed");
    let last_committed = leader.log_end().await.expect("readable");

    fixture.isolate(&[id.0]);
    assert!(leader.propose(put_command("k", "uncommitted"), deadline()).await.is_err());
    let last_uncommitted = leader.log_end().await.expect("readable").expect("the log has entries");

    let outline = leader.log_outline().await.expect("readable");
    assert_eq!(outline.last_committed, last_committed);
    assert_eq!(outline.uncommitted_ends, [last_uncommitted]);
    fixture.group.stop().await;
}

#[tokio::test(start_paused = true)]
async fn change_that_drops_a_learner_or_moves_a_slot_across_azs_is_rejected() {
    let mut fixture = NineNodeGroup::start_and_form(3).await;
    fixture.add_replacement_for(2).await;
    for (nodes, expected_error) in [
        (vec![1, 4, 7], "node 2 cannot leave"),
        ((1..=10).collect(), "node 10 has no slot"),
        ((1..=8).chain([10]).collect(), "node 10 has no slot"),
        ((1..=8).chain([11]).collect(), "node 11 is not in the group"),
    ] {
        let nodes: Vec<_> = nodes.into_iter().map(NodeId).collect();
        let error = fixture.leader().await.set_members(&nodes).await.expect_err(expected_error).to_string();
        assert!(error.contains(expected_error), "{error}");
    }

    fixture.apply_desired_members().await;
    fixture.leader().await.add_learner(&fixture.group.members[9]).await.expect("a retried request succeeds");
    fixture
        .node(1)
        .form_group_with_voters(&fixture.group.members[..9], 3)
        .await
        .expect_err("the replaced node 2 cannot be a member again");
    fixture.write_and_assert_all_read("replaced").await;
    fixture.group.stop().await;
}

#[tokio::test(start_paused = true)]
async fn forming_and_replacing_continue_after_an_interruption() {
    let mut fixture = NineNodeGroup::start_unformed().await;
    let members = fixture.group.members.clone();
    fixture.group.drop_appends_from(Some(1));
    fixture.node(1).form_group_with_voters(&members, 3).await.expect_err("nothing is committed");
    fixture.group.drop_appends_from(None);
    fixture.node(1).linearizable_view(deadline()).await.expect("the voters have a leader");
    for _ in 0..2 {
        fixture.leader().await.form_group_with_voters(&members, 3).await.expect("formed");
    }
    fixture.write_and_assert_all_read("formed").await;

    // The membership change is interrupted between the two steps of joint consensus, and then the replacement node
    // fails too.
    fixture.node(4).shutdown().await;
    fixture.add_replacement_for(4).await;
    fixture.group.set_cut_links([(0, 6)]);
    timeout(Duration::from_millis(100), fixture.node(1).set_members(&fixture.desired_members))
        .await
        .expect_err("the change cannot commit without node 7");

    fixture.group.set_cut_links([]);
    fixture.node(9).propose(put_command("k", "joint"), deadline()).await.expect("written");
    assert_eq!(fixture.voters(), [1, 4, 7, 10]);
    fixture.node(10).shutdown().await;
    fixture.add_replacement_for(10).await;
    fixture.apply_desired_members().await;
    fixture.write_and_assert_all_read("replaced").await;
    assert_eq!((fixture.voters(), fixture.slot(11)), (vec![1, 7, 11], Slot::EvenSpread(4)));
    fixture.group.stop().await;
}

#[tokio::test(start_paused = true)]
async fn replacement_in_slotless_group_inherits_the_slot() {
    let mut fixture = NineNodeGroup::start_and_form(9).await;
    for old_node in [2, 10] {
        fixture.add_replacement_for(old_node).await;
        fixture.apply_desired_members().await;
    }

    fixture.write_and_assert_all_read("replaced").await;
    assert_eq!((fixture.voters().len(), fixture.slot(3), fixture.slot(11)), (9, Slot::HashRing(3), Slot::HashRing(2)));
    fixture.group.stop().await;
}
