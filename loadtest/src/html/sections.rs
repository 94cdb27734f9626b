//! Pure functions that render the content of an HTML report of a certification or load run: the overall result and test
//! setup, the criteria, the timeline, the ramp (the phase that raises the load step by step), and each phase. The
//! report calls the highest load that meets the objectives the "knee".

use super::{
    page::{page, table},
    plot::{Band, Marker, Plot, Series, escape},
};
use crate::{
    certify::{CertificationTrace, PhaseTrace, TraceEvent, TraceTick},
    load::LoadReport,
};
use bulkhead_api::certificate::{CertificateStatement, Criterion, MachineInfo, Threshold};
use bulkhead_model::{Timestamp, certification::Phase};

/// The report of a certification.
pub fn render_certification_report(trace: &CertificationTrace) -> String {
    let statement = &trace.certificate.statement;
    let mut body = header_section(statement);
    body.push_str(&overview(&trace.phases));
    body.push_str(&timeline(&trace.phases));
    body.push_str(&ramp_section(&trace.phases));
    body.push_str(&criteria_section(statement));
    for phase in &trace.phases {
        body.push_str(&phase_section(phase));
    }

    let key = trace.certificate.signature.key.to_string();
    body.push_str(&format!("<p class=\"soft\">Signed with key <code>{key}</code>.</p>\n"));
    page(&format!("Certification of cell {}", statement.cell), &body)
}

/// The report of a `load` run.
pub fn render_load_report(report: &LoadReport) -> String {
    let mut phase = PhaseTrace::new(Phase::SteadyLoad, 0);
    phase.add_report(report, 0, |_| true);
    let mut body = format!(
        "<h1>Load: {}</h1>\n<p class=\"soft\">Open loop, seed {}. Latency counts from when a request was due.</p>\n",
        escape(&report.workload),
        report.seed
    );

    body.push_str(&plots(&[&phase], phase_bands(report), Vec::new()));
    let mut rows = Vec::new();
    for phase in &report.phases {
        for (name, group) in &phase.groups {
            let total = ("all".to_owned(), &group.total);
            for (kind, result) in
                std::iter::once(total).chain(group.kinds.iter().map(|(kind, result)| (kind.to_string(), result)))
            {
                let latency = result.latency;
                let latencies = [latency.p50_ms, latency.p99_ms, latency.p999_ms, latency.p9999_ms, latency.max_ms]
                    .map(|ms| format!("{ms:.2}"));
                let mut row = vec![phase.name.clone(), name.clone(), kind, format!("{:.1}", result.per_second)];
                row.extend([result.shed.to_string(), result.failed().to_string()]);
                row.extend(latencies);
                rows.push(row);
            }
        }
    }

    let column_names =
        ["phase", "group", "kind", "#done/s", "#refused", "#failed", "#p50 ms", "#p99", "#p99.9", "#p99.99", "#max"];
    body.push_str(&table(&column_names, &rows, |_| ""));
    if let Some(reason) = report.client_stats.bottleneck_reason() {
        body.push_str(&format!("<p><strong>Not a measure of the service:</strong> {}</p>\n", escape(&reason)));
    }
    page(&format!("Load: {}", report.workload), &body)
}

fn phase_bands(report: &LoadReport) -> Vec<Band> {
    let mut from = 0.0;
    let band = |phase: &crate::load::PhaseResult| {
        let to = from + phase.seconds;
        let band = Band { from, to, name: phase.name.clone() };
        from = to;
        band
    };
    report.phases.iter().map(band).collect()
}

fn header_section(statement: &CertificateStatement) -> String {
    let criteria_result = statement.check_criteria();
    let (class, label) = if criteria_result.is_ok() { ("good", "certified") } else { ("bad", "not certified") };
    let reason = criteria_result
        .err()
        .map(|rejection| format!("<p>{}.</p>", escape(&rejection.to_string())))
        .unwrap_or_default();

    let MachineInfo { cpus, cpu_model, memory_bytes, kernel, shared_with_load_test } = &statement.machine;
    let shared = if *shared_with_load_test { "; shared with the load test" } else { "" };
    let machine = format!("{cpus} × {cpu_model}, {} GiB, Linux {kernel}{shared}", memory_bytes >> 30);
    let details = [
        ("Blueprint", format!("{} ({})", statement.blueprint, statement.blueprint_hash)),
        ("Build", statement.build.clone()),
        ("Profile", statement.profile.to_string()),
        ("Machine", machine),
        ("Issued", format_timestamp(statement.issued_at)),
        ("Expires", format_timestamp(statement.expires_at)),
    ];

    let details: String =
        details.iter().map(|(name, value)| format!("<dt>{name}</dt><dd>{}</dd>\n", escape(value))).collect();
    format!(
        "<h1>Cell {}</h1>\n<p><span class=\"verdict {class}\">{label}</span></p>{reason}\n<dl>{details}</dl>\n",
        escape(statement.cell.as_str())
    )
}

