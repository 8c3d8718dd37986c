//! The HTTP endpoint for Prometheus, and for liveness and readiness probes.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::OnceLock;
use std::time::Duration;

use futures::StreamExt;
use hyper::header::{HeaderValue, AUTHORIZATION, CONTENT_TYPE, WWW_AUTHENTICATE};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use metrics_exporter_prometheus::PrometheusHandle;
use parking_lot::{Mutex, MutexGuard};
use quorate_proto::access::{Resource, Right};
use quorate_proto::refusal::{Reason, Refusal};

use super::probes;
use crate::net::accept::{ConnectionInfo, Incoming, MAX_HEADER_BYTES};
use crate::security::Security;

/// A scrape must finish within this time.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval at which histogram samples are folded into buckets, which bounds their memory.
const UPKEEP: Duration = Duration::from_secs(5);

/// Renders the metrics of this process.
pub(super) static RECORDER: OnceLock<PrometheusHandle> = OnceLock::new();

/// The labels of the partitions that are exported, each with the number of its guards.
static EXPORTED: Mutex<BTreeMap<String, usize>> = Mutex::new(BTreeMap::new());

fn exported() -> MutexGuard<'static, BTreeMap<String, usize>> {
    EXPORTED.lock()
}

/// Guard that keeps a partition's metrics visible. A series whose first two labels are `topic` and `partition` is
/// exported only while such a guard exists, because the recorder cannot remove a series. If its third label is `group`,
/// it needs a guard for that consumer group.
#[derive(Debug)]
pub struct PartitionSeries(String);

impl PartitionSeries {
    /// Exports the series of one partition until the guard is dropped.
    #[must_use]
    pub fn export(topic: &str, partition: u32) -> Self {
        Self::guard(format!("topic=\"{topic}\",partition=\"{partition}\""))
    }

    /// Exports the series of one consumer group in one partition until the guard is dropped.
    #[must_use]
    pub fn export_group(topic: &str, partition: u32, group: &str) -> Self {
        Self::guard(format!("topic=\"{topic}\",partition=\"{partition}\",group=\"{group}\""))
    }

    fn guard(labels: String) -> Self {
        *exported().entry(labels.clone()).or_default() += 1;
        Self(labels)
    }
}

impl Drop for PartitionSeries {
    fn drop(&mut self) {
        let mut exported = exported();
        if let Some(guards) = exported.remove(&self.0).filter(|guards| *guards > 1) {
            exported.insert(std::mem::take(&mut self.0), guards - 1);
        }
    }
}

fn without_removed_partitions(page: &str) -> String {
    let exported = exported().clone();
    let is_exported = |line: &&str| {
        let Some((_, labels)) = line.split_once('{').filter(|(_, labels)| labels.starts_with("topic=")) else {
            return true;
        };
        // Each label has two quotation marks.
        let guarded_labels = if labels.contains("\",group=\"") { 3 } else { 2 };
        labels
            .match_indices('"')
            .nth(2 * guarded_labels - 1)
            .is_none_or(|(end, _)| exported.contains_key(&labels[..=end]))
    };
    page.split_inclusive('\n').filter(is_exported).collect()
}

/// The series whose names start with one of `prefixes`, or all without any, in the Prometheus text format. It is empty if
/// this process serves no metrics.
pub async fn render_metrics(prefixes: Vec<String>) -> String {
    let render = move || {
        super::process::sample();
        let page = without_removed_partitions(&RECORDER.get().map(PrometheusHandle::render).unwrap_or_default());
        let is_wanted = |line: &&str| prefixes.is_empty() || prefixes.iter().any(|prefix| line.starts_with(prefix));
        page.split_inclusive('\n').filter(is_wanted).collect()
    };
    // With many partitions, rendering is too slow for the thread that handles publishes.
    tokio::task::spawn_blocking(render).await.unwrap_or_default()
}

/// Answers probes, and every other authorized request with the metrics, for as long as the runtime lives.
pub(super) async fn serve(mut incoming: Incoming, recorder: PrometheusHandle, security: Security) {
    let mut upkeep = tokio::time::interval(UPKEEP);
    loop {
        tokio::select! {
            _ = upkeep.tick() => recorder.run_upkeep(),
            Some(Ok(connection)) = incoming.next() => {
                let (security, info) = (security.clone(), connection.info().clone());
                let service = service_fn(move |request: Request<_>| {
                    let authorization = request.headers().get(AUTHORIZATION).cloned();
                    respond(probes::answer(request.uri().path()), security.clone(), info.clone(), authorization)
                });
                let io = TokioIo::new(connection);
                let mut http = http1::Builder::new();
                http.keep_alive(false).max_buf_size(MAX_HEADER_BYTES as usize);
                let scrape = http.serve_connection(io, service);
                tokio::spawn(tokio::time::timeout(SCRAPE_TIMEOUT, scrape));
            }
        }
    }
}

fn refuse(refusal: &Refusal) -> Response<String> {
    let mut response = Response::new(format!("{refusal}\n"));
    *response.status_mut() = match refusal.reason {
        Reason::Unauthenticated => StatusCode::UNAUTHORIZED,
        Reason::Forbidden => StatusCode::FORBIDDEN,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"quorate\""));
    response
}

async fn respond(
    probe: Option<Result<(), &'static str>>,
    security: Security,
    connection: ConnectionInfo,
    authorization: Option<HeaderValue>,
) -> Result<Response<String>, Infallible> {
    if let Some(result) = probe {
        let mut response = Response::new(format!("{}\n", result.err().unwrap_or("ok")));
        *response.status_mut() = if result.is_ok() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        return Ok(response);
    }
    // The labels name every topic and group.
    let access = security.authenticate(&connection, authorization.as_ref(), "/metrics").await;
    if let Err(refusal) = access.and_then(|access| access.require(Right::Describe, Resource::Cluster)) {
        return Ok(refuse(&refusal));
    }
    let mut response = Response::new(render_metrics(Vec::new()).await);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; version=0.0.4"));
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_series_disappear_with_the_last_guard() {
        let page = "# TYPE a gauge\na{topic=\"t\",partition=\"1\",le=\"2\"} 1\nb{phase=\"x\"} 2\n";
        let (old, recreated) = (PartitionSeries::export("t", 1), PartitionSeries::export("t", 1));
        drop(old);
        assert_eq!(without_removed_partitions(page), page);
        drop(recreated);
        assert_eq!(without_removed_partitions(page), "# TYPE a gauge\nb{phase=\"x\"} 2\n");
    }

    #[test]
    fn a_group_series_needs_its_own_guard() {
        let page = "a{topic=\"u\",partition=\"1\",group=\"g\"} 1\n";
        let (_partition, group) = (PartitionSeries::export("u", 1), PartitionSeries::export_group("u", 1, "g"));
        assert_eq!(without_removed_partitions(page), page);
        drop(group);
        assert_eq!(without_removed_partitions(page), "");
    }
}
