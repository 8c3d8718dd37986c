//! The calls that create, alter, delete, restore and purge topics.

use std::time::Duration;

use quorate_consensus::directory::MAX_PARTITIONS;
use quorate_host::security::Access;
use quorate_observer_core::observer::event::{AdminRequest, Confirmation};
use quorate_proto::access::{dead_letter_group, Resource, Right};
use quorate_proto::control::{Retention, RetentionChange};
use quorate_proto::groups::TOPIC_GROUPS_MAX;
use quorate_proto::ids::TopicId;
use quorate_proto::names::TopicName;
use quorate_proto::refusal::Refusal;
use quorate_proto::tiering::Recovery;
use quorate_proto::v1;

use super::directory::{authorize_topic, full_name, invalid_argument, parse_operation_id, DirectoryService};

/// A report that arrives this long after a call reflects every publish that was acknowledged before the call.
const REPORT_DELAY: Duration = Duration::from_millis(250);
/// By this time, every leader has sent such a report.
const REPORT_WAIT: Duration = Duration::from_secs(1);

fn parse_change(access: &Access, request: &v1::AlterTopicRequest) -> Result<(String, RetentionChange), Refusal> {
    let name = authorize_topic(access, Right::Manage, &request.topic)?;
    let change = RetentionChange::from(request.settings);
    if change == RetentionChange::default() {
        return Err(invalid_argument(&name, "the request changes no setting", "set a field of `settings`"));
    }
    validate_retention(&name, change.apply_to(Retention::default()))?;
    Ok((name, change))
}

fn parse_topic_id(name: &str, id: &[u8]) -> Result<Option<TopicId>, Refusal> {
    let unreadable = || invalid_argument(name, "topic_id is not 16 bytes long", "see `quorate topic list --deleted`");
    (!id.is_empty()).then(|| TopicId::from_slice(id).ok_or_else(unreadable)).transpose()
}

fn validate_retention(name: &str, retention: Retention) -> Result<Retention, Refusal> {
    let action = "choose a value in that range, with its unit (7d, 10GiB); `forever` removes an age or size limit";
    retention.validate().map_err(|what| invalid_argument(name, what, action)).map(|()| retention)
}

/// The caller chooses the folder of the bucket that the topic reads and later deletes, so it must be an operator.
fn parse_recovery(access: &Access, name: &str, recovery: &v1::TopicRecovery) -> Result<(TopicId, Recovery), Refusal> {
    access.require(Right::Operate, Resource::Cluster)?;
    let parsed = Recovery::from_wire(recovery).filter(|parsed| parsed.groups.len() <= TOPIC_GROUPS_MAX);
    TopicId::from_slice(&recovery.topic_id).zip(parsed).ok_or_else(|| {
        invalid_argument(name, "`recovery` has an invalid ID or invalid groups", "use `quorate topic recover`")
    })
}

impl DirectoryService {
    pub(super) async fn create(
        &self,
        access: &Access,
        request: v1::CreateTopicRequest,
    ) -> Result<v1::TopicDescription, Refusal> {
        let name = full_name(&request.topic)?;
        access.require(Right::Manage, Resource::NewTopic(&name))?;
        if name.parse().is_ok_and(|name: TopicName| name.is_reserved()) {
            let what = "namespaces that start with `_` are reserved";
            return Err(invalid_argument(&name, what, "choose another namespace"));
        }
        let partitions = request.partitions;
        let retention = Retention::from(request.settings);
        // A group's consumers may create its dead-letter topic, but may not choose what it costs.
        if partitions != 1 || retention != Retention::default() {
            access.require(Right::Manage, Resource::Topic(&name))?;
        }
        if partitions == 0 || partitions > MAX_PARTITIONS {
            let what = format!("the partition count is {partitions}, but must be from 1 to {MAX_PARTITIONS}");
            return Err(invalid_argument(&name, what, "choose a count in that range"));
        }
        if partitions != 1 && dead_letter_group(&name).is_some() {
            let what = "the namespace `dlq` is for dead-letter topics, which have one partition".to_owned();
            return Err(invalid_argument(&name, what, "use --partitions 1"));
        }
        // Otherwise a right on a prefix of groups would allow any number of topics.
        if let Some(group) = dead_letter_group(&name).filter(|_| !access.allows(Right::Manage, Resource::Topic(&name)))
        {
            let group = group.to_owned();
            let found = self.core.query(move |core, _, now| core.describe_group(now, &group).map(drop)).await?;
            found.map_err(|refusal| self.core.with_leader_address(refusal))?;
        }
        let operation = parse_operation_id(&name, &request.operation_id)?;
        let retention = validate_retention(&name, retention)?;
        let recovery = request.recovery.map(|recovery| parse_recovery(access, &name, &recovery)).transpose()?;
        let (topic_id, recovery) = recovery.unzip();
        let topic_id = topic_id.unwrap_or_else(|| TopicId(rand::random()));
        let partitioner = v1::Partitioner::try_from(request.partitioner)
            .map_err(|_| invalid_argument(&name, "the partitioner is unknown", "choose xxh3 or murmur2"))?;
        let create = AdminRequest::CreateTopic {
            name: name.clone(),
            partitions,
            operation,
            topic_id,
            retention,
            partitioner,
            recovery,
        };
        self.core.admin(access, create).await?;
        self.topic(name).await
    }