fn format_timestamp(timestamp: Timestamp) -> String {
    let format = time::macros::format_description!("[year]-[month]-[day] [hour]:[minute]:[second] UTC");
    let datetime = time::OffsetDateTime::from_unix_timestamp(i64::try_from(timestamp.unix_seconds()).unwrap_or(0));
    datetime.ok().and_then(|datetime| datetime.format(format).ok()).unwrap_or_else(|| timestamp.0.to_string())
}

/// Renders a table with one row for each phase.
fn overview(phases: &[PhaseTrace]) -> String {
    let row = |phase: &PhaseTrace| {
        let stat = |name: &str| phase.stats.get(name).copied();
        let stat_text = |name: &str| stat(name).map(|value| value.to_string()).unwrap_or_default();
        let millis = |name: &str| stat(name).map(|us| format!("{:.1}", us as f64 / 1_000.0)).unwrap_or_default();
        let all_criteria_passed = phase.criteria.iter().all(|criterion| criterion.passed);
        vec![
            phase.phase.name().replace('_', " "),
            format!("{:.1}", phase.duration_ms as f64 / 1_000.0),
            stat_text("offered_per_second"),
            stat_text("done_per_second"),
            stat_text("refused"),
            millis("put_p99_us"),
            millis("get_p99_us"),
            millis("list_p99_us"),
            main_result(phase),
            if all_criteria_passed { "met".to_owned() } else { "not met".to_owned() },
        ]
    };

    let rows: Vec<Vec<String>> = phases.iter().map(row).collect();
    let column_names =
        ["phase", "#seconds", "#offered/s", "#done/s", "#refused", "#PUT p99 ms", "#GET", "#LIST", "", ""];
    table(&column_names, &rows, |row| if row.last().is_some_and(|verdict| verdict == "not met") { "bad" } else { "" })
}

/// Describes the most important result of a phase other than its rates and latencies.
fn main_result(phase: &PhaseTrace) -> String {
    let stat = |name: &str| phase.stats.get(name).copied().unwrap_or(0);
    let seconds = |name: &str| stat(name) as f64 / 1_000.0;
    match phase.phase {
        Phase::WarmUp => format!("{} objects", stat("objects")),
        Phase::Ramp => format!("knee at {}/s", stat("knee_per_second")),
        Phase::SteadyLoad => format!("load test: {:.0}% of the CPU", stat("client_cpu_permille") as f64 / 10.0),
        Phase::Recovery => format!("recovered after {:.2} s", seconds("recovered_after_ms")),
        Phase::AzLoss => format!("back after {:.2} s", seconds("rejoin_ms")),
        Phase::LeaderFailover => format!("no write for {:.2} s", seconds("write_gap_ms")),
        Phase::Isolation => {
            format!("noisy: {} of {}/s", stat("noisy_done_per_second"), stat("noisy_offered_per_second"))
        }
        Phase::Background => format!("{} chunks freed", stat("freed_chunks")),
        Phase::CellFull => {
            let over_limit_text =
                format!("{} objects beyond", stat("objects_taken_beyond") + stat("bytes_taken_beyond"));
            let real_objects = stat("real_objects");
            let fill_seconds = seconds("filling_ms");
            let fill_limit_seconds = seconds("filling_limit_ms");
            if real_objects == 0 {
                return over_limit_text;
            }

            format!(
                "{real_objects} real objects of {} in {fill_seconds:.0} s, limit {fill_limit_seconds:.0} s; \
                 {over_limit_text}",
                stat("real_objects_wanted")
            )
        }
        Phase::Verify => {
            let keys = format!("{} keys, {} wrong", stat("keys"), stat("keys_wrong"));
            let Some(rate) = phase.stats.get("coded_read_bytes_per_second") else { return keys };
            format!("{keys}; coded data read at {}/s with an AZ down", bulkhead_model::text::format_bytes(*rate))
        }
        Phase::Overload => format!("{} answers/s", stat("answered_per_second")),
        Phase::SlowDisk => match phase.stats.get("disk_loss_repair_bytes_per_second") {
            Some(rate) => format!("lost disk repaired at {}/s", bulkhead_model::text::format_bytes(*rate)),
            None => String::new(),
        },
    }
}

