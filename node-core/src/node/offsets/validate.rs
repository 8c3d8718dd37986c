//! Turns a client's write into a log operation of bounded size, or refuses it.

use quorate_proto::control::Assignment;
use quorate_proto::groups::{
    check_member_name, truncate, GrantKey, GroupName, ACKED_RANGES_MAX, DELIVERED_RANGES_MAX, FAILURE_REASON_MAX,
    GROUP_NAME_MAX, METADATA_MAX, REQUEUED_MAX, RETRIES_MAX,
};
use quorate_proto::ids::GroupEpoch;
use quorate_proto::internal::offsets_operation::Kind;
use quorate_proto::v1::{ClaimRequest, CommitRequest, DiscardRequest, RequeueRequest};

use crate::partition::OffsetsError;

/// A claim is proposed only for a group that the directory has announced, so that clients cannot create state that no
/// deletion would remove. The entry carries the group's directive first, so that must be recent enough (G3).
pub(super) fn claim(claim: ClaimRequest, assignment: &Assignment) -> Result<Kind, OffsetsError> {
    let name: GroupName = claim.group.parse()?;
    check_member_name(&claim.member)?;
    let grant = claim.grant.filter(|grant| grant.epoch > 0).ok_or(OffsetsError::Invalid("the claim has no grant"))?;
    let directive = assignment.consumer_groups.iter().find(|directive| directive.group == name);
    let directive = directive.ok_or(OffsetsError::NotYetKnown)?;
    if GroupEpoch(grant.epoch) <= directive.reset_epoch {
        return Err(OffsetsError::Fenced { given: GroupEpoch(grant.epoch), current: directive.reset_epoch });
    }
    if directive.deleted || directive.grant_key == GrantKey::NONE {
        return Err(OffsetsError::NotYetKnown);
    }
    // An invented epoch would fence every owner that the observers choose later (G1).
    let proof = directive.grant_key.proof(&name, assignment.topic_id, &grant);
    if grant.proof != proof || grant.partition != assignment.partition.get() {
        return Err(OffsetsError::NotGranted);
    }
    Ok(Kind::Claim(ClaimRequest { partition: None, cluster_id: String::new(), ..claim }))
}

pub(super) fn commit(mut commit: CommitRequest) -> Result<Kind, OffsetsError> {
    GroupName::parse_or_cursor(&commit.group)?;
    if commit.group == GroupName::DEAD_LETTER_CURSOR {
        // Nothing fences the cursor's commits, and a seek would settle or revive dead letters without naming them.
        let has_more = !(commit.delivered.is_empty() && commit.nacks.is_empty() && commit.requeued_acks.is_empty());
        if has_more || commit.seek.is_some() || commit.kafka.is_some() || commit.sequence != 0 {
            return Err(OffsetsError::Invalid("dead letters can only be acknowledged"));
        }
    }
    let counts = [
        ("bytes of metadata", commit.metadata.as_ref().map_or(0, String::len), METADATA_MAX),
        ("delivered ranges in one commit", commit.delivered.len(), 2 * DELIVERED_RANGES_MAX),
        ("nacks in one commit", commit.nacks.len(), 4 * RETRIES_MAX),
        ("acknowledged ranges in one commit", commit.acks.len(), 2 * ACKED_RANGES_MAX),
        ("requeued records in one commit", commit.requeued_acks.len(), REQUEUED_MAX),
    ];
    if let Some((what, _, limit)) = counts.into_iter().find(|(_, count, limit)| count > limit) {
        return Err(OffsetsError::Limit(what, limit));
    }
    if commit.delivered.iter().any(|range| range.attempt == 0) || commit.nacks.iter().any(|nack| nack.attempt == 0) {
        return Err(OffsetsError::Invalid("attempts count from 1"));
    }
    if let Some(kafka) = &mut commit.kafka {
        kafka.client = truncate(&kafka.client, 2 * GROUP_NAME_MAX).to_owned();
    }
    for nack in &mut commit.nacks {
        nack.reason = truncate(&nack.reason, FAILURE_REASON_MAX).to_owned();
    }
    Ok(Kind::Commit(CommitRequest { partition: None, cluster_id: String::new(), ..commit }))
}

pub(super) fn discard(discard: DiscardRequest) -> Result<Kind, OffsetsError> {
    discard.group.parse::<GroupName>()?;
    if discard.offsets.len() > ACKED_RANGES_MAX {
        return Err(OffsetsError::Limit("discarded ranges in one call", ACKED_RANGES_MAX));
    }
    Ok(Kind::Discard(DiscardRequest { partition: None, cluster_id: String::new(), ..discard }))
}

pub(super) fn requeue(requeue: RequeueRequest) -> Result<Kind, OffsetsError> {
    requeue.group.parse::<GroupName>()?;
    Ok(Kind::Requeue(RequeueRequest { partition: None, cluster_id: String::new(), ..requeue }))
}
