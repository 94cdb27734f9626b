//! An operator's login: obtains a session, and sends later commands through the console that issued it.

use super::{
    console::{Console, post_request, refusal},
    provider::Tokens,
    store::{OperatorLogin, Store},
};
use crate::{CliError, Output, Settings, output::time};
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
const FORWARDER: &str = "/api/operator";

pub(super) async fn log_in(
    store: &Store,
    console: &Console,
    tokens: Tokens,
    settings: &Settings,
) -> Result<Output, CliError> {
    let request = CreateSession { id_token: Some(tokens.id_token) };
    let session = console.post::<CreatedSession>(&format!("{FORWARDER}/v1/sessions"), &request).await;
    let session = session.map_err(|error| console.failure("sign in as an operator", &error))?;
    let url = &console.address.url;
    let CreatedSession { name, role, expires, .. } = &session;
    let text = format!("Signed in to {url} as {name} with the role {role} until {}.\n", time(*expires));
    let output = Output::new(text, &Report { name, role: *role, expires: *expires });
    let mut locked = store.lock().await?;
    locked.logins.operator = Some(OperatorLogin { console: console.address.clone(), session });
    locked.save()?;
    if settings.selects_fleet() {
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
    request.headers_mut().insert(AUTHORIZATION, bearer.map_err(|error| CliError::Refused(error.to_string()))?);

    let console = console.connect()?;
    let error = match console.call(&format!("{FORWARDER}/v1/sessions/sign-out"), request).await {
        Ok(response) if response.status().is_success() || response.status() == StatusCode::UNAUTHORIZED => {
            return Ok(());
        }
        Ok(response) => refusal(&response),
        Err(error) => error,
    };
    Err(console.failure("revoke it", &error))
}

#[derive(serde::Serialize)]
struct Report<'r> {
    name: &'r str,
    role: Role,
    expires: Timestamp,
}

/// The saved session of an operator.
#[derive(Debug, Clone)]
pub struct OperatorSession {
    /// Sends every request to the session's console, whichever address the request has.
    pub client: Client,
    pub file: PathBuf,
    console: String,
    login_command: String,
}

impl OperatorSession {
    /// `None` if no operator has signed in.
    pub fn load() -> Result<Option<Self>, CliError> {
        static ANNOUNCED: Once = Once::new();
        let Some(store) = Store::find() else { return Ok(None) };
        let Some(OperatorLogin { console: address, session }) = store.read()?.operator else { return Ok(None) };
        let console = address.url.to_string();
        let login_command = format!("{} --operator", address.login_command());
        let token = Token::new(&session.token)
            .map_err(|error| CliError::LoginNeeded { why: error.to_string(), command: login_command.clone() })?;
        // Nothing on the command line shows which fleet the command affects.
        ANNOUNCED.call_once(|| eprintln!("Using {console} as {}", session.name));
        let client = Client::over(Arc::new(Forwarder(address.connect()?)), Some(&token));
        Ok(Some(Self { client, file: store.file(), console, login_command }))
    }

    pub fn failure(&self, error: ClientError) -> CliError {
        let console = self.console.clone();
        match error {
            ClientError::Refused { status: StatusCode::UNAUTHORIZED, .. } => CliError::LoginNeeded {
                why: "your operator session has ended".into(),
                command: self.login_command.clone(),
            },
            ClientError::Refused {
                status: status @ (StatusCode::BAD_GATEWAY | StatusCode::GATEWAY_TIMEOUT), ..
            } => CliError::Unknown { addresses: console, why: status.to_string() },
            ClientError::Unreachable(why) => CliError::ConsoleUnreachable { console, why },
            other => CliError::from_call(&[console], &self.file, other),
        }
    }
}

struct Forwarder(Console);

impl Transport for Forwarder {
    fn carry(&self, request: Request<Body>) -> BoxFuture<'static, Result<Response<Body>, ClientError>> {
        let path = format!("{FORWARDER}{}", request.uri().path_and_query().map_or("/", |path| path.as_str()));
        self.0.send(&path, request)
    }
}
