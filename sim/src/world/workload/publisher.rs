//! Workload: the application publishes records, follows the routes, and passes every outcome to the checkers.

use std::sync::Arc;
use std::time::Duration;

use quorate_client::core::effect::{DeliveryResult, Effect, RequestTag, Transmit};
use quorate_client::core::routes::TopicRoutes;
use quorate_client::core::OnRefusal;
use quorate_proto::ids::{NodeId, Ticket};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1::Receipt;

use crate::checker::delivery::duplicates;
use crate::checker::delivery::key_outcomes::ReportedOutcome;
use crate::model::client::Delivery;
use crate::model::network::Host;
use crate::plan::Mode;
use crate::world::{Event, Message, PendingPublish, PublishMessage, World};

/// Size of the occasional burst in some runs, which puts several records or batches in flight.
const BURST: u32 = 8;
/// Maximum pause between two records, or two reads, in a fault-free run.
const QUIET_INTERVAL: Duration = Duration::from_secs(4);
/// Keep the traffic dense for this long after healing, while queues drain, logs are cleared and leaders return.
const RECOVERY: Duration = Duration::from_secs(2);
/// The final sending period. Slightly longer than the period that the availability checker inspects.
const FINAL_PERIOD: Duration = Duration::from_millis(600);
/// Maximum pause between records in that period. Short enough that every partition gets some.
const FINAL_SEND_INTERVAL: Duration = Duration::from_millis(15);
/// Maximum pause between two records: during faults, and after recovery.
const SEND_INTERVAL: (Duration, Duration) = (Duration::from_millis(60), Duration::from_millis(250));

impl World {
    pub(crate) fn produce(&mut self) {
        if self.now < self.plan.stop {
            let quiet = self.plan.idle_intervals.iter().any(|(from, to)| (*from..*to).contains(&self.now));
            if !quiet {
                let has_bursts = self.plan.overloaded || self.plan.on_refusal == OnRefusal::HaltKey;
                let burst = if has_bursts && self.rng.per_mille(100) { BURST } else { 1 };
                self.send(burst);
            }
            let longest = if self.in_final_period() { FINAL_SEND_INTERVAL } else { self.max_interval(SEND_INTERVAL) };
            let pause = self.rng.duration(Duration::from_millis(1), longest);
            self.after(pause, Event::Produce);
        }
    }

    /// Sends a burst of records.
    pub(crate) fn send(&mut self, records: u32) {
        let mut out = Vec::new();
        for _ in 0..records {
            self.client.send(self.now, &mut self.rng, &mut out);
        }
        self.client_effects([out, Vec::new()]);
    }

    /// Returns true if records sent now count for the availability check.
    fn in_final_period(&self) -> bool {
        self.mode != Mode::Quiet && self.now + FINAL_PERIOD >= self.plan.stop
    }

    /// Returns the maximum pause for the current phase. Traffic is sparse in long healthy phases, which add no
    /// coverage.
    pub(crate) fn max_interval(&self, (busy, recovered): (Duration, Duration)) -> Duration {
        if self.mode == Mode::Quiet {
            return QUIET_INTERVAL;
        }
        let healed = self.healed.is_some_and(|at| self.now > at + RECOVERY);
        if healed {
            recovered
        } else {
            busy
        }
    }

    pub(crate) fn replay(&mut self) {
        if self.now < self.plan.stop {
            let pause = self.rng.duration(Duration::from_millis(700), Duration::from_millis(3_000));
            self.after(pause, Event::Replay);
        }
        // The producers of one client share its routes.
        let Some((_, routes)) = self.newest_routes.clone() else { return };
        let mut out = Vec::new();
        self.client.replay(self.now, routes, &mut self.rng, &mut out);
        self.client_effects([Vec::new(), out]);
    }

    /// Pushes the newest routes from any observer that can reach the client.
    pub(crate) fn push_routes(&mut self) {
        let mut newest: Option<(u64, Arc<TopicRoutes>)> = None;
        for (id, observer) in &self.observers {
            let host = crate::world::observer::host(*id);
            if self.net.is_cut(host, Host::Client) || !observer.is_running(self.now) {
                continue;
            }
            let Some(process) = &observer.process else { continue };
            let known = newest.as_ref().or(self.newest_routes.as_ref()).map_or(0, |(version, _)| *version);
            if process.core.directory().version().0 > known {
                newest = crate::world::observer::routes(&process.core).or(newest);
            }
        }
        if let Some((version, routes)) = newest {
            self.newest_routes = Some((version, Arc::clone(&routes)));
            self.abort_if_recreated(&routes);
            let mut out = Vec::new();
            self.client.on_routes(routes, &mut self.rng, &mut out);
            self.client_effects([out, Vec::new()]);
        }
    }

    pub(crate) fn client_link(&mut self, node: NodeId, up: bool) {
        let mut out = [Vec::new(), Vec::new()];
        self.client.on_link(self.now, node, up, &mut out);
        self.client_effects(out);
    }

    pub(crate) fn client_response(
        &mut self,
        node: NodeId,
        tag: RequestTag,
        result: Result<Receipt, Refusal>,
        producer_number: u64,
    ) {
        let is_replay = producer_number != 0;
        if is_replay && producer_number != self.client.replays {
            return; // That replay producer no longer exists.
        }
        let clock = self.client.clock.read(self.now);
        let mut out = Vec::new();
        let producer = if is_replay { &mut self.client.replay_producer } else { &mut self.client.producer };
        if let Some(producer) = producer {
            producer.on_response(clock, node, tag, result, &mut out);
        }
        self.client_effects(if is_replay { [Vec::new(), out] } else { [out, Vec::new()] });
    }

