//! Opens the user's browser, and receives the identity provider's redirect on a loopback port (RFC 8252).

use crate::{
    CliError,
    limits::{LOGIN_RESULT_PAGE_TIMEOUT, LOGIN_TIMEOUT},
};
use axum::{Router, extract::Query, routing::get};
use bulkhead_service::{
    Env, auth,
    http::{self as http_server, ListenerOptions, ServerHandle},
};
use http::StatusCode;
use serde::Deserialize;
use std::{net::Ipv4Addr, process::Stdio};
use tokio::{process::Command, sync::mpsc, time::timeout};

const DEFAULT_OPEN_COMMAND: &str = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };

/// The query parameters with which the identity provider redirects the browser after a sign-in.
#[derive(Deserialize)]
pub struct Redirect {
    state: String,
    pub code: Option<String>,
    pub iss: Option<String>,
    #[serde(rename = "error")]
    pub error_code: Option<String>,
    pub error_description: Option<String>,
}

pub struct RedirectListener {
    server: ServerHandle,
    redirects: mpsc::Receiver<Redirect>,
}

impl RedirectListener {
    /// Starts listening for the redirect. Any web page can send requests to this port, so requests that do not carry
    /// the expected OAuth `state` are rejected and do not affect the login.
    pub async fn start(env: &Env, port: Option<u16>, state: String) -> Result<Self, CliError> {
        let (sender, redirects) = mpsc::channel(1);
        let callback = move |Query(redirect): Query<Redirect>| {
            let is_expected = auth::constant_time_eq(redirect.state.as_bytes(), state.as_bytes());
            std::future::ready(if is_expected && sender.try_send(redirect).is_ok() {
                (StatusCode::OK, "You can close this tab and return to the terminal.\n")
            } else {
                (StatusCode::BAD_REQUEST, "This page belongs to another login. Open the URL shown in the terminal.\n")
            })
        };

        let address = (Ipv4Addr::LOCALHOST, port.unwrap_or(0)).into();
        let routes: Router = Router::new().route("/callback", get(callback));
        let server = http_server::serve(env, address, ListenerOptions::new("login"), routes).await;
        let server = server.map_err(|error| CliError::Failed(format!("cannot listen on {address}: {error}")))?;
        Ok(Self { server, redirects })
    }

    /// Returns the listener's URL. Some providers accept plain HTTP only with the name `localhost`.
    pub fn redirect_uri(&self, use_localhost: bool) -> String {
        let host = if use_localhost { "localhost" } else { "127.0.0.1" };
        format!("http://{host}:{}/callback", self.server.address.port())
    }

    pub async fn wait(mut self) -> Result<Redirect, CliError> {
        let redirect = timeout(LOGIN_TIMEOUT, self.redirects.recv()).await;
        // Stop the server gracefully so that the browser receives the response to the redirect. The timeout is needed
        // because browsers open connections in advance and leave them idle.
        let _ = timeout(LOGIN_RESULT_PAGE_TIMEOUT, self.server.stop()).await;
        redirect.ok().flatten().ok_or_else(|| {
            let minutes = LOGIN_TIMEOUT.as_secs() / 60;
            CliError::Failed(format!("the sign-in was not completed within {minutes} minutes; run the command again"))
        })
    }
}

/// Starts `$BROWSER` or the desktop's default browser, and does not wait for it.
pub fn open(url: &str) {
    let program =
        std::env::var_os("BROWSER").filter(|name| !name.is_empty()).unwrap_or_else(|| DEFAULT_OPEN_COMMAND.into());
    let mut command = Command::new(&program);
    // Start the browser in its own process group, so that Ctrl-C in the terminal does not kill it.
    command.arg(url).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
    if let Err(error) = command.spawn() {
        eprintln!("Cannot start {}: {error}. Open the URL yourself.", program.display());
    }
}
