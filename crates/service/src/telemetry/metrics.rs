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
        add_help(&text)
    }
}

/// Adds the help texts. `text` has one paragraph for each metric.
fn add_help(text: &str) -> String {
    let mut output = String::with_capacity(text.len());
    for paragraph in text.split_inclusive("\n\n") {
        let name = paragraph.lines().find_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
        if let Some((name, help_text)) = name.and_then(|name| Some((name, help::for_metric(name)?))) {
            output.push_str(&format!("# HELP {name} {help_text}\n"));
        }

        output.push_str(paragraph);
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
    fn metric_is_exported_once_with_its_help_text() {
        let recorder = PrometheusBuilder::new().build_recorder();
        metrics::with_local_recorder(&recorder, || {
            metrics::counter!("bulkhead_s3_requests_total", "status" => "200").increment(3);
        });

        let text = add_help(&recorder.handle().render());
        let help_line = "# HELP bulkhead_s3_requests_total S3 requests, by operation and status.";
        assert!(text.lines().any(|line| line == help_line), "{text}");
        assert_eq!(text.matches("s3_requests_total{status=\"200\"} 3").count(), 1, "{text}");
    }
}
