//! Converts between openraft's messages and those of `proto/`. Payload bytes are not copied.

use super::super::store::{decode, encode};
use super::super::{LogId, SnapshotMeta, Types, Vote, from_raft, to_raft, vote};
use bytes::Bytes;
use openraft::Snapshot;
use openraft::alias::SnapshotOf;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, VoteRequest, VoteResponse};
use proto::{append_response::Outcome, entry::Body};
use std::io;
use storage::ids::RangeId;
use storage::machine::Payload;
use storage::planted::{self, Bug};
use storage::wal;
use tonic::Status;

fn missing(what: &'static str) -> Status {
    Status::invalid_argument(format!("{what} is missing"))
}

pub(super) fn log_id_to(id: Option<LogId>) -> Option<proto::LogId> {
    id.map(|id| from_raft(id).into())
}

pub(super) fn log_id_from(id: Option<proto::LogId>) -> Option<LogId> {
    id.map(|id| to_raft(id.into()))
}

pub(super) fn vote_to(vote: &Vote) -> proto::Ballot {
    proto::Ballot {
        term: vote.leader_id.term,
        node: proto::node_bytes(vote.leader_id.voted_for),
        committed: vote.committed,
    }
}

pub(super) fn vote_from(ballot: Option<proto::Ballot>) -> Result<Vote, Status> {
    let ballot = ballot.ok_or_else(|| missing("the vote"))?;
    Ok(vote(ballot.term, proto::node_id(&ballot.node)?, ballot.committed))
}

pub(super) fn append_to(range: RangeId, request: AppendEntriesRequest<Types>) -> io::Result<proto::AppendRequest> {
    let entry = |entry| {
        let wal::Entry { id, body } = encode(entry)?;
        let body = match body {
            wal::Body::Blank => Body::Blank(proto::Blank {}),
            wal::Body::Normal(payload) => Body::Command(proto::Command {
                head: payload.head,
                parts: payload.parts.to_vec(),
            }),
            wal::Body::Membership(json) => Body::Membership(json),
        };
        Ok(proto::Entry {
            id: Some(id.into()),
            body: Some(body),
        })
    };
    Ok(proto::AppendRequest {
        range: range.0,
        vote: Some(vote_to(&request.vote)),
        prev: log_id_to(request.prev_log_id),
        entries: request.entries.into_iter().map(entry).collect::<io::Result<_>>()?,
        committed: log_id_to(request.leader_commit),
    })
}

pub(super) fn append_from(request: proto::AppendRequest) -> Result<AppendEntriesRequest<Types>, Status> {
    let entry = |entry: proto::Entry| {
        let body = match entry.body.ok_or_else(|| missing("an entry's body"))? {
            Body::Blank(_) => wal::Body::Blank,
            Body::Command(proto::Command { head, parts, .. }) => wal::Body::Normal(Payload::new(head, parts)),
            Body::Membership(json) => wal::Body::Membership(json),
        };
        let id = entry.id.ok_or_else(|| missing("an entry's id"))?.into();
        decode(wal::Entry { id, body }).map_err(|error| Status::invalid_argument(error.to_string()))
    };
    let entries: Vec<_> = request.entries.into_iter().map(entry).collect::<Result<_, _>>()?;
    let prev = log_id_from(request.prev);
    // Reject the request unless its entries have consecutive indexes, because openraft relies on that.
    let first = prev.map_or(0, |prev| prev.index + 1);
    if !(first..)
        .zip(&entries)
        .all(|(index, entry)| entry.log_id.index == index)
    {
        return Err(Status::invalid_argument("entries must be consecutive"));
    }
    let leader_commit = match entries.last() {
        Some(last) if planted::has(Bug::AppliesUncommitted) => Some(last.log_id),
        _ => log_id_from(request.committed),
    };
    Ok(AppendEntriesRequest {
        vote: vote_from(request.vote)?,
        prev_log_id: prev,
        entries,
        leader_commit,
    })
}

pub(super) fn appended_to(result: AppendResult<Types>) -> proto::AppendResponse {
    let outcome = match result {
        Ok(last) => Outcome::Matched(proto::Matched { last: log_id_to(last) }),
        Err(AppendError::Conflict { log_id, .. }) => Outcome::Conflict(from_raft(log_id).into()),
        Err(AppendError::HigherVote(vote)) => Outcome::Higher(vote_to(&vote)),
    };
    proto::AppendResponse { outcome: Some(outcome) }
}

pub(super) fn appended_from(response: proto::AppendResponse) -> Result<AppendResult<Types>, Status> {
    Ok(match response.outcome.ok_or_else(|| missing("the outcome"))? {
        Outcome::Matched(proto::Matched { last }) => Ok(log_id_from(last)),
        Outcome::Conflict(id) => Err(AppendError::Conflict {
            log_id: to_raft(id.into()),
            hint: None,
        }),
        Outcome::Higher(ballot) => Err(AppendError::HigherVote(vote_from(Some(ballot))?)),
    })
}

pub(super) fn vote_request_to(range: RangeId, request: &VoteRequest<Types>) -> proto::VoteRequest {
    proto::VoteRequest {
        range: range.0,
        vote: Some(vote_to(&request.vote)),
        last: log_id_to(request.last_log_id),
        transfer: request.leadership_transfer_from.is_some(),
    }
}

pub(super) fn vote_request_from(request: proto::VoteRequest) -> Result<VoteRequest<Types>, Status> {
    Ok(VoteRequest::new(vote_from(request.vote)?, log_id_from(request.last)))
}

pub(super) fn vote_response_to(response: &VoteResponse<Types>) -> proto::VoteResponse {
    proto::VoteResponse {
        vote: Some(vote_to(&response.vote)),
        granted: response.vote_granted,
        last: log_id_to(response.last_log_id),
    }
}

pub(super) fn vote_response_from(response: proto::VoteResponse) -> Result<VoteResponse<Types>, Status> {
    Ok(VoteResponse {
        vote: vote_from(response.vote)?,
        vote_granted: response.granted,
        last_log_id: log_id_from(response.last),
    })
}

pub(super) fn snapshot_to(
    range: RangeId,
    vote: &Vote,
    snapshot: SnapshotOf<Types, Bytes>,
) -> io::Result<proto::SnapshotRequest> {
    Ok(proto::SnapshotRequest {
        range: range.0,
        vote: Some(vote_to(vote)),
        last: log_id_to(snapshot.meta.last_log_id),
        membership: serde_json::to_vec(&snapshot.meta.last_membership)?.into(),
        data: snapshot.snapshot,
    })
}

pub(super) fn snapshot_from(request: proto::SnapshotRequest) -> Result<(Vote, SnapshotOf<Types, Bytes>), Status> {
    let membership = serde_json::from_slice(&request.membership);
    let meta = SnapshotMeta {
        last_log_id: log_id_from(request.last),
        last_membership: membership.map_err(|error| Status::invalid_argument(error.to_string()))?,
    };
    let snapshot = request.data;
    Ok((vote_from(request.vote)?, Snapshot { meta, snapshot }))
}
