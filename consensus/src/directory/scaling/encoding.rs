//! The protobuf encoding of [`ScalingCommand`] and [`Scaling`].

use quorate_proto::ids::{DiskId, Incarnation, NodeId, RaftGroupId, ReplicaId, TaskId};
use quorate_proto::internal as wire;
use quorate_proto::internal::scaling_command::Kind;
use quorate_proto::time::LogTime;

use super::{RemovedNode, Scaling, ScalingCommand, ScalingTask};
use crate::directory::schema::{required_field, CommandError};

impl ScalingCommand {
    pub(in crate::directory) fn to_wire(&self) -> wire::ScalingCommand {
        let kind = match self {
            Self::Begin { leaving, planned_moves } => Kind::Begin(wire::BeginScaling {
                leaving: leaving.iter().map(|node| node.get()).collect(),
                planned_moves: *planned_moves,
            }),
            Self::Move { task, group, remove, node } => Kind::Move(wire::ScalingMove {
                task: task.get(),
                raft_group_id: group.get(),
                remove: remove.get(),
                node: node.get(),
            }),
            Self::Cancel(task) => Kind::Cancel(task.get()),
            Self::Finish(task) => Kind::Finish(task.get()),
        };
        wire::ScalingCommand { kind: Some(kind) }
    }

    pub(in crate::directory) fn from_wire(raw: wire::ScalingCommand) -> Result<Self, CommandError> {
        Ok(match raw.kind.ok_or(CommandError::UnknownKind)? {
            Kind::Begin(raw) => {
                Self::Begin { leaving: raw.leaving.into_iter().map(NodeId).collect(), planned_moves: raw.planned_moves }
            }
            Kind::Move(raw) => Self::Move {
                task: TaskId(raw.task),
                group: RaftGroupId(raw.raft_group_id),
                remove: ReplicaId(raw.remove),
                node: NodeId(raw.node),
            },
            Kind::Cancel(task) => Self::Cancel(TaskId(task)),
            Kind::Finish(task) => Self::Finish(TaskId(task)),
        })
    }
}

impl Scaling {
    pub(in crate::directory) fn to_wire(&self) -> wire::ScalingState {
        let task = |task: &ScalingTask| wire::ScalingTaskRecord {
            task: task.id.get(),
            leaving: task.leaving.iter().map(|node| node.get()).collect(),
            planned_moves: task.planned_moves,
            finished_moves: task.finished_moves,
            started_at_us: task.started_at.0,
            ended_at_us: task.ended_at.map_or(0, |at| at.0),
            cancelled: task.cancelled,
        };
        let removed = |removed: &RemovedNode| wire::RemovedNodeRecord {
            node: removed.node.get(),
            name: removed.name.clone(),
            disk_id: removed.disk.to_string(),
            incarnation: removed.incarnation.get(),
        };
        wire::ScalingState {
            tasks: self.tasks.iter().map(task).collect(),
            removed: self.removed.iter().map(removed).collect(),
        }
    }

    pub(in crate::directory) fn from_wire(raw: wire::ScalingState) -> Result<Self, CommandError> {
        let task = |raw: wire::ScalingTaskRecord| ScalingTask {
            id: TaskId(raw.task),
            leaving: raw.leaving.into_iter().map(NodeId).collect(),
            planned_moves: raw.planned_moves,
            finished_moves: raw.finished_moves,
            started_at: LogTime(raw.started_at_us),
            ended_at: (raw.ended_at_us != 0).then_some(LogTime(raw.ended_at_us)),
            cancelled: raw.cancelled,
        };
        let removed = |raw: wire::RemovedNodeRecord| {
            let disk = required_field(DiskId::from_hex(&raw.disk_id), "RemovedNodeRecord", "disk_id")?;
            Ok(RemovedNode { node: NodeId(raw.node), name: raw.name, disk, incarnation: Incarnation(raw.incarnation) })
        };
        Ok(Self {
            tasks: raw.tasks.into_iter().map(task).collect(),
            removed: raw.removed.into_iter().map(removed).collect::<Result<_, CommandError>>()?,
        })
    }
}
