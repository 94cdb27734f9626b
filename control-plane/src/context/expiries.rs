//! Tracks when each process's TLS certificates expire. Kept in memory only, because processes report to every control plane node once a minute.

use crate::limits::{CERTIFICATES_REPORTED_MAX, PRESENCE_LOST, REPORT_KEPT, REPORTS_MAX};
use bulkhead_api::{ExpiringTlsCertificate, TlsStatus};
use bulkhead_model::{
    Timestamp,
    api::control_plane::{Process, ReportTlsCertificates, TlsCertificate},
};
use bulkhead_service::{env::Clock, tls::Wire, tls::expiry};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
};

/// The reports of all processes. Cheap to clone; clones share them.
#[derive(Debug, Clone)]
pub struct Expiries {
    own: Process,
    wire: Wire,
    clock: Clock,
    reports: Arc<Mutex<Reports>>,
}

type Reports = BTreeMap<Process, Report>;

/// The last report of a process.
#[derive(Debug, Clone)]
struct Report {
    at: Timestamp,
    s3: Option<SocketAddr>,
    certificates: Vec<TlsCertificate>,
}

impl Expiries {
    /// `own` is this process, which needs no report: its certificates are those of `wire`.
    pub fn new(own: Process, wire: Wire, clock: Clock) -> Self {
        Self { own, wire, clock, reports: Arc::default() }
    }

    /// Takes a report, in place of the last one of the same process.
    pub fn take(&self, report: ReportTlsCertificates) {
        let ReportTlsCertificates { process, mut certificates, s3 } = report;
        certificates.sort_by_key(|one| one.expires_at);
        certificates.truncate(CERTIFICATES_REPORTED_MAX);
        let mut reports = self.reports.lock();
        let is_watched = matches!(process, Process::Node { .. });
        if !(certificates.is_empty() && is_watched) && (reports.len() < REPORTS_MAX || reports.contains_key(&process)) {
            reports.insert(process, Report { at: self.clock.machine(), s3, certificates });
        }
    }

    /// When each router and each other node of the control plane has last reported. Cells' nodes are asked instead.
    pub fn heard(&self) -> Vec<(Process, Timestamp)> {
        without_nodes(&self.reports.lock()).map(|(process, report)| (process.clone(), report.at)).collect()
    }

    /// Where routers serve S3. Those that have stopped reporting may be gone on purpose, and are left out. If none reports, the last one stands for all.
    pub fn routers(&self) -> Vec<SocketAddr> {
        let all: Vec<_> =
            without_nodes(&self.reports.lock()).filter_map(|(_, report)| Some((report.at, report.s3?))).collect();
        let last = all.iter().map(|(at, _)| *at).max().unwrap_or_default();
        let since = last.min(self.clock.machine().minus(PRESENCE_LOST));
        all.into_iter().filter(|(at, _)| *at >= since).map(|(_, s3)| s3).collect()
    }

    /// What is known of all processes; `None` if they use no certificates. `nodes` are those of the cells and of the control plane. The reports of others
    /// count for nothing yet: a node reports before its new cell is complete.
    pub fn status(&self, nodes: &BTreeSet<Process>) -> Option<TlsStatus> {
        self.take(ReportTlsCertificates { process: self.own.clone(), certificates: self.wire.in_use(), s3: None });
        let now = self.clock.machine();
        let mut reports = self.reports.lock();
        reports.retain(|process, report| nodes.contains(process) || now < report.at.plus(REPORT_KEPT));
        // Without mutual TLS, only routers may have certificates.
        let have_some = match self.wire {
            Wire::Plain => BTreeSet::new(),
            Wire::Mutual(_) => nodes.iter().collect(),
        };
        let counts = |process: &Process| matches!(process, Process::Router { .. }) || nodes.contains(process);
        let with_certificates =
            reports.iter().filter(|(process, report)| counts(process) && !report.certificates.is_empty());
        summary(
            &with_certificates.map(|(process, report)| (process.clone(), report.clone())).collect(),
            &have_some,
            now,
        )
    }
}

/// Skips the cells' nodes, which sort first and may number thousands.
fn without_nodes(reports: &Reports) -> impl Iterator<Item = (&Process, &Report)> {
    reports.range(Process::ControlPlane { node: bulkhead_model::NodeId(0) }..)
}

