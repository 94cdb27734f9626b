//! Serves the metrics of all of a host's processes on one port, for a Prometheus that has no client certificate.

use crate::limits::{METRICS_BYTES_MAX, METRICS_TIMEOUT};
use axum::{Router, routing::get};
use bulkhead_service::{
    client::{Client, full_body},
    listed,
};
use futures::future::join_all;
use http::{Method, header};
use std::{collections::BTreeMap, net::SocketAddr};

const UP_METRIC: &str = "bulkhead_host_process_up";

/// `admin_addresses` returns the current address of each process.
pub fn routes<F>(client: Client, admin_addresses: F) -> Router
where
    F: Fn() -> BTreeMap<String, SocketAddr> + Clone + Send + Sync + 'static,
{
    let handler = async move || {
        let scrapes = admin_addresses().into_iter().map(async |(name, address)| (name, scrape(&client, address).await));
        ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], merge(&join_all(scrapes).await))
    };
    Router::new().route(listed!("/metrics"), get(handler))
}

/// Returns `None` if the process does not answer.
async fn scrape(client: &Client, address: SocketAddr) -> Option<String> {
    let request = client.build_request(Method::GET, address, "/metrics", full_body("")).ok()?;
    let response = client.call(request, METRICS_TIMEOUT, METRICS_BYTES_MAX).await.ok()?;
    response.status().is_success().then(|| String::from_utf8_lossy(response.body()).into_owned())
}

/// The text format requires that all lines of a metric are adjacent, and that its comments appear only once.
#[derive(Default)]
struct Metric<'a> {
    /// The `HELP` and `TYPE` lines, by keyword.
    comments: BTreeMap<&'a str, &'a str>,
    samples: Vec<String>,
}

/// Joins the metrics of the named processes, and gives each sample the label `process`.
fn merge(scrapes: &[(String, Option<String>)]) -> String {
    let mut lines = vec![
        format!("# HELP {UP_METRIC} Whether the process returned its metrics to the host agent."),
        format!("# TYPE {UP_METRIC} gauge"),
    ];
    let mut metrics: BTreeMap<&str, Metric<'_>> = BTreeMap::new();
    for (process, text) in scrapes {
        lines.push(format!("{UP_METRIC}{{process=\"{process}\"}} {}", u8::from(text.is_some())));

        let mut current_metric = "";
        for line in text.iter().flat_map(|text| text.lines()) {
            if let ["#", keyword, name, ..] = line.splitn(4, ' ').collect::<Vec<_>>()[..] {
                current_metric = name;
                metrics.entry(name).or_default().comments.insert(keyword, line);
            } else {
                metrics.entry(current_metric).or_default().samples.extend(with_process_label(line, process));
            }
        }
    }

    for metric in metrics.into_values() {
        lines.extend(metric.comments.into_values().map(str::to_owned).chain(metric.samples));
    }
    lines.join("\n") + "\n"
}

/// Returns `None` for an empty line.
fn with_process_label(sample: &str, process: &str) -> Option<String> {
    let (name, rest) = sample.split_at(sample.find(['{', ' '])?);
    Some(match rest.strip_prefix('{') {
        Some(labels_and_value) => format!("{name}{{process=\"{process}\",{labels_and_value}"),
        None => format!("{name}{{process=\"{process}\"}}{rest}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_grouped_and_labelled_with_their_process() {
        let router = "# HELP files Open files.\n# TYPE files gauge\nfiles 3\n\n# TYPE wait histogram\nwait_count 1\n";
        let node = "# HELP files Open files.\n# TYPE files gauge\nfiles{cell=\"c 1\"} 4\n";
        let scrapes = [("router", Some(router)), ("c1-1", Some(node)), ("worker", None)];

        let merged = merge(&scrapes.map(|(name, text)| (name.to_owned(), text.map(str::to_owned))));

        let expected = [
            r#"bulkhead_host_process_up{process="router"} 1"#,
            r#"bulkhead_host_process_up{process="c1-1"} 1"#,
            r#"bulkhead_host_process_up{process="worker"} 0"#,
            "# HELP files Open files.",
            "# TYPE files gauge",
            r#"files{process="router"} 3"#,
            r#"files{process="c1-1",cell="c 1"} 4"#,
            "# TYPE wait histogram",
            r#"wait_count{process="router"} 1"#,
        ];
        assert_eq!(merged.lines().skip(2).collect::<Vec<_>>(), expected);
    }
}
