//! The Prometheus recorder. Histograms have fixed buckets, and every series is labelled with the identity of the
//! process.

use super::{ProcessIdentity, TelemetryError, help};
use crate::{Env, limits};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use metrics_process::Collector;
use std::sync::Arc;

/// Upper bounds of the latency histograms, in seconds: 0.1 ms to 30 s.
const LATENCY_BUCKETS_SECONDS: [f64; 17] =
    [0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0];

/// Metrics that were renamed, as `(name, old name)`. They are exported under both names, so that old dashboards and
/// alerts continue to work. Names have the form `bulkhead_<component>_<quantity>_<unit>`, with `_total` on counters
/// only.
const RENAMED_METRICS: [(&str, &str); 42] = [
    ("bulkhead_limit_refusals_total", "account_limit_refusals_total"),
    ("bulkhead_limit_active_accounts", "account_limits_active"),
    ("bulkhead_router_answer_seconds", "answer_seconds"),
    ("bulkhead_control_plane_requests_total", "api_requests"),
    ("bulkhead_router_breaker_changes_total", "breaker_moves"),
    ("bulkhead_router_breaker_open", "breaker_open"),
    ("bulkhead_admission_refusals_total", "bulkhead_admission_refused_total"),
    ("bulkhead_control_plane_processes_started_total", "cell_processes_started"),
    ("bulkhead_http_connection_panics_total", "connection_panics_total"),
    ("bulkhead_http_connections", "connections"),
    ("bulkhead_http_connections_refused_total", "connections_refused"),
    ("bulkhead_router_failed_tries_total", "failed_tries"),
    ("bulkhead_control_plane_headroom_stuck_total", "headroom_stuck"),
    ("bulkhead_quarantine_refusals_total", "poison_refusals_total"),
    ("bulkhead_quarantine_shapes", "poison_shapes_refused"),
    ("bulkhead_quarantine_unrecorded_requests_total", "poison_slots_unwritable_total"),
    ("bulkhead_replica_applied_entries", "replica_applied"),
    ("bulkhead_replica_apply_batch_entries", "replica_apply_batch_entries"),
    ("bulkhead_replica_leads", "replica_leads"),
    ("bulkhead_replica_log_bytes", "replica_log_bytes"),
    ("bulkhead_replica_log_sync_seconds", "replica_log_sync_seconds"),
    ("bulkhead_replica_log_syncs", "replica_log_syncs"),
    ("bulkhead_replica_proposals_total", "replica_proposals"),
    ("bulkhead_replica_quorum_lost", "replica_quorum_lost"),
    ("bulkhead_replica_read_rounds_total", "replica_read_rounds"),
    ("bulkhead_replica_reads_total", "replica_reads"),
    ("bulkhead_replica_slow_leader_handovers_total", "replica_slow_leader_handovers"),
    ("bulkhead_replica_term", "replica_term"),
    ("bulkhead_router_requests_total", "requests"),
    ("bulkhead_router_table_entries", "routing_entries"),
    ("bulkhead_router_table_sync_failures_total", "routing_sync_failures"),
    ("bulkhead_router_table_version", "routing_version"),
    ("bulkhead_s3_bytes_total", "s3_bytes_total"),
    ("bulkhead_s3_panics_total", "s3_panics_total"),
    ("bulkhead_s3_request_seconds", "s3_request_seconds"),
    ("bulkhead_s3_requests_total", "s3_requests_total"),
    ("bulkhead_router_hedged_requests_total", "second_tries"),
    ("bulkhead_setting_info", "setting_info"),
    ("bulkhead_setting_poll_failures_total", "settings_poll_failures"),
    ("bulkhead_setting_version", "settings_version"),
    ("bulkhead_router_throttled_requests_total", "throttled_requests"),
    ("bulkhead_http_tls_handshakes_failed_total", "tls_handshakes_failed"),
];

/// Renders the metrics of the process. Cheap to clone.
#[derive(Clone)]
pub struct Metrics {
    handle: PrometheusHandle,
    /// CPU time, memory and open files of the process; read at each scrape.
    process_collector: Collector,
    /// The labels of every series.
    labels: Vec<(&'static str, String)>,
    scrape_callback: Option<Arc<dyn Fn() + Send + Sync>>,
}

impl Metrics {
    /// Returns metrics whose recorder is not installed globally, for tests of HTTP routes.
    pub fn without_global_recorder() -> Self {
        Self {
            handle: PrometheusBuilder::new().build_recorder().handle(),
            process_collector: Collector::default(),
            labels: Vec::new(),
            scrape_callback: None,
        }
    }

    /// Runs `scrape_callback` at each scrape. The gauges that it sets appear in that scrape only, so per-account and
    /// per-cell series do not accumulate.
    #[must_use]
    pub fn with_scrape_callback(self, scrape_callback: impl Fn() + Send + Sync + 'static) -> Self {
        let earlier_callback = self.scrape_callback.clone();
        let all_callbacks = move || {
            earlier_callback.iter().for_each(|callback| callback());
            scrape_callback();
        };
        Self { scrape_callback: Some(Arc::new(all_callbacks)), ..self }
    }