    pub(super) async fn alter(
        &self,
        access: &Access,
        request: v1::AlterTopicRequest,
    ) -> Result<v1::TopicDescription, Refusal> {
        let (name, change) = parse_change(access, &request)?;
        let operation = parse_operation_id(&name, &request.operation_id)?;
        let confirmation = match request.plan {
            plan if !plan.is_empty() => Confirmation::Plan(plan),
            _ if self.tightens_unused_topic(&name, change).await? => Confirmation::UnusedTopic,
            _ => Confirmation::None,
        };
        let alter = AdminRequest::AlterTopic { name: name.clone(), change, confirmation, operation };
        self.core.admin(access, alter).await?;
        self.topic(name).await
    }

    /// A topic without records has nothing to protect, and its size limit must hold from the start (protocol W7).
    async fn tightens_unused_topic(&self, name: &str, change: RetentionChange) -> Result<bool, Refusal> {
        let ask = |since| {
            let name = name.to_owned();
            self.core.query(move |core, _, now| (core.tightens_unused_topic(&name, change, since), now))
        };
        let (seems_unused, called_at) = ask(None).await?;
        if !seems_unused {
            return Ok(false);
        }
        tokio::time::sleep(REPORT_WAIT).await;
        Ok(ask(Some(called_at + REPORT_DELAY)).await?.0)
    }

    pub(super) async fn plan_change(
        &self,
        access: &Access,
        request: &v1::AlterTopicRequest,
    ) -> Result<v1::TopicChangePlan, Refusal> {
        let (name, change) = parse_change(access, request)?;
        let plan = self.core.query(move |core, _, now| core.change_plan(now, &name, change)).await??;
        Ok(v1::TopicChangePlan { plan: plan.token, effect: plan.effect })
    }

    pub(super) async fn purge(
        &self,
        access: &Access,
        request: v1::PurgeTopicRequest,
    ) -> Result<v1::DeleteTopicResponse, Refusal> {
        let name = authorize_topic(access, Right::Manage, &request.topic)?;
        let id = parse_topic_id(&name, &request.topic_id)?;
        if request.plan.is_empty() {
            let plan = self.core.query(move |core, _, now| core.purge_plan(now, &name, id)).await??;
            return Ok(v1::DeleteTopicResponse { plan: plan.token, effect: plan.effect, done: false });
        }
        let purge = AdminRequest::PurgeTopic { name: name.clone(), id, plan: request.plan };
        self.admin_idempotent(access, &request.operation_id, &name, purge).await?;
        Ok(v1::DeleteTopicResponse { done: true, ..v1::DeleteTopicResponse::default() })
    }

    pub(super) async fn delete(
        &self,
        access: &Access,
        request: v1::DeleteTopicRequest,
    ) -> Result<v1::DeleteTopicResponse, Refusal> {
        let name = authorize_topic(access, Right::Manage, &request.topic)?;
        let plan = request.plan;
        if plan.is_empty() {
            let plan = self.core.query(move |core, _, now| core.deletion_plan(now, &name)).await??;
            return Ok(v1::DeleteTopicResponse { plan: plan.token, effect: plan.effect, done: false });
        }
        let operation = parse_operation_id(&name, &request.operation_id)?;
        self.core.admin(access, AdminRequest::DeleteTopic { name, plan, operation }).await?;
        Ok(v1::DeleteTopicResponse { done: true, ..v1::DeleteTopicResponse::default() })
    }

    pub(super) async fn restore(
        &self,
        access: &Access,
        request: v1::RestoreTopicRequest,
    ) -> Result<v1::TopicDescription, Refusal> {
        let name = authorize_topic(access, Right::Manage, &request.topic)?;
        let operation = parse_operation_id(&name, &request.operation_id)?;
        let id = parse_topic_id(&name, &request.topic_id)?;
        self.core.admin(access, AdminRequest::RestoreTopic { name: name.clone(), id, operation }).await?;
        self.topic(name).await
    }
}
