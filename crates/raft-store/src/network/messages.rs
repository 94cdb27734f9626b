//! Wire formats for the consensus messages whose types have changed in newer openraft versions. They keep the encoding
//! compatible with released builds.

use crate::types::{LogId, TypeConfig, Vote};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, VoteRequest};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AppendResponse {
    Success,
    /// The follower has accepted only the entries up to this log id.
    PartialSuccess(Option<LogId>),
    Conflict,
    HigherVote(Vote),
}

impl AppendResponse {
    /// The response to a request whose entries end at `last_log_id`.
    pub fn new(result: AppendResult<TypeConfig>, last_log_id: Option<LogId>) -> Self {
        match result {
            Ok(matched) if matched == last_log_id => Self::Success,
            Ok(matched) => Self::PartialSuccess(matched),
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }

    /// Converts the response to openraft's type. Returns `None` for a conflict before the first log entry, which a
    /// correct follower never reports.
    pub fn into_result(self, request: &AppendEntriesRequest<TypeConfig>) -> Option<AppendResult<TypeConfig>> {
        Some(match self {
            Self::Success => Ok(request.last_log_id()),
            Self::PartialSuccess(matched) => Ok(matched),
            Self::Conflict => Err(AppendError::Conflict { log_id: request.prev_log_id?, hint: None }),
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }
}

/// Whether a request combines the entries of one term with the commit position of a later one. A race in older builds
/// can send such a request, and the follower would then apply entries that were never committed.
pub(crate) fn has_commit_from_later_term(request: &AppendEntriesRequest<TypeConfig>) -> bool {
    request.leader_commit.is_some_and(|committed| committed.leader_id > request.vote.leader_id)
}

/// A request for a vote or a pre-vote.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WireVoteRequest {
    vote: Vote,
    last_log_id: Option<LogId>,
    /// The leader of the previous term has asked for this election.
    is_leadership_transfer: bool,
}

impl From<VoteRequest<TypeConfig>> for WireVoteRequest {
    fn from(request: VoteRequest<TypeConfig>) -> Self {
        let is_leadership_transfer = request.leadership_transfer_from.is_some();
        Self { vote: request.vote, last_log_id: request.last_log_id, is_leadership_transfer }
    }
}

impl WireVoteRequest {
    /// Converts this to openraft's request. `current_vote` is the stored vote of the node that received it. A
    /// leadership transfer lets the candidate override the leader's lease, but only if that leader is from the
    /// immediately preceding term.
    pub fn into_request(self, current_vote: Vote) -> VoteRequest<TypeConfig> {
        let is_next_term = current_vote.leader_id.term.checked_add(1) == Some(self.vote.leader_id.term);
        let leadership_transfer_from = (self.is_leadership_transfer && is_next_term).then_some(current_vote);
        VoteRequest { vote: self.vote, last_log_id: self.last_log_id, leadership_transfer_from }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::wire;
    use openraft::impls::leader_id_adv::LeaderId;

    fn log_id(term: u64) -> Option<LogId> {
        Some(LogId::new(LeaderId { term, node_id: 3 }, 9))
    }

    #[test]
    fn messages_encode_as_in_released_builds() {
        for (response, bytes) in [
            (AppendResponse::Success, &[1, 0][..]),
            (AppendResponse::PartialSuccess(log_id(2)), &[1, 1, 1, 2, 3, 9]),
            (AppendResponse::Conflict, &[1, 2]),
            (AppendResponse::HigherVote(Vote::new(5, 2)), &[1, 3, 5, 2, 0]),
        ] {
            assert_eq!(wire::encode(&response).expect("encoded"), bytes);
        }

        let leader_vote = Vote::new_committed(3, 2);
        let request =
            VoteRequest { vote: Vote::new(4, 1), last_log_id: log_id(2), leadership_transfer_from: Some(leader_vote) };
        let wire_request = WireVoteRequest::from(request.clone());
        assert_eq!(wire::encode(&wire_request).expect("encoded"), &[1, 4, 1, 0, 1, 2, 3, 9, 1][..]);
        assert_eq!(wire_request.clone().into_request(leader_vote), request);
        assert_eq!(wire_request.into_request(Vote::new_committed(4, 0)).leadership_transfer_from, None);
    }

    #[test]
    fn commit_position_from_a_later_term_is_detected() {
        let request = |term| AppendEntriesRequest {
            vote: Vote::new_committed(2, 3),
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: log_id(term),
        };
        assert_eq!([1, 2, 3].map(|term| has_commit_from_later_term(&request(term))), [false, false, true]);
    }
}
