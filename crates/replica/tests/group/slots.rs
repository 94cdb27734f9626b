//! Groups of nine nodes in three AZs: voters, learners, and the slots that replacements inherit.

use crate::{
    cluster::{Keys, LOOK, NEWER, deadline, now, put, value},
    partition::{Group, until},
};
use bulkhead_model::NodeId;
use bulkhead_replica::{Applied, Family, Machine, Reader, Replica, Slot, StoreError, View};
use std::{sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};

/// A build that reads slots if it reads the format [`NEWER`].
struct Build(Keys);

impl Machine for Build {
    fn families(&self) -> &'static [Family] {
        self.0.families()
    }

    fn newest_format(&self) -> u8 {
        self.0.newest
    }

    fn allows_slots(&self, format: u8) -> bool {
        format >= NEWER
    }

    fn format_of(&self, command: &[u8]) -> u8 {
        self.0.format_of(command)
    }

    fn apply(&self, view: &dyn Reader, command: &[u8]) -> Result<Applied, StoreError> {
        self.0.apply(view, command)
    }
}

struct Nine {
    group: Group,
    /// The nodes that should be the members.
    wanted: Vec<NodeId>,
}

impl Nine {
    /// Nodes 1 to 3 are in the first AZ, and so on. Node 9 reads formats up to `format_of_last`.
    async fn started(format_of_last: u8) -> Self {
        let mut group = Group::default();
        for at in 0..9 {
            let newest = if at == 8 { format_of_last } else { NEWER };
            group.add(&format!("az-{}", at / 3), Arc::new(Build(Keys { newest }))).await;
        }
        Self { group, wanted: (1..=9).map(NodeId).collect() }
    }

    async fn formed(voters: usize, format_of_last: u8) -> Self {
        let nine = Self::started(format_of_last).await;
        nine.node(1).form_with_voters(&nine.group.members, voters).await.expect("formed");
        nine.assert_serves("formed").await;
        until("the version is raised", || (nine.node(1).version() == format_of_last).then_some(())).await;
        nine
    }

    fn node(&self, id: u64) -> &Replica {
        &self.group.nodes[id as usize - 1]
    }

    async fn leader(&self) -> &Replica {
        let leaders = || self.group.nodes.iter().filter(|node| node.is_leader());
        until("there is a leader", || leaders().max_by_key(|node| node.status().term)).await
    }

    /// Starts the node that is to replace `old`, and adds it to the group.
    async fn join_for(&mut self, old: u64) {
        let az = self.group.members[old as usize - 1].az.to_string();
        self.group.add(&az, Arc::new(Build(Keys { newest: NEWER }))).await;
        let new = self.group.members.last().expect("just added");
        self.leader().await.add_learner(new).await.expect("added");
        assert!(self.node(new.node.0).wait_ready(deadline()).await);
        self.wanted.retain(|node| node.0 != old);
        self.wanted.push(new.node);
    }

    async fn swap(&self) {
        let until = deadline();
        while let Err(error) = self.leader().await.set_voters(&self.wanted).await {
            assert!(now() < until, "{error}");
            sleep(LOOK).await;
        }
    }

    /// Every member reads what the last one writes, and knows the same members.
    async fn assert_serves(&self, text: &str) {
        self.node(self.wanted[8].0).propose(put("k", text), deadline()).await.expect("written");
        for node in self.wanted.iter().map(|id| self.node(id.0)) {
            assert_eq!(value(&node.view(deadline()).await.expect("read"), "k").as_deref(), Some(text));
            assert_eq!(node.status().members.iter().map(|member| member.node).collect::<Vec<_>>(), self.wanted);
            assert_eq!(node.status().learners, []);
        }
    }

    /// Cuts the links between these nodes and the others.
    fn isolate(&self, ids: &[u64]) {
        let is_inside = |at: usize| ids.contains(&(at as u64 + 1));
        let links = (0..9).flat_map(|from| (0..9).map(move |to| (from, to)));
        self.group.cut(links.filter(|(from, to)| is_inside(*from) != is_inside(*to)));
    }

