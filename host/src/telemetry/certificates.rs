//! Metrics and alarms for the certificates of this process.

use std::time::{Duration, Instant, SystemTime};

use quorate_consensus::runbook::Runbook;
use quorate_tls::{format_time, CertificateInfo, NodeTls, TlsStatus};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// An alarm that persists is logged again after this time.
const REPEAT_INTERVAL: Duration = Duration::from_secs(3_600);
/// An alarm is raised this long before an expiry, but only in the last fifth of the validity, because short-lived
/// certificates are renewed automatically.
const EXPIRY_NOTICE: Duration = Duration::from_secs(30 * 86_400);

/// Exports the days until expiry and logs alarms, for as long as the runtime lives.
pub async fn monitor_certificates(tls: NodeTls) {
    let (mut logged, mut logged_at) = (Vec::new(), Instant::now());
    loop {
        let (status, now) = (tls.status(), SystemTime::now());
        metrics::gauge!("quorate_tls_certificate_expiry_days").set(status.certificate.days_left(now));
        metrics::gauge!("quorate_tls_ca_expiry_days").set(status.authority.days_left(now));
        let days = |info| validity(info).as_secs_f64() / 86_400.0;
        metrics::gauge!("quorate_tls_certificate_validity_days").set(days(&status.certificate));
        metrics::gauge!("quorate_tls_ca_validity_days").set(days(&status.authority));
        metrics::gauge!("quorate_tls_reload_failed").set(u8::from(status.reload_failure.is_some()));
        let alarms = alarms(&status, now);
        if alarms != logged || logged_at.elapsed() >= REPEAT_INTERVAL {
            for alarm in &alarms {
                tracing::error!(runbook = %Runbook::Certificates, "ALARM: {alarm}");
            }
            (logged, logged_at) = (alarms, Instant::now());
        }
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
}

fn validity(info: &CertificateInfo) -> Duration {
    info.not_after.duration_since(info.not_before).unwrap_or_default()
}

fn alarms(status: &TlsStatus, now: SystemTime) -> Vec<String> {
    let expiry = |what: &str, info: &CertificateInfo| {
        let verb = if now > info.not_after { "expired" } else { "expires" };
        (now + EXPIRY_NOTICE.min(validity(info) / 5) >= info.not_after)
            .then(|| format!("{what} `{}` {verb} at {}", info.subject, format_time(info.not_after)))
    };
    let broken = status.reload_failure.as_ref().map(|error| format!("the TLS files on disk are not in use: {error}"));
    [broken, expiry("the certificate", &status.certificate), expiry("the CA", &status.authority)]
        .into_iter()
        .flatten()
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::tests::TestCa;

    #[test]
    fn expiry_raises_an_alarm_in_proportion_to_the_validity() {
        // The certificate is valid for 10 days, and the CA for 1 000.
        let status = TestCa::new().node(1).status();
        let after = |days: u64| alarms(&status, SystemTime::now() + Duration::from_secs(days * 86_400));
        assert!(after(7).is_empty());
        assert!(matches!(&after(9)[..], [only] if only.contains("node 1` expires at")));
        assert!(matches!(&after(969)[..], [only] if only.contains("node 1` expired at")));
        assert!(after(971)[1].starts_with("the CA"));
    }
}
