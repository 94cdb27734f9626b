//! The host's client of the control plane. Reports to every node, accepts orders from any of them, and downloads builds.

use super::report;
use bulkhead_hosting::{
    builds::{self, Arrival},
    error::{HostError, at},
    files::replace,
    home::{self, Home},
    limits::{BUILD_BYTES_MAX, BUILD_TIMEOUT, CALL_TIMEOUT},
    readiness::is_ready,
    wire::{Answer, Duty, Orders, Report, ports},
};
use bulkhead_model::{Timestamp, text};
use bulkhead_service::{
    client::{Client, ClientError, full},
    tls::x509,
};
use futures::future::join_all;
use http::{Method, StatusCode};
use http_body_util::BodyExt as _;
use std::{
    collections::BTreeMap,
    io::Write as _,
    net::{IpAddr, SocketAddr},
};

pub struct Link {
    pub home: Home,
    /// Presents the host's token.
    pub client: Client,
}

impl Link {
    /// Sends a report, as described for [`report::round`].
    pub async fn report(
        &self,
        to: &[IpAddr],
        report: &Report,
        is_outdated: impl Fn() -> bool,
        take: impl FnOnce(Answer),
    ) -> Option<Result<(), String>> {
        let nodes: Vec<_> = to.iter().map(|address| SocketAddr::new(*address, ports::API)).collect();
        let call = |to| self.client.json(Method::POST, to, "/v1/host/report", Some(report), report::TIMEOUT);
        let result = report::round(&nodes, call, is_outdated, take).await?;
        Some(result.map_err(|error| match error {
            ClientError::Refused { status: StatusCode::UNAUTHORIZED, .. } => {
                "the control plane does not know this host; if its directory was lost, invite the host again".into()
            }
            error => error.to_string(),
        }))
    }

    /// Stores what an answer has that is new.
    ///
    /// # Errors
    /// When a file cannot be written.
    pub fn save(&self, answer: &Answer, known: Option<&Orders>) -> Result<(), HostError> {
        if let Some(certificate) = &answer.certificate {
            replace(&self.home.tls().certificate, certificate)?;
            tracing::info!("renewed the host's TLS certificate");
        }
        if known == Some(&answer.orders) { Ok(()) } else { self.home.save_orders(&answer.orders) }
    }

    pub fn certificate_expires_at(&self) -> Option<Timestamp> {
        let text = home::text(&self.home.tls().certificate).ok()??;
        Some(x509::Certificate::parse(pem::parse(text).ok()?.contents()).ok()?.expires_at)
    }

    /// The names of the processes that say that they are ready.
    pub async fn ready(client: &Client, admins: &BTreeMap<String, SocketAddr>) -> Vec<String> {
        let ask = async |(name, admin): (&String, &SocketAddr)| is_ready(client, *admin).await.then(|| name.clone());
        join_all(admins.iter().map(ask)).await.into_iter().flatten().collect()
    }

    /// Installs the builds that the orders name, from whichever node of the control plane has them.
    ///
    /// # Errors
    /// When none has, or the disk does not take them.
    pub async fn fetch_ordered(&self, orders: &Orders) -> Result<(), HostError> {
        if orders.duty == Duty::Leave {
            return Ok(());
        }
        let needed: Vec<&str> =
            orders.builds.of.values().chain([&orders.build]).chain(&orders.builds.next).map(String::as_str).collect();
        let from: Vec<_> = orders.control_plane.iter().map(|address| SocketAddr::new(*address, ports::API)).collect();
        self.fetch_builds(&needed, &from, "/v1/host/builds").await
    }

    /// Installs builds from below `path` of the first address that has them, and deletes old ones.
    ///
    /// # Errors
    /// As above.
    pub async fn fetch_builds(&self, needed: &[&str], from: &[SocketAddr], path: &str) -> Result<(), HostError> {
        for build in needed {
            let mut fetched = Ok(());
            for from in from {
                let Some(arrival) = Arrival::begin(&self.home, build)? else { break };
                let late = |_| HostError::Build { build: (*build).into(), why: "the download timed out".into() };
                fetched = tokio::time::timeout(BUILD_TIMEOUT, self.fetch(*from, path, build, arrival))
                    .await
                    .map_err(late)
                    .flatten();
                if fetched.is_ok() {
                    tracing::info!(build, "installed a build");
                    let runs = self.home.processes().list()?;
                    let running: Vec<_> = runs.iter().filter_map(|run| Some(run.running()?.build)).collect();
                    let kept = running.iter().map(String::as_str).chain(needed.iter().copied());
                    builds::prune(&self.home, &kept.collect::<Vec<_>>())?;
                }
            }
            fetched?;
        }
        Ok(())
    }

    async fn fetch(&self, from: SocketAddr, path: &str, build: &str, mut arrival: Arrival) -> Result<(), HostError> {
        let failed = |why: String| HostError::Build { build: build.into(), why };
        let path = format!("{path}/{build}");
        let request = self.client.request(Method::GET, from, &path, full(""));
        let opened = async { self.client.open(request?, CALL_TIMEOUT).await };
        let mut body = opened.await.map_err(|error| failed(error.to_string()))?.into_body();
        let mut left = BUILD_BYTES_MAX;
        while let Some(frame) = body.frame().await {
            let Ok(data) = frame.map_err(|error| failed(error.to_string()))?.into_data() else { continue };
            left = left
                .checked_sub(data.len())
                .ok_or_else(|| failed(format!("the program is larger than {}", text::bytes(BUILD_BYTES_MAX as u64))))?;
            arrival.program.write_all(&data).map_err(at(&self.home.file("builds")))?;
        }
        arrival.finish()
    }
}