    async fn with_promotions(&self, scenario: impl Future<Output = ()>) {
        let tasks = self.group.nodes.iter().map(|node| node.clone().maintain_voters(3, NEWER));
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
    for (before, after) in [(&[1, 4, 7][..], &[7, 10, 13][..]), (&[1, 2, 4, 5, 7], &[2, 7, 10, 12, 13])] {
        let mut nine = Nine::formed(before.len(), NEWER).await;
        assert_eq!(nine.voters(), before);
        for lost in 4..=6 {
            nine.node(lost).shutdown().await;
        }
        for old in [4, 6, 5, 1] {
            nine.join_for(old).await;
            nine.swap().await;
        }
        nine.assert_serves("replaced").await;
        assert_eq!(nine.voters(), after);
        assert_eq!([10, 11, 12, 13].map(|node| nine.slot(node)), [4, 6, 5, 1].map(Slot::Even));
        nine.group.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn dead_voter_loses_its_vote_only_to_a_learner_of_its_az() {
    let nine = Nine::formed(3, NEWER).await;
    let scenario = async {
        nine.isolate(&[4, 5, 6]);
        sleep(Duration::from_secs(300)).await;
        assert_eq!(nine.voters(), [1, 4, 7]);

        nine.isolate(&[4, 5]);
        until("node 6 votes", || (nine.voters() == [1, 6, 7]).then_some(())).await;
        nine.isolate(&[4, 7]);
        nine.node(9).propose(put("k", "promoted"), deadline()).await.expect("nodes 1 and 6 are a majority");
        nine.isolate(&[]);
        // Simulated time, in which the nodes notice that the others respond again.
        sleep(Duration::from_secs(5)).await;
        nine.assert_serves("returned").await;
    };
    nine.with_promotions(scenario).await;
    nine.group.stop().await;
}

#[tokio::test(start_paused = true)]
async fn learner_recovers_the_group_and_the_old_majority_never_serves_again() {
    let nine = Nine::formed(3, NEWER).await;
    let lost = [1, 4, 7];
    let scenario = async {
        nine.isolate(&lost);
        nine.node(1).propose(put("k", "lost"), deadline()).await.expect("the voters reach each other");
        for survivor in [2, 3, 5, 6, 8, 9] {
            nine.node(survivor).expel(lost.map(NodeId).into()).await.expect("saved");
        }
        let term = nine.node(9).status().term + 1;
        nine.node(9).recover(term, nine.group.members.clone(), put("recovered", "yes")).await.expect("appended");
        until("three survivors vote", || (nine.voters() == [2, 5, 9]).then_some(())).await;

        nine.isolate(&[]);
        for old in lost.map(|id| nine.node(id)) {
            until("the node knows of its expulsion", || old.status().wiped.then_some(())).await;
            assert!(old.view(deadline()).await.is_err() && old.propose(put("k", "late"), deadline()).await.is_err());
        }
        let view = nine.node(3).view(deadline()).await.expect("the group serves");
        assert_eq!(["k", "recovered"].map(|key| value(&view, key)), [Some("formed".into()), Some("yes".into())]);
        assert_eq!(lost.map(|node| nine.slot(node)), lost.map(Slot::Even));
    };
    nine.with_promotions(scenario).await;
    nine.group.stop().await;
}

#[tokio::test(start_paused = true)]
async fn expelled_state_includes_entries_that_are_not_known_to_be_committed() {
    let nine = Nine::formed(3, NEWER).await;
    let leader = nine.leader().await;
    let id = leader.status().leader.expect("it leads");
    assert!(leader.expelled_state().await.is_err(), "a member has no such state");

    nine.isolate(&[id.0]);
    assert!(leader.propose(put("k", "last"), deadline()).await.is_err());
    leader.expel(vec![id]).await.expect("saved");

    let state = View::from(leader.expelled_state().await.expect("readable"));
    assert_eq!(value(&state, "k"), Some("last".into()));
    assert_eq!(value(&leader.local_view(), "k"), Some("formed".into()));
    nine.group.stop().await;
}

#[tokio::test(start_paused = true)]
async fn no_change_drops_a_learner_or_moves_a_slot_to_another_az() {
    let mut nine = Nine::formed(3, NEWER).await;
    nine.join_for(2).await;
    for (nodes, why) in [
        (vec![1, 4, 7], "node 2 cannot leave"),
        ((1..=10).collect(), "node 10 has no slot"),
        ((1..=8).chain([10]).collect(), "node 10 has no slot"),
        ((1..=8).chain([11]).collect(), "node 11 is not in the group"),
    ] {
        let nodes: Vec<_> = nodes.into_iter().map(NodeId).collect();
        let error = nine.leader().await.set_voters(&nodes).await.expect_err(why).to_string();
        assert!(error.contains(why), "{error}");
    }
    nine.swap().await;
    nine.leader().await.add_learner(&nine.group.members[9]).await.expect("a repeated request");
    nine.node(1).form_with_voters(&nine.group.members[..9], 3).await.expect_err("node 2 must not return");
    nine.assert_serves("replaced").await;
    nine.group.stop().await;
}

#[tokio::test(start_paused = true)]
async fn forming_and_replacing_continue_after_an_interruption() {
    let mut nine = Nine::started(NEWER).await;
    let members = nine.group.members.clone();
    nine.group.lose_appends_of(Some(1));
    nine.node(1).form_with_voters(&members, 3).await.expect_err("nothing is committed");
    nine.group.lose_appends_of(None);
    nine.node(1).view(deadline()).await.expect("the voters have a leader");
    for _ in 0..2 {
        nine.leader().await.form_with_voters(&members, 3).await.expect("formed");
    }
    nine.assert_serves("formed").await;

    // The request ends between the two steps of joint consensus, and then the new node dies too.
    nine.node(4).shutdown().await;
    nine.join_for(4).await;
    nine.group.cut([(0, 6)]);
    timeout(Duration::from_millis(100), nine.node(1).set_voters(&nine.wanted)).await.expect_err("node 7 is needed");
    nine.group.cut([]);
    nine.node(9).propose(put("k", "joint"), deadline()).await.expect("written");
    assert_eq!(nine.voters(), [1, 4, 7, 10]);
    nine.node(10).shutdown().await;
    nine.join_for(10).await;
    nine.swap().await;
    nine.assert_serves("replaced").await;
    assert_eq!((nine.voters(), nine.slot(11)), (vec![1, 7, 11], Slot::Even(4)));
    nine.group.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_without_slots_keeps_its_voters_and_passes_on_slots_once_all_nodes_read_them() {
    for (voters, format_of_last, slot) in [(3, 1, 11), (9, NEWER, 2)] {
        let mut nine = Nine::formed(voters, format_of_last).await;
        for old in [2, 10] {
            nine.join_for(old).await;
            nine.swap().await;
        }
        nine.assert_serves("replaced").await;
        assert_eq!((nine.voters().len(), nine.slot(3), nine.slot(11)), (9, Slot::Ring(3), Slot::Ring(slot)));
        nine.group.stop().await;
    }
}