    pub(crate) fn client_wake(&mut self) {
        self.client_effects([Vec::new(), Vec::new()]);
    }

    pub(crate) fn send_publish_response(&mut self, node: NodeId, ticket: Ticket, result: Result<Receipt, Refusal>) {
        if let Some(PendingPublish { stream, tag, producer: producer_number, .. }) =
            self.tickets.remove(&(node, ticket))
        {
            self.write(stream, false, Message::PublishResponse(tag, producer_number, Box::new(result)));
        } else {
            self.on_fence_response(node, ticket, result);
        }
    }

    pub(crate) fn client_effects(&mut self, mut effects: [Vec<Effect<u64>>; 2]) {
        let clock = self.client.clock.read(self.now);
        for (producer, out) in
            [&mut self.client.producer, &mut self.client.replay_producer].into_iter().zip(&mut effects)
        {
            if let Some(producer) = producer {
                producer.poll(clock, out);
            }
        }
        for (which, mut out) in effects.into_iter().enumerate() {
            let is_replay = which == 1;
            for delivery in self.client.take_outcomes(self.now, &mut out, is_replay) {
                self.check_delivery(delivery);
            }
            for effect in out {
                self.client_effect(effect, is_replay);
            }
        }
        let wake =
            self.client.next_deadline().map(|at| self.client.clock.when(at, self.now) + Duration::from_micros(10));
        if let Some(at) = wake {
            if at < self.client_wake || self.client_wake <= self.now {
                self.client_wake = at;
                self.at(at, Event::ClientWake);
            }
        }
        self.exit_if_failed();
    }

    fn client_effect(&mut self, effect: Effect<u64>, is_replay: bool) {
        match effect {
            Effect::Connect { node } => {
                let (a, b) = (Host::Client, Host::Node(node.0));
                let known = self.streams.values().find(|s| s.dialer == a && s.acceptor == b).map(|s| s.id);
                match known {
                    // The other producer has already opened the connection.
                    Some(id) => self.after(Duration::from_micros(10), Event::StreamUp(id)),
                    None => {
                        if !self.open_stream(a, b) {
                            self.after(Duration::from_millis(20), Event::LinkRefused(node));
                        }
                    }
                }
            }
            Effect::Transmit(transmit) => self.transmit(transmit, is_replay),
            Effect::Complete { .. } => unreachable!("outcomes were already removed"),
            Effect::Stall(_) => self.coverage.count("client stall events"),
        }
    }

    fn transmit(&mut self, transmit: Transmit, is_replay: bool) {
        let b = Host::Node(transmit.node.0);
        let Some(stream) = self.streams.values().find(|s| s.dialer == Host::Client && s.acceptor == b).map(|s| s.id)
        else {
            return;
        };
        if transmit.is_retry {
            self.coverage.count("batches retried");
        }
        let message = PublishMessage {
            tag: transmit.tag,
            producer: if is_replay { self.client.replays } else { 0 },
            group: transmit.group,
            batch: transmit.batch,
            deadline: transmit.timeout,
        };
        self.write(stream, true, Message::Publish(Box::new(message)));
    }

    /// An expired record halts its key whatever its error is, because the partition refuses it if it ever arrives.
    fn note_halted(&mut self, failed: &Delivery) {
        let value = &failed.sent.value;
        if self.client.expired.contains(value) || failed_with(&failed.outcome, Reason::KeyVoid) {
            let later = self.client.sent_after(value);
            self.coverage.add("records behind a refused one", later.len() as u64);
            self.checkers.halted_keys.refused(value, later);
        }
    }

    fn check_delivery(&mut self, delivery: Delivery) {
        let now = self.now;
        self.log(format_args!("client gets the outcome of {:?}: {}", delivery.sent.value, summary(&delivery.outcome)));
        let Ok(receipt) = &delivery.outcome else {
            self.coverage.add("void keys refused", u64::from(failed_with(&delivery.outcome, Reason::KeyVoid)));
            if self.plan.on_refusal == OnRefusal::HaltKey && !delivery.is_replay {
                self.note_halted(&delivery);
            }
            if failed_with(&delivery.outcome, Reason::KeyTooOld) {
                self.coverage.count("replays refused as too old");
                let result = self.check_may_expire(&format!("the key of {:?}", delivery.sent.value));
                self.check(result);
            }
            if self.plan.delivery_timeout.is_some() && delivery.outcome.is_err_and(|error| !error.is_definite()) {
                self.key_requests.add_abandoned(delivery.sent);
            }
            return;
        };
        let Some(group) = self.client.group_of(receipt.partition) else { return };
        if let (Some(_), Some(offset)) = (&delivery.sent.idempotency_key, receipt.offset) {
            let answer = (now, ReportedOutcome::Committed(offset));
            let result = self.checkers.key_outcomes.reported(now, group, &delivery.sent.value, answer);
            self.check(result);
        }
        if let (Some(first), true) = (delivery.original, delivery.is_replay) {
            let result =
                duplicates::check_receipt(now, &delivery.sent.value, first, (receipt.partition, receipt.offset));
            self.check(result);
        }
        let result = self.checkers.acknowledged.acknowledged(now, group, receipt.offset, &delivery.sent.value);
        self.check(result);
    }
}

fn failed_with(outcome: &DeliveryResult, reason: Reason) -> bool {
    outcome.as_ref().is_err_and(|error| error.reason() == reason)
}

fn summary(outcome: &DeliveryResult) -> String {
    match outcome {
        Ok(receipt) => format!("{} {:?} {}", receipt.partition, receipt.offset, receipt.leader_epoch),
        Err(error) => format!("{error}"),
    }
}