fn criteria_section(statement: &CertificateStatement) -> String {
    let rows: Vec<Vec<String>> = statement.criteria.iter().map(criterion_row).collect();
    let table = table(&["phase", "what", "#found", "#must be", ""], &rows, |row| {
        if row.last().is_some_and(|verdict| verdict == "not met") { "bad" } else { "" }
    });
    let failed = statement.criteria.iter().filter(|criterion| !criterion.passed).count();
    let count = statement.criteria.len();
    let sentence =
        if failed == 0 { format!("All {count} are met.") } else { format!("{failed} of {count} are not met.") };
    format!("<h2>Criteria</h2>\n<p class=\"soft\">{sentence}</p>\n{table}")
}

fn criterion_row(criterion: &Criterion) -> Vec<String> {
    let (name, unit) = split_unit(&criterion.quantity);
    let bound = match criterion.threshold {
        Threshold::AtLeast(min) => format!("≥ {}", format_value(min, unit)),
        Threshold::AtMost(max) => format!("≤ {}", format_value(max, unit)),
    };

    let verdict = if criterion.passed { "met" } else { "not met" };
    vec![
        criterion.phase.name().replace('_', " "),
        name,
        format_value(criterion.measured, unit),
        bound,
        verdict.to_owned(),
    ]
}

/// Splits a stat's name into a readable label and the unit in which [`format_value`] displays it. For example,
/// microseconds are displayed as milliseconds.
fn split_unit(name: &str) -> (String, &'static str) {
    for (suffix, unit) in [("_per_second", "/s"), ("_us", "ms"), ("_ms", "s"), ("_permille", "%")] {
        if let Some(rest) = name.strip_suffix(suffix) {
            return (rest.replace('_', " ").replace("p999", "p99.9"), unit);
        }
    }
    (name.replace('_', " "), "")
}

fn format_value(value: u64, unit: &str) -> String {
    match unit {
        "ms" => format!("{:.2} ms", value as f64 / 1_000.0),
        "s" => format!("{:.2} s", value as f64 / 1_000.0),
        "%" => format!("{:.1}%", value as f64 / 10.0),
        "/s" => format!("{value}/s"),
        _ => value.to_string(),
    }
}

/// Renders plots of the whole run over time, and the list of its events.
fn timeline(phases: &[PhaseTrace]) -> String {
    let bands = phases.iter().map(|phase| Band {
        from: phase.started_ms as f64 / 1_000.0,
        to: (phase.started_ms + phase.duration_ms) as f64 / 1_000.0,
        name: phase.phase.name().replace('_', " "),
    });

    let events: Vec<&TraceEvent> = phases.iter().flat_map(|phase| &phase.events).collect();
    let markers =
        events.iter().map(|event| Marker { position: event.at_ms as f64 / 1_000.0, label: event.description.clone() });
    let phase_refs: Vec<&PhaseTrace> = phases.iter().collect();
    let list: String = events.iter().map(|event| format!("<li>{}</li>", escape(&event.description))).collect();

    format!(
        "<h2>Course</h2>\n<p class=\"soft\">Requests count at the time when they were due. Numbers mark faults and \
         other events.</p>\n{}<ol class=\"marks\">{list}</ol>\n",
        plots(&phase_refs, bands.collect(), markers.collect())
    )
}

/// Plots of rates and latencies over time.
fn plots(phases: &[&PhaseTrace], bands: Vec<Band>, markers: Vec<Marker>) -> String {
    let points_of = |field: fn(&TraceTick) -> f64| -> Vec<(f64, f64)> {
        let ticks = phases.iter().flat_map(|phase| &phase.ticks);
        let mut points: Vec<(f64, f64)> = ticks.map(|tick| (tick.at_ms as f64 / 1_000.0, field(tick))).collect();
        points.sort_by(|(a, _), (b, _)| a.total_cmp(b));
        points
    };

    let max_connected_x_distance = max_connected_seconds(phases);
    let series =
        |name, class, points| Series { name, css_class: class, points, has_dots: false, max_connected_x_distance };

    let mut rates = vec![
        series("done", "a", points_of(|tick| tick.succeeded_per_second)),
        series("refused", "b", points_of(|tick| tick.shed_per_second)),
        series("failed", "d", points_of(|tick| tick.failed_per_second)),
    ];

    rates.retain(|series| series.name == "done" || series.points.iter().any(|(_, y)| *y > 0.0));
    let throughput = Plot {
        title: "Requests per second",
        x_unit: "seconds",
        height: 300.0,
        series: rates,
        bands: bands.clone(),
        markers: markers.clone(),
        is_logarithmic: false,
    };

    let latency = Plot {
        title: "Latency, ms",
        x_unit: "seconds",
        height: 300.0,
        series: vec![
            series("p50", "a", points_of(|tick| tick.p50_ms)),
            series("p99", "c", points_of(|tick| tick.p99_ms)),
        ],
        bands,
        markers,
        is_logarithmic: true,
    };

    format!("<figure>{}</figure>\n<figure>{}</figure>\n", throughput.to_inline_svg(), latency.to_inline_svg())
}

