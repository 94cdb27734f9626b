//! What the nodes of a group report to each other, once a second and in one message.
//!
//! A node asks every other member, and each answers with its clock, the newest format that it reads, and the parts that the owner of the replica adds. Must not
//! know what these mean.

use crate::{
    identity::Identity,
    limits::{REPORT_EVERY, REPORT_EVERY_ALONE, REPORT_TIMEOUT},
    network::{Peers, path, wire},
    types::{Peer, Raft},
};
use bulkhead_model::{NodeId, Timestamp};
use bulkhead_service::{client::full, env::Clock};
use bytes::Bytes;
use futures::future::join_all;
use http::{Method, StatusCode};
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;

/// A part of the reports, which the owner of a replica adds with [`Replica::report`](crate::Replica::report).
pub trait ReportPart: Send + Sync + 'static {
    /// Names the part. Nodes of builds from before the reports have a call of their own for it, with this method and path.
    fn call(&self) -> (Method, &'static str);

    /// What this node tells the others in a round. `nodes` is the size of the group.
    fn question(&self, nodes: usize) -> Vec<u8>;

    /// What this node answers; `None` if the question is malformed.
    fn answer(&self, question: &[u8]) -> Option<Vec<u8>>;

    /// Processes the answers to a question that was asked at `asked`. Nodes that did not answer have `None`.
    fn heard(&self, answers: Vec<(NodeId, Option<Vec<u8>>)>, asked: Instant);

    /// What the answer to a call of its own says, if it says the same as an answer in a report.
    fn heard_alone(&self, status: StatusCode, body: &[u8]) -> Option<Vec<u8>> {
        (status == StatusCode::OK).then(|| body.to_vec())
    }
}

/// Parts by their paths.
pub(crate) type Parts = Vec<(String, Vec<u8>)>;

/// The answer to a report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Answer {
    identity: Identity,
    parts: Parts,
}

/// What this node reports, and what it heard from the others.
#[derive(Default)]
pub(crate) struct Reports {
    parts: RwLock<Vec<Arc<dyn ReportPart>>>,
    /// The clocks of the other members that answered in the last round.
    pub clocks: watch::Sender<Vec<Timestamp>>,
    /// The newest format that each of the other members reads; `None` if it did not answer.
    pub formats: watch::Sender<Vec<(u64, Option<u8>)>>,
}

impl Reports {
    pub fn add(&self, part: Arc<dyn ReportPart>) {
        self.parts.write().push(part);
    }

    /// The answer to another member. Parts that this build does not know have none.
    pub fn answer(&self, identity: Identity, asked: &Parts) -> Answer {
        let answered =
            asked.iter().filter_map(|(path, question)| Some((path.clone(), self.part(path)?.answer(question)?)));
        Answer { identity, parts: answered.collect() }
    }

    /// The paths at which nodes of builds from before the reports ask for one part, with POST.
    pub fn posted(&self) -> Vec<&'static str> {
        let calls = self.parts.read().iter().map(|part| part.call()).collect::<Vec<_>>();
        calls.into_iter().filter(|(method, _)| *method == Method::POST).map(|(_, path)| path).collect()
    }

    /// The part that has a call with this path.
    pub fn part(&self, path: &str) -> Option<Arc<dyn ReportPart>> {
        self.parts.read().iter().find(|part| part.call().1 == path).cloned()
    }
}

/// Forgets all parts when it is dropped. They may refer to the replica, which would otherwise keep itself alive, with the lock of its directory.
struct Forget(Arc<Reports>);

impl Drop for Forget {
    fn drop(&mut self) {
        self.0.parts.write().clear();
    }
}

/// Asks the other members.
pub(crate) struct Reporter {
    pub raft: Raft,
    pub node: u64,
    pub peers: Peers,
    pub reports: Arc<Reports>,
    pub clock: Clock,
}

impl Reporter {
    /// Runs until the replica stops.
    pub async fn run(self, stop: CancellationToken) {
        let _end = Forget(Arc::clone(&self.reports));
        stop.run_until_cancelled(self.repeat()).await;
    }

    async fn repeat(self) {
        loop {
            let began = self.clock.now();
            // A node without others is perhaps about to join a group, which can tell it the time.
            let every = if self.round().await == 0 { REPORT_EVERY_ALONE } else { REPORT_EVERY };
            self.clock.pause((began + every).saturating_duration_since(self.clock.now())).await;
        }
    }

    /// Asks all other members once, and hands out the answers. Returns how many there are.
    pub async fn round(&self) -> usize {
        let config = self.raft.metrics().borrow_watched().membership_config.clone();
        let others: Vec<_> = config.membership().nodes().filter(|(id, _)| **id != self.node).collect();
        let parts = self.reports.parts.read().clone();
        let asked = self.clock.now();
        let questions: Parts =
            parts.iter().map(|part| (part.call().1.to_owned(), part.question(others.len() + 1))).collect();
        let body = wire::encode(&questions).expect("text and bytes");
        let ask = async |(id, peer): &(&u64, &Peer)| (**id, self.ask(**id, peer, &body, &questions).await);
        let answers = join_all(others.iter().map(ask)).await;
        for part in parts {
            let of_part = |(id, answer): &(u64, Option<Answer>)| {
                let said = answer.iter().flat_map(|answer| &answer.parts).find(|(path, _)| path == part.call().1);
                (NodeId(*id), said.map(|(_, said)| said.clone()))
            };
            part.heard(answers.iter().map(of_part).collect(), asked);
        }
        let identities = || answers.iter().map(|(id, answer)| (*id, answer.as_ref().map(|answer| answer.identity)));
        self.reports.clocks.send_replace(identities().filter_map(|(_, said)| Some(said?.clock)).collect());
        self.reports
            .formats
            .send_replace(identities().map(|(id, said)| (id, said.map(|said| said.newest_format))).collect());
        others.len()
    }

    async fn ask(&self, id: u64, peer: &Peer, body: &Bytes, questions: &Parts) -> Option<Answer> {
        let answer = self.peers.post(id, peer, path::REPORT, full(body.clone()), REPORT_TIMEOUT).await.ok()?;
        match answer.status() {
            StatusCode::OK => wire::decode(answer.body()).ok(),
            StatusCode::NOT_FOUND => self.ask_older(id, peer, questions).await,
            _ => None,
        }
    }

    /// Asks a node of a build from before the reports, which has a call for each part. Needed until no group can have such a node: upgrades replace the nodes
    /// one by one, so until nobody upgrades from such a build any more.
    async fn ask_older(&self, id: u64, peer: &Peer, questions: &Parts) -> Option<Answer> {
        let identity = self.peers.meet(peer.addr, REPORT_TIMEOUT).await.ok();
        let identity = identity.filter(|said| (said.node, said.life) == (id, peer.life))?;
        let ask = async |(path, question): &(String, Vec<u8>)| {
            let part = self.reports.part(path)?;
            let answer = self.peers.call(part.call(), peer.addr, question.clone(), REPORT_TIMEOUT).await.ok()?;
            Some((path.clone(), part.heard_alone(answer.status(), answer.body())?))
        };
        let parts = join_all(questions.iter().map(ask)).await.into_iter().flatten().collect();
        Some(Answer { identity, parts })
    }
}
