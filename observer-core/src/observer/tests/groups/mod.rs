//! Tests of the coordinator of consumer groups, with scripted members.

mod members;
mod resets;

use quorate_proto::groups::{GroupDirective, HEARTBEAT_INTERVAL};
use quorate_proto::v1::join_response::Kind;
use quorate_proto::v1::{self, Grant, MemberHeartbeat, MemberIdentity};

use super::*;
use crate::observer::event::AdminRequest;

const GROUP: &str = "g";
const TOPIC: &str = "default/t";

/// A member that acts only when a test tells it to.
pub struct TestMember {
    identity: MemberIdentity,
    observer: NodeId,
    stream: Ticket,
}

impl TestMember {
    fn new(id: u8) -> Self {
        let identity = MemberIdentity {
            group: GROUP.to_owned(),
            topic: "t".to_owned(),
            member_id: vec![id; 16].into(),
            name: format!("m{id}"),
            ..MemberIdentity::default()
        };
        Self { identity, observer: NodeId::ZERO, stream: Ticket::ZERO }
    }

    pub fn join(cluster: &mut TestCluster, id: u8) -> Self {
        let mut member = Self::new(id);
        member.connect(cluster);
        member
    }

    fn open(&mut self, cluster: &mut TestCluster, observer: NodeId) {
        (self.observer, self.stream) = (observer, cluster.ticket());
        cluster.send(observer, ObserverEvent::MemberStreamOpened { stream: self.stream, principal: "app".to_owned() });
    }

    /// Opens a new stream to the observer leader, and sends the first heartbeat.
    pub fn connect(&mut self, cluster: &mut TestCluster) {
        self.open(cluster, cluster.leader().expect("an observer leads"));
        self.send(cluster, MemberHeartbeat::default());
    }

    fn send(&self, cluster: &mut TestCluster, heartbeat: MemberHeartbeat) {
        let heartbeat = Box::new(MemberHeartbeat { identity: Some(self.identity.clone()), ..heartbeat });
        cluster.send(self.observer, ObserverEvent::MemberHeartbeat { stream: self.stream, heartbeat });
    }

    /// Reports that it holds exactly its latest assignment, which releases all revoked partitions.
    fn confirm(&self, cluster: &mut TestCluster) {
        let v1::MemberAssignment { group_epoch, grants: held, .. } = self.assignment(cluster).expect("an assignment");
        self.send(cluster, MemberHeartbeat { group_epoch, held, ..MemberHeartbeat::default() });
    }

    pub fn close(&mut self, cluster: &mut TestCluster, timed_out: bool) {
        cluster.send(self.observer, ObserverEvent::MemberStreamClosed { stream: self.stream, timed_out });
    }

    fn responses(&self, cluster: &TestCluster) -> Vec<Kind> {
        cluster.responses.get(&self.stream).into_iter().flatten().filter_map(|one| one.kind.clone()).collect()
    }

    fn assignment(&self, cluster: &TestCluster) -> Option<v1::MemberAssignment> {
        let assignment = |kind| if let Kind::Assignment(assignment) = kind { Some(assignment) } else { None };
        self.responses(cluster).into_iter().rev().find_map(assignment)
    }

    pub fn grants(&self, cluster: &TestCluster) -> Vec<Grant> {
        self.assignment(cluster).expect("an assignment").grants
    }

    fn partitions(&self, cluster: &TestCluster) -> Vec<u32> {
        self.grants(cluster).iter().map(|grant| grant.partition).collect()
    }

    /// The error that ended its stream.
    pub fn error(&self, cluster: &TestCluster) -> Option<Reason> {
        match self.responses(cluster).last()? {
            Kind::Error(error) => Some(error.reason()),
            Kind::Assignment(_) => None,
        }
    }
}

impl TestCluster {
    fn describe_group(&self) -> Result<v1::GroupDescription, Reason> {
        self.cores[&self.leader().expect("led")].describe_group(self.now, GROUP).map_err(|refusal| refusal.reason)
    }

    fn member_names(&self) -> Vec<String> {
        self.describe_group().expect("the group exists").members.into_iter().map(|member| member.name).collect()
    }

    /// Runs for `duration`, while the members send heartbeats that release nothing.
    fn run_with(&mut self, members: &[&TestMember], duration: Duration) {
        let end = self.now + duration;
        while self.now < end {
            members.iter().for_each(|member| member.send(self, MemberHeartbeat::default()));
            self.run(HEARTBEAT_INTERVAL.min(end.since(self.now)));
        }
    }

    fn execute_admin(&mut self, operation: u128, request: AdminRequest) -> Result<(), Reason> {
        let request = AdminRequest::Idempotent { operation: OperationId(operation), request: Box::new(request) };
        let ticket = self.send_admin(&request);
        self.run_until("an answer", |w| w.admin.contains_key(&ticket));
        self.admin[&ticket].clone().map(|_| ()).map_err(|refusal| refusal.reason)
    }

    fn delete_topic(&mut self) {
        let plan = self.cores[&self.leader().expect("led")].deletion_plan(self.now, TOPIC).expect("a plan").token;
        let name = TOPIC.to_owned();
        let request = AdminRequest::DeleteTopic { name, plan, operation: OperationId::NONE };
        self.execute_admin(0, request).expect("deleted");
    }

    /// The directives of each partition, in the latest assignments that node 1 received.
    fn directives(&self) -> Vec<Vec<GroupDirective>> {
        let received = self.sent.iter().filter_map(|(_, _, node, message)| match message {
            SessionDown::Assignments(all) if *node == NodeId(1) => Some(all),
            _ => None,
        });
        let latest = received.max_by_key(|all| all.version).expect("assignments");
        let without_key =
            |directive: &GroupDirective| GroupDirective { grant_key: Default::default(), ..directive.clone() };
        latest.replicas.iter().map(|replica| replica.consumer_groups.iter().map(without_key).collect()).collect()
    }

    /// Withholds or completes the flushes of all observers, so that nothing commits in between.
    fn hold_commits(&mut self, hold: bool) {
        for observer in self.cores.keys().copied().collect::<Vec<_>>() {
            if hold {
                self.hung.insert(observer);
            } else {
                self.resume_flushes(observer);
            }
        }
    }
}