/// Returns the distance in seconds above which two points of a plot are not connected. It is 2.5 times the shortest
/// sampling interval.
fn max_connected_seconds(phases: &[&PhaseTrace]) -> f64 {
    let pairs = phases.iter().flat_map(|phase| phase.ticks.windows(2));
    let min_interval_ms = pairs
        .filter_map(|pair| pair[1].at_ms.checked_sub(pair[0].at_ms))
        .filter(|interval_ms| *interval_ms > 100)
        .min();
    min_interval_ms.map_or(f64::INFINITY, |interval_ms| interval_ms as f64 / 1_000.0 * 2.5)
}

/// Renders the ramp phase: plots of throughput and latency against the offered load.
fn ramp_section(phases: &[PhaseTrace]) -> String {
    let Some(ramp) = phases.iter().find(|phase| phase.phase == Phase::Ramp && !phase.ramp_steps.is_empty()) else {
        return String::new();
    };
    let points = |field: fn(&crate::certify::RampStep) -> f64| -> Vec<(f64, f64)> {
        ramp.ramp_steps.iter().map(|step| (step.offered_per_second, field(step))).collect()
    };
    let succeeded = points(|step| step.succeeded_per_second);
    let p99 = points(|step| step.p99_ms);
    let offered = points(|step| step.offered_per_second);
    let series = |name, class, points, dots| Series {
        name,
        css_class: class,
        points,
        has_dots: dots,
        max_connected_x_distance: f64::INFINITY,
    };
    let sustained_rates: Vec<f64> =
        ramp.ramp_steps.iter().filter(|step| step.kept_up).map(|step| step.offered_per_second).collect();
    let max_rate_marker = sustained_rates
        .last()
        .map(|rate| Marker { position: *rate, label: format!("the knee: {rate:.0} requests per second") });

    let plot = |title, series, markers: Option<Marker>, logarithmic| Plot {
        title,
        x_unit: "offered per second",
        height: 240.0,
        series,
        bands: Vec::new(),
        markers: markers.into_iter().collect(),
        is_logarithmic: logarithmic,
    };

    let rates = plot(
        "Done per second",
        vec![series("offered", "b", offered, false), series("done", "a", succeeded, true)],
        max_rate_marker.clone(),
        false,
    );

    let latency = plot("p99, ms", vec![series("p99", "c", p99, true)], max_rate_marker, true);
    format!(
        "<h2>Knee</h2>\n<p class=\"soft\">The mark is the highest load within the \
         objectives.</p>\n<figure>{}</figure><figure>{}</figure>\n",
        rates.to_inline_svg(),
        latency.to_inline_svg()
    )
}

fn phase_section(trace: &PhaseTrace) -> String {
    let stats = trace.stats.iter().map(|(name, value)| {
        let (name, unit) = split_unit(name);
        format!("<div><dt>{}</dt><dd>{}</dd></div>", escape(&name), format_value(*value, unit))
    });

    let stats: String = stats.collect();
    let notes: String = trace.notes.iter().map(|note| format!("<p>{}</p>", escape(note))).collect();
    let client = trace.client_stats.map(|client| {
        format!(
            "<p class=\"soft\">The load test used {:.0}% of the machine's CPU and was {:.1} ms late at the 99th \
             percentile.</p>",
            client.cpu_share * 100.0,
            client.scheduling_delay_p99_ms
        )
    });

    format!(
        "<h2>{}</h2>\n<p class=\"soft\">From {:.1} s on, for {:.1} s.</p>\n{}{notes}{}",
        escape(&trace.phase.name().replace('_', " ")),
        trace.started_ms as f64 / 1_000.0,
        trace.duration_ms as f64 / 1_000.0,
        if stats.is_empty() { String::new() } else { format!("<dl class=\"figures\">{stats}</dl>\n") },
        client.unwrap_or_default()
    )
}
