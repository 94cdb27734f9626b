//! The host's client of the control plane. It sends the host's report to every control-plane node, accepts the host's
//! desired state from any of them, and downloads builds.

use super::report;
use bulkhead_hosting::{
    builds::{self, PendingInstall},
    cold_start,
    error::{HostError, io_error_at},
    files::write_atomically,
    host_dir::HostDir,
    limits::{AGENT_REQUEST_TIMEOUT, BUILD_BYTES_MAX, BUILD_DOWNLOAD_TIMEOUT},
    protocol::{HostDesiredState, HostMode, HostReport, ReportResponse, ports},
    readiness::is_ready,
};
use bulkhead_model::text;
use bulkhead_service::client::{Client, ClientError, full_body};
use futures::future::join_all;
use http::{Method, StatusCode};
use http_body_util::BodyExt as _;
use std::{collections::BTreeMap, io::Write as _, net::SocketAddr};

pub struct ControlPlaneClient {
    pub host_dir: HostDir,
    /// An HTTP client that authenticates with the host's token.
    pub client: Client,
}

impl ControlPlaneClient {
    /// Sends a report, as described for [`report::send_to_all`].
    pub async fn send_report(
        &self,
        nodes: &[SocketAddr],
        report: &HostReport,
        is_outdated: impl Fn() -> bool,
        on_response: impl FnOnce(ReportResponse),
    ) -> Option<Result<(), String>> {
        let call = |address| {
            self.client.call_json(Method::POST, address, "/v1/host/report", Some(report), report::LONG_POLL_TIMEOUT)
        };
        let result = report::send_to_all(nodes, call, is_outdated, on_response).await?;
        Some(result.map_err(|error| match error {
            ClientError::Rejected { status: StatusCode::UNAUTHORIZED, .. } => {
                "the control plane does not know this host; if its directory was lost, invite the host again".into()
            }
            error => error.to_string(),
        }))
    }

    /// Saves the host's TLS certificates, the revoked keys and the desired state from a response if they are new.
    ///
    /// # Errors
    /// Fails if a file cannot be written.
    pub fn save_response(
        &self,
        response: &ReportResponse,
        current_desired_state: Option<&HostDesiredState>,
    ) -> Result<(), HostError> {
        self.host_dir.add_revoked_keys(&response.desired_state.revoked_keys)?;
        for (role, certificate) in &response.role_certificates {
            let Ok(role) = role.parse() else { continue };
            write_atomically(&self.host_dir.mutual_tls_files().certificate_of_role(&role), certificate)?;
        }
        if let Some(certificate) = &response.certificate {
            write_atomically(&self.host_dir.mutual_tls_files().certificate, certificate)?;
            tracing::info!("renewed the host's TLS certificate");
        }
        if current_desired_state == Some(&response.desired_state) {
            Ok(())
        } else {
            self.host_dir.save_desired_state(&response.desired_state)
        }
    }

    /// Returns the names of the processes that report that they are ready.
    pub async fn ready_processes(client: &Client, admin_addresses: &BTreeMap<String, SocketAddr>) -> Vec<String> {
        let check = async |(name, admin): (&String, &SocketAddr)| is_ready(client, *admin).await.then(|| name.clone());
        join_all(admin_addresses.iter().map(check)).await.into_iter().flatten().collect()
    }

    /// Installs the builds that the desired state lists, from any control-plane node that has them.
    ///
    /// # Errors
    /// Fails if no node has a build, or if it cannot be written to disk.
    pub async fn fetch_desired_builds(&self, desired_state: &HostDesiredState) -> Result<(), HostError> {
        if desired_state.mode == HostMode::StopPermanently {
            return Ok(());
        }

        let required_builds: Vec<&str> = desired_state
            .builds
            .by_process
            .values()
            .chain([&desired_state.default_build])
            .chain(&desired_state.builds.next_build)
            .map(String::as_str)
            .collect();

        let sources: Vec<_> = desired_state
            .control_plane_addresses
            .iter()
            .map(|address| SocketAddr::new(*address, ports::CONTROL_PLANE_API))
            .collect();
        self.fetch_builds(&required_builds, &sources, "/v1/host/builds").await
    }

    /// Downloads and installs each missing build from the first of `sources` that has it, and deletes old builds.
    /// `path` is the URL path under which the sources serve builds.
    ///
    /// # Errors
    /// Fails if no source has a required build, or if the build cannot be written to disk.
    pub async fn fetch_builds(
        &self,
        required_builds: &[&str],
        sources: &[SocketAddr],
        path: &str,
    ) -> Result<(), HostError> {
        let required_builds: Vec<_> =
            required_builds.iter().map(|build| cold_start::build_to_run(&self.host_dir, build)).collect();
        for build in &required_builds {
            let mut result = Ok(());
            for source in sources {
                let Some(pending_install) = PendingInstall::start(&self.host_dir, build)? else { break };
                let timeout_error =
                    |_| HostError::InstallFailed { build: (*build).into(), reason: "the download timed out".into() };
                result = tokio::time::timeout(
                    BUILD_DOWNLOAD_TIMEOUT,
                    self.download_build(*source, path, build, pending_install),
                )
                .await
                .map_err(timeout_error)
                .flatten();

                if result.is_ok() {
                    tracing::info!(build, "installed a build");
                    let processes = self.host_dir.process_manager().list()?;
                    let running_builds: Vec<_> =
                        processes.iter().filter_map(|process| Some(process.inspect_running()?.build)).collect();
                    let builds_to_keep =
                        running_builds.iter().map(String::as_str).chain(required_builds.iter().copied());
                    builds::prune(&self.host_dir, &builds_to_keep.collect::<Vec<_>>())?;
                }
            }

            result?;
        }

        Ok(())
    }

    async fn download_build(
        &self,
        source: SocketAddr,
        path: &str,
        build: &str,
        mut pending_install: PendingInstall,
    ) -> Result<(), HostError> {
        let build_error = |reason: String| HostError::InstallFailed { build: build.into(), reason };
        let path = format!("{path}/{build}");
        let request = self.client.build_request(Method::GET, source, &path, full_body(""));
        let response = async { self.client.open_stream(request?, AGENT_REQUEST_TIMEOUT).await };
        let mut body = response.await.map_err(|error| build_error(error.to_string()))?.into_body();
        let mut remaining_bytes = BUILD_BYTES_MAX;

        while let Some(frame) = body.frame().await {
            let Ok(data) = frame.map_err(|error| build_error(error.to_string()))?.into_data() else { continue };
            remaining_bytes = remaining_bytes.checked_sub(data.len()).ok_or_else(|| {
                build_error(format!("the program is larger than {}", text::format_bytes(BUILD_BYTES_MAX as u64)))
            })?;
            pending_install.program.write_all(&data).map_err(io_error_at(&self.host_dir.file_path("builds")))?;
        }

        pending_install.finish()
    }
}
