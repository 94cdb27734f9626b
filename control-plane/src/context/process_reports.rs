//! Stores the latest report of each process of the fleet: when its TLS certificates expire and, for a router, its S3
//! address. The reports are kept in memory only, because processes report to every control plane node once a minute.

use crate::limits::{
    MACHINE_TOKEN_SILENCE_MIN, PROCESS_DOWN_AFTER, TLS_CERTIFICATES_PER_PROCESS_MAX, TLS_REPORT_RETENTION,
    TLS_REPORTS_MAX,
};
use bulkhead_api::{ExpiringTlsCertificate, TlsStatus};
use bulkhead_model::{
    Timestamp,
    api::control_plane::{FleetProcess, ReportTlsCertificates, TlsCertificateInfo},
};
use bulkhead_service::{auth::Token, env::Clock, tls::TransportSecurity, tls::expiry};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

/// The latest reports of all processes. Cheap to clone; clones share the reports.
#[derive(Debug, Clone)]
pub struct ProcessReportTracker {
    own_process: FleetProcess,
    transport: TransportSecurity,
    clock: Clock,
    reports: Arc<Mutex<Reports>>,
    /// `None` unless the fleet could do without the token, which takes mutual TLS.
    machine_token: Option<Token>,
    /// The last caller of this node that needed the machine token, and the time of its call.
    machine_token_use: Arc<Mutex<Option<(IpAddr, Timestamp)>>>,
}

type Reports = BTreeMap<FleetProcess, Report>;

/// The last report of a process.
#[derive(Debug, Clone)]
struct Report {
    reported_at: Timestamp,
    s3_address: Option<SocketAddr>,
    certificates: Vec<TlsCertificateInfo>,
    machine_token_user: Option<IpAddr>,
}

impl ProcessReportTracker {
    /// `own_process` identifies this process. It sends no report, because its certificates are read from `transport`.
    pub fn new(own_process: FleetProcess, transport: TransportSecurity, clock: Clock) -> Self {
        Self {
            own_process,
            transport,
            clock,
            reports: Arc::default(),
            machine_token: None,
            machine_token_use: Arc::default(),
        }
    }

    #[must_use]
    pub fn with_machine_token(self, token: &Token) -> Self {
        Self { machine_token: self.transport.mutual_tls().map(|_| token.clone()), ..self }
    }

    pub fn uses_mutual_tls(&self) -> bool {
        self.transport.mutual_tls().is_some()
    }

    pub fn is_machine_token_retired(&self) -> bool {
        self.machine_token.as_ref().is_some_and(Token::is_retired)
    }

    /// Whether this node uses mutual TLS, but still accepts the machine token.
    pub fn accepts_machine_token(&self) -> bool {
        self.machine_token.as_ref().is_some_and(|token| !token.is_retired())
    }

    pub fn record_machine_token_use(&self, address: IpAddr) {
        *self.machine_token_use.lock() = Some((address, self.clock.wall_time()));
    }

    /// Returns the address of a process that has recently needed the machine token to call this node.
    pub fn local_machine_token_user(&self) -> Option<IpAddr> {
        let (address, used_at) = (*self.machine_token_use.lock())?;
        (self.clock.wall_time() < used_at.plus(MACHINE_TOKEN_SILENCE_MIN)).then_some(address)
    }

    /// Like [`Self::local_machine_token_user`], for all nodes of the control plane.
    pub fn machine_token_user(&self) -> Option<IpAddr> {
        let cutoff = self.clock.wall_time().minus(MACHINE_TOKEN_SILENCE_MIN);
        let reports = self.reports.lock();
        let mut recent_reports = without_cell_nodes(&reports).filter(|(_, report)| report.reported_at >= cutoff);
        self.local_machine_token_user().or_else(|| recent_reports.find_map(|(_, report)| report.machine_token_user))
    }

    /// Stores a report, replacing the previous report of the same process.
    pub fn record_report(&self, report: ReportTlsCertificates) {
        let ReportTlsCertificates { process, mut certificates, s3_address, machine_token_user, .. } = report;
        certificates.sort_by_key(|certificate| certificate.expires_at);
        certificates.truncate(TLS_CERTIFICATES_PER_PROCESS_MAX);

        let mut reports = self.reports.lock();
        let is_cell_node = matches!(process, FleetProcess::Node { .. });
        if !(certificates.is_empty() && is_cell_node)
            && (reports.len() < TLS_REPORTS_MAX || reports.contains_key(&process))
        {
            let reported_at = self.clock.wall_time();
            reports.insert(process, Report { reported_at, s3_address, certificates, machine_token_user });
        }
    }