    /// All series in Prometheus's text format.
    pub fn render(&self) -> String {
        self.process_collector.collect();
        let mut text = self.handle.render();
        if let Some(scrape_callback) = &self.scrape_callback {
            let recorder = builder_with_labels(&self.labels).build_recorder();
            metrics::with_local_recorder(&recorder, || scrape_callback());
            text.push_str(&recorder.handle().render());
        }
        add_help_and_aliases(&text)
    }
}

/// Adds the help texts, and repeats each renamed metric under its old name. `text` has one paragraph for each metric.
fn add_help_and_aliases(text: &str) -> String {
    let mut output = String::with_capacity(text.len() * 2);
    for paragraph in text.split_inclusive("\n\n") {
        let name = paragraph.lines().find_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
        if let Some((name, help_text)) = name.and_then(|name| Some((name, help::for_metric(name)?))) {
            output.push_str(&format!("# HELP {name} {help_text}\n"));
        }

        output.push_str(paragraph);
        let Some((name, old_name)) = RENAMED_METRICS.iter().find(|(renamed, _)| Some(*renamed) == name) else {
            continue;
        };
        output.push_str(&format!("# HELP {old_name} The old name of {name}.\n"));

        for line in paragraph.lines() {
            // The name occurs once in each line, either after `# TYPE ` or at the start.
            output.push_str(&line.replacen(name, old_name, 1));
            output.push('\n');
        }
    }

    output
}

impl std::fmt::Debug for Metrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Metrics")
    }
}

fn builder_with_labels(labels: &[(&str, String)]) -> PrometheusBuilder {
    labels.iter().fold(PrometheusBuilder::new(), |builder, (label, value)| builder.add_global_label(*label, value))
}

pub(super) fn install(env: &Env, identity: &ProcessIdentity) -> Result<Metrics, TelemetryError> {
    let labels: Vec<_> =
        [("service", identity.service.to_owned())].into_iter().chain(identity.labels.clone()).collect();
    let already_initialized =
        |error: metrics_exporter_prometheus::BuildError| TelemetryError::AlreadyInitialized(error.to_string());
    let handle = builder_with_labels(&labels)
        .set_buckets(&LATENCY_BUCKETS_SECONDS)
        .map_err(already_initialized)?
        .install_recorder()
        .map_err(already_initialized)?;

    let upkeep_handle = handle.clone();
    let stop_token = env.tasks.stop_token();
    // Without periodic calls to `run_upkeep`, histogram samples accumulate in memory until the next scrape.
    env.tasks.spawn("metrics upkeep", async move {
        let mut ticks = tokio::time::interval(limits::METRICS_UPKEEP_INTERVAL);
        while stop_token.run_until_cancelled(ticks.tick()).await.is_some() {
            upkeep_handle.run_upkeep();
        }
    });

    let process_collector = Collector::default();
    process_collector.describe();
    Ok(Metrics { handle, process_collector, labels, scrape_callback: None })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_set_by_scrape_callback_do_not_accumulate() {
        let next_account = std::sync::atomic::AtomicU64::new(0);
        let metrics = Metrics::without_global_recorder().with_scrape_callback(move || {
            let account = next_account.fetch_add(1, std::sync::atomic::Ordering::Relaxed).to_string();
            metrics::gauge!("busy", "account" => account).set(1);
        });
        let series = || metrics.render().lines().filter(|line| line.starts_with("busy")).collect::<String>();
        assert_eq!([series(), series()], [r#"busy{account="0"} 1"#, r#"busy{account="1"} 1"#]);
    }

    #[test]
    fn renamed_metric_is_exported_under_both_names() {
        let recorder = PrometheusBuilder::new().set_buckets(&[1.0]).expect("a bucket").build_recorder();
        metrics::with_local_recorder(&recorder, || {
            metrics::counter!("bulkhead_s3_requests_total", "status" => "200").increment(3);
            metrics::histogram!("bulkhead_s3_request_seconds").record(0.5);
            metrics::gauge!("bulkhead_cell_used").set(7.0);
        });

        let text = add_help_and_aliases(&recorder.handle().render());
        for line in [
            "bulkhead_s3_requests_total{status=\"200\"} 3",
            "s3_requests_total{status=\"200\"} 3",
            "# HELP bulkhead_s3_requests_total S3 requests, by operation and status.",
            "# HELP s3_requests_total The old name of bulkhead_s3_requests_total.",
            "# TYPE s3_requests_total counter",
            "s3_request_seconds_bucket{le=\"1\"} 1",
            "s3_request_seconds_count 1",
        ] {
            assert!(text.lines().any(|output_line| output_line == line), "{line} is missing in:\n{text}");
        }

        assert_eq!(text.matches("bulkhead_cell_used 7").count(), 1);
    }
}
