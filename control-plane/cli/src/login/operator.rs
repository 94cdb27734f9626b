//! An operator's login: obtains a session, and sends later commands through the web console that issued it.

use super::{
    console::{ConsoleClient, parse_error_response, post_request},
    identity_provider::Tokens,
    store::{LoginStore, OperatorLogin},
};
use crate::{CliError, GlobalOptions, Output, output::format_time};
use bulkhead_api::{CreateSession, CreatedSession, Role};
use bulkhead_model::Timestamp;
use bulkhead_service::{
    auth::Token,
    client::{Body, Client, ClientError, Transport},
};
use futures::future::BoxFuture;
use http::{HeaderValue, Request, Response, StatusCode, header::AUTHORIZATION};
use std::{
    path::PathBuf,
    sync::{Arc, Once},
};

/// The path below which the console forwards requests to the control plane.
const FORWARDING_PATH: &str = "/api/operator";

pub(super) async fn log_in(
    store: &LoginStore,
    console: &ConsoleClient,
    tokens: Tokens,
    global_options: &GlobalOptions,
) -> Result<Output, CliError> {
    let request = CreateSession { id_token: Some(tokens.id_token) };
    let session = console.post::<CreatedSession>(&format!("{FORWARDING_PATH}/v1/sessions"), &request).await;
    let session = session.map_err(|error| console.request_error("sign in as an operator", &error))?;
    let url = &console.settings.url;
    let CreatedSession { name, role, expires_at: expires, .. } = &session;
    let text = format!("Signed in to {url} as {name} with the role {role} until {}.\n", format_time(*expires));
    let output = Output::new(text, &LoginReport { name, role: *role, expires: *expires });
    let mut locked_store = store.lock().await?;
    locked_store.logins.operator = Some(OperatorLogin { console: console.settings.clone(), session });
    locked_store.save()?;

    if global_options.selects_fleet() {
        eprintln!(
            "Warning: commands do not use this session while --endpoint, --token-file, --data, their environment \
             variables or a local data directory select a fleet, as is the case here."
        );
    }

    Ok(output)
}

pub(super) async fn revoke(OperatorLogin { console, session }: OperatorLogin) -> Result<(), CliError> {
    let mut request = post_request("application/json", String::new());
    let bearer = HeaderValue::try_from(format!("Bearer {}", session.token));
    request.headers_mut().insert(AUTHORIZATION, bearer.map_err(|error| CliError::Failed(error.to_string()))?);

    let console = console.into_client()?;
    let error = match console.call(&format!("{FORWARDING_PATH}/v1/sessions/sign-out"), request).await {
        Ok(response) if response.status().is_success() || response.status() == StatusCode::UNAUTHORIZED => {
            return Ok(());
        }
        Ok(response) => parse_error_response(&response),
        Err(error) => error,
    };

    Err(console.request_error("revoke it", &error))
}

#[derive(serde::Serialize)]
struct LoginReport<'r> {
    name: &'r str,
    role: Role,
    expires: Timestamp,
}

/// The saved session of an operator.
#[derive(Debug, Clone)]
pub struct OperatorSession {
    /// Sends every request to the session's console, regardless of the request's address.
    pub client: Client,
    pub logins_file: PathBuf,
    console_url: String,
    login_command: String,
}

impl OperatorSession {
    /// Loads the saved session. Returns `None` if no operator has signed in.
    pub fn load() -> Result<Option<Self>, CliError> {
        static CONSOLE_URL_PRINTED: Once = Once::new();
        let Some(store) = LoginStore::find() else { return Ok(None) };
        let Some(OperatorLogin { console: settings, session }) = store.read()?.operator else { return Ok(None) };
        let console_url = settings.url.to_string();
        let login_command = format!("{} --operator", settings.login_command());
        let token = Token::new(&session.token)
            .map_err(|error| CliError::LoginNeeded { reason: error.to_string(), command: login_command.clone() })?;

        // Print the console's URL, because the command line does not show which fleet the command affects.
        CONSOLE_URL_PRINTED.call_once(|| eprintln!("Using {console_url} as {}", session.name));
        let client = Client::with_transport(Arc::new(ConsoleTransport(settings.into_client()?)), Some(&token));
        Ok(Some(Self { client, logins_file: store.file(), console_url, login_command }))
    }

    pub fn to_cli_error(&self, error: ClientError) -> CliError {
        let console_url = self.console_url.clone();
        match error {
            ClientError::Rejected { status: StatusCode::UNAUTHORIZED, .. } => CliError::LoginNeeded {
                reason: "your operator session has ended".into(),
                command: self.login_command.clone(),
            },
            ClientError::Rejected {
                status: status @ (StatusCode::BAD_GATEWAY | StatusCode::GATEWAY_TIMEOUT), ..
            } => CliError::OutcomeUnknown { addresses: console_url, reason: status.to_string() },
            ClientError::Unreachable(reason) => CliError::ConsoleUnreachable { console: console_url, reason },
            other => CliError::from_client_error(&[console_url], &self.logins_file, other),
        }
    }
}

struct ConsoleTransport(ConsoleClient);

impl Transport for ConsoleTransport {
    fn send(&self, request: Request<Body>) -> BoxFuture<'static, Result<Response<Body>, ClientError>> {
        let path = format!("{FORWARDING_PATH}{}", request.uri().path_and_query().map_or("/", |path| path.as_str()));
        self.0.send(&path, request)
    }
}