fn summary(reports: &Reports, have_some: &BTreeSet<&Process>, now: Timestamp) -> Option<TlsStatus> {
    if reports.is_empty() && have_some.is_empty() {
        return None;
    }
    let all = || {
        reports.iter().flat_map(|(process, report)| report.certificates.iter().map(move |one| (process, report, one)))
    };
    let near = all().filter(|(_, _, one)| expiry::is_near(one.expires_at, now));
    let mut expiring: Vec<_> = near
        .map(|(process, report, one)| ExpiringTlsCertificate {
            process: process.to_string(),
            purpose: one.purpose,
            file: one.file.clone(),
            expires_at: one.expires_at,
            reported_at: report.at,
            help: expiry::help(one.purpose).into(),
        })
        .collect();
    expiring.sort_by_key(|one| one.expires_at);
    Some(TlsStatus {
        processes: reports.len() as u64,
        first_expires_at: all().map(|(_, _, one)| one.expires_at).min(),
        expiring,
        unknown: have_some.iter().filter(|one| !reports.contains_key(one)).map(ToString::to_string).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::{NodeId, api::control_plane::TlsPurpose};
    use std::time::Duration;

    const DAY: Duration = Duration::from_secs(86_400);
    const NOW: Timestamp = Timestamp(1_772_323_200_000);

    fn node(node: u64) -> Process {
        Process::Node { cell: "c1".parse().expect("a label"), node: NodeId(node) }
    }

    fn control_plane() -> Process {
        Process::ControlPlane { node: NodeId(1) }
    }

    fn report(process: Process, days: u32) -> ReportTlsCertificates {
        let one = TlsCertificate {
            purpose: TlsPurpose::Process,
            file: "/tls/node.crt".into(),
            expires_at: NOW.plus(DAY * days),
        };
        ReportTlsCertificates { process, certificates: vec![one], s3: None }
    }

    fn expiries() -> (Expiries, Clock) {
        let clock = Clock::manual(NOW);
        (Expiries::new(control_plane(), Wire::Plain, clock.clone()), clock)
    }

    #[test]
    fn what_expires_within_30_days_is_named_and_what_was_not_reported_is_not_called_fine() {
        let (expiries, _) = expiries();
        expiries.take(report(node(1), 90));
        expiries.take(report(node(2), 12));
        let all = [node(1), node(2), node(3)];
        let reports = expiries.reports.lock();
        let status = summary(&reports, &all.iter().collect(), NOW).expect("certificates are used");
        assert_eq!((status.processes, status.first_expires_at), (2, Some(NOW.plus(DAY * 12))));
        assert_eq!(status.unknown, ["c1-3"]);
        let [one] = &status.expiring[..] else { panic!("{status:?}") };
        assert_eq!((one.process.as_str(), one.expires_at), ("c1-2", NOW.plus(DAY * 12)));
        assert!(one.help.contains("`bulkhead tls renew`"), "{}", one.help);
    }

    #[test]
    fn a_report_takes_the_place_of_the_last_one_and_outlives_no_replaced_node() {
        let (expiries, clock) = expiries();
        let nodes = |nodes: &[u64]| nodes.iter().map(|&one| node(one)).collect::<BTreeSet<_>>();
        assert_eq!(expiries.status(&nodes(&[1])), None, "a fleet without TLS");
        expiries.take(report(node(1), 12));
        expiries.take(report(node(1), 90));
        assert_eq!(expiries.status(&nodes(&[1])).map(|status| status.expiring), Some(Vec::new()), "it was renewed");
        assert_eq!(expiries.status(&nodes(&[2])), None, "it was replaced");
        assert!(expiries.status(&nodes(&[1])).is_some(), "it reported before its cell was complete");
        expiries.take(report(Process::Router { admin: ([10, 0, 0, 7], 9001).into() }, 12));
        clock.set_wall(NOW.plus(DAY * 6));
        let status = expiries.status(&BTreeSet::new()).expect("a router has a certificate");
        assert_eq!(
            (status.expiring[0].process.as_str(), status.expiring[0].reported_at),
            ("router 10.0.0.7:9001", NOW)
        );
        clock.set_wall(NOW.plus(DAY * 7));
        assert_eq!(expiries.status(&BTreeSet::new()), None, "routers come and go");
    }
}
