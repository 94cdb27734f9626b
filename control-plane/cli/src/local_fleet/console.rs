//! Creates the link that opens the web console of a local fleet, signed in as the `dev` account and as an operator.
//!
//! The link contains only temporary credentials. They are in the URL's fragment, which browsers do not send.

use super::{
    configs::REGION,
    env_file::{self, Credentials},
    layout::FleetLayout,
};
use crate::{CliError, Connection, GlobalOptions, Output, endpoints::access::CREATE_SESSION};
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use bulkhead_api::{CreateSession, CreatedSession};
use bulkhead_s3_client::{Request, Signer, responses};
use bulkhead_service::{client::Client, env::Clock};
use http::Method;
use serde::{Deserialize, Serialize, de::IgnoredAny};
use std::{error::Error, fs, time::Duration};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Serialize)]
pub struct ConsoleLink {
    pub url: String,
    /// The console's URL with the sessions in its fragment. Equal to `url` if no session could be created.
    #[serde(rename = "link")]
    pub sign_in_url: String,
    /// One warning for each session that could not be included in the link.
    pub warnings: Vec<String>,
}

#[derive(Serialize)]
struct Sessions {
    #[serde(skip_serializing_if = "Option::is_none")]
    tenant: Option<TenantSession>,
    #[serde(skip_serializing_if = "Option::is_none")]
    operator: Option<CreatedSession>,
}

/// Temporary credentials, which are read from the XML response of STS and written as JSON for the browser.
#[derive(Deserialize, Serialize)]
#[serde(rename_all(deserialize = "PascalCase", serialize = "camelCase"))]
struct TenantSession {
    access_key_id: String,
    secret_access_key: String,
    session_token: String,
    #[serde(rename(deserialize = "Expiration"), deserialize_with = "deserialize_unix_millis")]
    expires: i64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SignInResponse {
    get_sign_in_session_result: SignInResult,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SignInResult {
    credentials: TenantSession,
}

/// Runs `bulkhead dev console`, whose output is a new sign-in link.
///
/// # Errors
/// Fails if the fleet does not exist or its console does not respond.
pub async fn run_dev_console(options: &GlobalOptions) -> Result<Output, CliError> {
    let layout = FleetLayout::resolve(&options.data, None)?;
    let router = options.process_manager().find(&layout.router_spec().name)?.filter(|process| process.is_alive());
    let Some(s3_address) = router.and_then(|process| process.addresses.get("s3").copied()) else {
        let data = layout.data_dir.display();
        return Err(CliError::Failed(format!(
            "no router is running in {data}; start the fleet with `bulkhead dev up`"
        )));
    };

    let layout = layout.with_listen_ips(&[s3_address.ip()]);
    check_console_responds(&layout).await.map_err(CliError::Failed)?;
    let link = create_signed_in_link(&layout, &options.connect()?).await;
    for warning in &link.warnings {
        eprintln!("Warning: {warning}");
    }
    Ok(Output::new(link.sign_in_url.clone(), &link))
}

/// Creates the link that `dev up` prints. Failures become warnings, because the fleet is usable without the console.
pub async fn create_link_or_warn(layout: &FleetLayout, api: &Connection) -> ConsoleLink {
    match check_console_responds(layout).await {
        Ok(()) => create_signed_in_link(layout, api).await,
        Err(warning) => ConsoleLink { url: url(layout), sign_in_url: url(layout), warnings: vec![warning] },
    }
}

fn url(layout: &FleetLayout) -> String {
    format!("http://{}", layout.console_address())
}

async fn check_console_responds(layout: &FleetLayout) -> Result<(), String> {
    let client = Client::new(None, None);
    let config = client
        .call_json::<(), IgnoredAny>(Method::GET, layout.console_address(), "/api/config", None, REQUEST_TIMEOUT)
        .await;
    config.map(drop).map_err(|error| {
        format!(
            "the console does not respond ({error}); restart the fleet with `bulkhead dev down` and `bulkhead dev up`"
        )
    })
}

async fn create_signed_in_link(layout: &FleetLayout, api: &Connection) -> ConsoleLink {
    let mut warnings = Vec::new();
    let tenant = tenant_session(layout).await;
    let operator = api.call_with_body(CREATE_SESSION, &CreateSession { id_token: None }).await;
    let sessions = Sessions {
        tenant: tenant
            .map_err(|error| warnings.push(format!("the link does not sign in as account dev: {error}")))
            .ok(),
        operator: operator
            .map_err(|error| warnings.push(format!("the link does not sign in as operator: {error}")))
            .ok(),
    };

    let mut sign_in_url = url(layout);
    if sessions.tenant.is_some() || sessions.operator.is_some() {
        let json = serde_json::to_vec(&sessions).expect("sessions contain only strings and numbers");
        sign_in_url += &format!("/#/sign-in?session={}", BASE64_URL_SAFE_NO_PAD.encode(json));
    }
    ConsoleLink { url: url(layout), sign_in_url, warnings }
}

async fn tenant_session(layout: &FleetLayout) -> Result<TenantSession, Box<dyn Error + Send + Sync>> {
    let env_text =
        fs::read_to_string(layout.file_path("dev.env")).map_err(|error| format!("cannot read dev.env: {error}"))?;
    let Credentials { access_key_id, secret_access_key } =
        env_file::parse(&env_text).ok_or("dev.env has no access key")?;
    let signer = Signer { region: REGION.into(), access_key_id, secret_access_key };
    let client = Client::new(None, None);
    let router = layout.router_s3_address();
    let request = Request::sts("Action=GetSignInSession&Version=2011-06-15")
        .header("content-type", "application/x-www-form-urlencoded");
    let response = request.send(&signer, &client, router, Clock::system().wall_time(), REQUEST_TIMEOUT).await?;

    if !response.status().is_success() {
        // Search for the `Message` element instead of parsing the document, because it is at a different depth in the
        // error responses of routers and of cells.
        let error_xml = String::from_utf8_lossy(response.body());
        let message = error_xml.split("<Message>").nth(1).and_then(|rest| rest.split('<').next());
        return Err(format!("{} ({})", message.unwrap_or("STS rejected the request"), response.status()).into());
    }

    let parsed: SignInResponse = responses::parse_xml(response.body()).ok_or("the response of STS is malformed")?;
    Ok(parsed.get_sign_in_session_result.credentials)
}

fn deserialize_unix_millis<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<i64, D::Error> {
    let time = OffsetDateTime::parse(&String::deserialize(deserializer)?, &Rfc3339);
    Ok(time.map_err(serde::de::Error::custom)?.unix_timestamp() * 1000)
}