    /// Returns the time of the last report of each router and each other control plane node. Cell nodes are omitted,
    /// because they are polled instead.
    pub fn last_report_times(&self) -> Vec<(FleetProcess, Timestamp)> {
        without_cell_nodes(&self.reports.lock())
            .map(|(process, report)| (process.clone(), report.reported_at))
            .collect()
    }

    /// Returns the S3 addresses of the routers. Routers that have stopped reporting are omitted, because they may have
    /// been removed on purpose. If all have stopped, the one that reported last is returned.
    pub fn router_s3_addresses(&self) -> Vec<SocketAddr> {
        let routers: Vec<_> = without_cell_nodes(&self.reports.lock())
            .filter_map(|(_, report)| Some((report.reported_at, report.s3_address?)))
            .collect();
        let latest_reported_at = routers.iter().map(|(reported_at, _)| *reported_at).max().unwrap_or_default();
        let cutoff = latest_reported_at.min(self.clock.wall_time().minus(PROCESS_DOWN_AFTER));
        routers
            .into_iter()
            .filter(|(reported_at, _)| *reported_at >= cutoff)
            .map(|(_, s3_address)| s3_address)
            .collect()
    }

    /// Returns the status of the TLS certificates of all processes, or `None` if they use no certificates. `nodes`
    /// lists the nodes of the cells and of the control plane. Reports from unlisted nodes are ignored but kept for a
    /// while, because the nodes of a new cell start reporting before they are listed.
    pub fn tls_status(&self, nodes: &BTreeSet<FleetProcess>) -> Option<TlsStatus> {
        self.record_report(ReportTlsCertificates {
            machine_token_user: None,
            process: self.own_process.clone(),
            certificates: self.transport.active_certificates(),
            s3_address: None,
            supports_signed_vouchers: true,
        });

        let now = self.clock.wall_time();
        let mut reports = self.reports.lock();
        reports
            .retain(|process, report| nodes.contains(process) || now < report.reported_at.plus(TLS_REPORT_RETENTION));

        // Without mutual TLS, only routers may have certificates.
        let expected_processes = match self.transport {
            TransportSecurity::Plain => BTreeSet::new(),
            TransportSecurity::Mutual(_) => nodes.iter().collect(),
        };

        let is_relevant =
            |process: &FleetProcess| matches!(process, FleetProcess::Router { .. }) || nodes.contains(process);
        let with_certificates =
            reports.iter().filter(|(process, report)| is_relevant(process) && !report.certificates.is_empty());
        summarize(
            &with_certificates.map(|(process, report)| (process.clone(), report.clone())).collect(),
            &expected_processes,
            now,
        )
    }
}

/// Returns the reports of routers and control plane nodes. A range scan skips the cell nodes, which sort first and may
/// number thousands.
fn without_cell_nodes(reports: &Reports) -> impl Iterator<Item = (&FleetProcess, &Report)> {
    reports.range(FleetProcess::ControlPlane { node: bulkhead_model::NodeId(0) }..)
}

fn summarize(reports: &Reports, expected_processes: &BTreeSet<&FleetProcess>, now: Timestamp) -> Option<TlsStatus> {
    if reports.is_empty() && expected_processes.is_empty() {
        return None;
    }

    let all_certificates = || {
        reports.iter().flat_map(|(process, report)| {
            report.certificates.iter().map(move |certificate| (process, report, certificate))
        })
    };

    let expiring_soon =
        all_certificates().filter(|(_, _, certificate)| expiry::expires_soon(certificate.expires_at, now));
    let mut expiring: Vec<_> = expiring_soon
        .map(|(process, report, certificate)| ExpiringTlsCertificate {
            process: process.to_string(),
            purpose: certificate.purpose,
            file: certificate.file.clone(),
            expires_at: certificate.expires_at,
            reported_at: report.reported_at,
            recommended_action: expiry::renewal_advice(certificate.purpose).into(),
        })
        .collect();

    expiring.sort_by_key(|entry| entry.expires_at);
    Some(TlsStatus {
        process_count: reports.len() as u64,
        earliest_expires_at: all_certificates().map(|(_, _, certificate)| certificate.expires_at).min(),
        expiring,
        unreported_nodes: expected_processes
            .iter()
            .filter(|process| !reports.contains_key(process))
            .map(ToString::to_string)
            .collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::{NodeId, api::control_plane::TlsPurpose};
    use std::time::Duration;

    const DAY: Duration = Duration::from_secs(86_400);
    const NOW: Timestamp = Timestamp(1_772_323_200_000);

    fn node(node: u64) -> FleetProcess {
        FleetProcess::Node { cell: "c1".parse().expect("a valid name"), node: NodeId(node) }
    }

    fn control_plane() -> FleetProcess {
        FleetProcess::ControlPlane { node: NodeId(1) }
    }

    fn report(process: FleetProcess, valid_days: u32) -> ReportTlsCertificates {
        let certificate = TlsCertificateInfo {
            purpose: TlsPurpose::ProcessIdentity,
            file: "/tls/node.crt".into(),
            expires_at: NOW.plus(DAY * valid_days),
        };
        ReportTlsCertificates {
            machine_token_user: None,
            process,
            certificates: vec![certificate],
            s3_address: None,
            supports_signed_vouchers: true,
        }
    }

    fn new_tracker() -> (ProcessReportTracker, Clock) {
        let clock = Clock::manual(NOW);
        (ProcessReportTracker::new(control_plane(), TransportSecurity::Plain, clock.clone()), clock)
    }

    #[test]
    fn status_lists_expiring_certificates_and_unreported_processes() {
        let (tracker, _) = new_tracker();
        tracker.record_report(report(node(1), 90));
        tracker.record_report(report(node(2), 12));

        let all_nodes = [node(1), node(2), node(3)];
        let reports = tracker.reports.lock();
        let status = summarize(&reports, &all_nodes.iter().collect(), NOW).expect("certificates are used");
        assert_eq!((status.process_count, status.earliest_expires_at), (2, Some(NOW.plus(DAY * 12))));
        assert_eq!(status.unreported_nodes, ["c1-3"]);

        let [certificate] = &status.expiring[..] else { panic!("{status:?}") };
        assert_eq!((certificate.process.as_str(), certificate.expires_at), ("c1-2", NOW.plus(DAY * 12)));
        assert!(certificate.recommended_action.contains("`bulkhead tls renew`"), "{}", certificate.recommended_action);
    }

    #[test]
    fn report_is_recent_although_the_clock_has_jumped_back() {
        let (tracker, clock) = new_tracker();
        clock.set_trusted_time(NOW, NOW);
        clock.set_manual_time(NOW.minus(DAY));
        tracker.record_report(report(control_plane(), 90));
        assert!(tracker.last_report_times()[0].1 >= NOW);
    }

    #[test]
    fn report_replaces_previous_one_and_is_ignored_for_removed_node() {
        let (tracker, clock) = new_tracker();
        let nodes = |nodes: &[u64]| nodes.iter().map(|&id| node(id)).collect::<BTreeSet<_>>();
        assert_eq!(tracker.tls_status(&nodes(&[1])), None, "a fleet without TLS");
        tracker.record_report(report(node(1), 12));
        tracker.record_report(report(node(1), 90));

        assert_eq!(
            tracker.tls_status(&nodes(&[1])).map(|status| status.expiring),
            Some(Vec::new()),
            "the certificate was renewed"
        );

        assert_eq!(tracker.tls_status(&nodes(&[2])), None, "the report of a replaced node is ignored");
        assert!(tracker.tls_status(&nodes(&[1])).is_some(), "the ignored report was kept");
        tracker.record_report(report(FleetProcess::Router { admin_address: ([10, 0, 0, 7], 9001).into() }, 12));
        clock.set_manual_time(NOW.plus(DAY * 6));

        let status = tracker.tls_status(&BTreeSet::new()).expect("a router has a certificate");
        assert_eq!(
            (status.expiring[0].process.as_str(), status.expiring[0].reported_at),
            ("router 10.0.0.7:9001", NOW)
        );

        clock.set_manual_time(NOW.plus(DAY * 7));
        assert_eq!(tracker.tls_status(&BTreeSet::new()), None, "the report of a router expires");
    }
}
