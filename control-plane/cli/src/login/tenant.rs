//! A tenant's login: assumes a role, and supplies its credentials to AWS's tools.

use super::{
    Login, choose,
    console::ConsoleClient,
    identity_provider::{self, Tokens},
    store::{LockedStore, LoginStore, Logins, TenantLogin},
    sts::{RoleCredentials, StsClient},
};
use crate::{
    CliError, Output,
    limits::{
        CREDENTIALS_RENEWAL_MARGIN, CREDENTIALS_VALIDITY_MIN, RENEWABLE_SESSION_SECONDS, SESSION_NAME_LENGTH_BOUNDS,
    },
};
use bulkhead_model::AccountId;
use bulkhead_oidc::Claims;
use bulkhead_service::{Env, client::ClientError};
use serde::Serialize;

/// The ID token claims that belong to the OpenID Connect protocol and contain no information about the user.
const PROTOCOL_CLAIMS: [&str; 8] = ["at_hash", "auth_time", "exp", "iat", "jti", "nbf", "nonce", "sid"];

#[derive(Serialize)]
struct LoginReport<'r> {
    account_id: AccountId,
    role_arn: &'r str,
    renewable: bool,
    credential_process: &'r str,
}

pub async fn log_in(
    store: &LoginStore,
    console: &ConsoleClient,
    (account, role): (AccountId, Option<&str>),
    provider: String,
    tokens: Tokens,
) -> Result<Output, CliError> {
    let claims = tokens.claims()?;
    let session_name = session_name(&claims);
    let sts = StsClient { console, id_token: &tokens.id_token, session_name: &session_name };
    let roles = sts.list_roles(account).await;
    let roles =
        roles.map_err(|error| console.request_error(&format!("list the roles of account {account}"), &error))?;
    if roles.is_empty() {
        return Err(no_role_error(account, &claims));
    }

    let role_name = choose("role", role, &roles.iter().map(|role| role.role_name.clone()).collect::<Vec<_>>())?;
    let role = roles.into_iter().find(|role| role.role_name == role_name).expect("chosen from these roles");
    let refresh_token = usable_refresh_token(&tokens);
    let renewable = refresh_token.is_some();
    let session_seconds = if renewable { RENEWABLE_SESSION_SECONDS } else { role.max_session_duration };
    let credentials = sts.assume_role(&role.arn, session_seconds).await;
    let credentials = credentials.map_err(|error| console.request_error("assume the role", &error))?;

    let expiry_note = if renewable { String::new() } else { format!(" until {}", credentials.expiration) };
    let summary = format!("Signed in to account {account} as {session_name} with the role {role_name}{expiry_note}.");
    let console = console.settings.clone();
    let role_arn = role.arn;
    let login =
        TenantLogin { console, provider, account, role: role_name, role_arn, session_name, refresh_token, credentials };
    store.lock().await?.save_tenant(&login)?;

    let credential_process_command = format!("{} --credential-process", login_command(&login));
    let text = format!("{summary}\nTo use this login, add this line to a profile in ~/.aws/config:\n\n");
    let report = LoginReport {
        account_id: account,
        role_arn: &login.role_arn,
        renewable,
        credential_process: &credential_process_command,
    };
    Ok(Output::new(format!("{text}credential_process = {credential_process_command}\n"), &report))
}

/// Returns the refresh token, unless it expires before the credentials that it would have to renew.
fn usable_refresh_token(tokens: &Tokens) -> Option<String> {
    let refresh_token = tokens.refresh_token.clone()?;
    if let Some(seconds) = tokens.refresh_token_seconds().filter(|seconds| *seconds < RENEWABLE_SESSION_SECONDS.into())
    {
        eprintln!(
            "This login will not be renewed, because the identity provider's refresh token lasts only {seconds} \
             seconds. An operator can add offline_access to the provider's `scopes`."
        );
        return None;
    }
    Some(refresh_token)
}

/// Derives the role session name from the user's name, restricted to the characters and length that STS allows. The web
/// console derives the same name.
fn session_name(claims: &Claims) -> String {
    let sanitize = |c: char| if c.is_ascii_alphanumeric() || "_+=,.@-".contains(c) { c } else { '-' };
    let email = claims.values("email").pop().filter(|_| claims.values("email_verified") == ["true"]);
    let name = email.or_else(|| claims.values("preferred_username").pop());
    let name: String = name.as_ref().unwrap_or(&claims.subject).chars().map(sanitize).collect();
    let (min_length, max_length) = SESSION_NAME_LENGTH_BOUNDS;
    format!("{name:-<min_length$.max_length$}")
}

fn no_role_error(account: AccountId, claims: &Claims) -> CliError {
    let advice = if claims.is_withheld("groups") {
        "The identity provider left your groups out of the token, probably because there are too many. Ask its \
         administrator to send only the groups that Bulkhead uses. These are"
    } else {
        "Ask the account's administrator to compare the trust policies with"
    };
    let user_claims = claims.string_claims().filter(|(name, _)| !PROTOCOL_CLAIMS.contains(name));
    let lines: Vec<_> = user_claims.map(|(name, values)| format!("  {}: {values:?}", name.escape_debug())).collect();
    CliError::Failed(format!(
        "no role of account {account} accepts you. {advice} the claims of your token:\n{}",
        lines.join("\n")
    ))
}

fn login_command(login: &TenantLogin) -> String {
    format!("{} --account {} --role {}", login.console.login_command(), login.account, login.role)
}

/// Returns the saved credentials in the format of AWS's `credential_process`, after renewing them if they expire soon.
pub async fn credential_process(
    env: &Env,
    store: &LoginStore,
    options: &Login,
    account: AccountId,
) -> Result<Output, CliError> {
    let is_valid_without_renewal =
        |login: &TenantLogin| login.credentials.are_valid_for(CREDENTIALS_RENEWAL_MARGIN, env.clock.wall_time());
    let login = find_login(&store.read()?, options, account)?;
    if is_valid_without_renewal(&login) {
        return Ok(credential_process_output(&login.credentials));
    }

    // Identity providers revoke a refresh token that is used twice. Take the lock and read the login again, so that
    // only one process renews the login and the others use the result.
    let mut locked_store = store.lock().await?;
    let mut login = find_login(&locked_store.logins, options, account)?;
    if !is_valid_without_renewal(&login)
        && let Err(error) = renew(&mut locked_store, &mut login).await
    {
        if !login.credentials.are_valid_for(CREDENTIALS_VALIDITY_MIN, env.clock.wall_time()) {
            return Err(error);
        }
        eprintln!("Warning: {error}");
    }

    Ok(credential_process_output(&login.credentials))
}

fn find_login(logins: &Logins, options: &Login, account: AccountId) -> Result<TenantLogin, CliError> {
    let Login { console, role, .. } = options;
    let account_logins =
        logins.tenants.iter().filter(|login| login.console.url == *console && login.account == account);
    let matching_logins: Vec<_> =
        account_logins.filter(|login| role.as_ref().is_none_or(|role| *role == login.role)).collect();

    match matching_logins[..] {
        [login] => Ok(login.clone()),
        [] => {
            let role_text = role.as_ref().map(|role_text| format!(" --role {role_text}")).unwrap_or_default();
            let command = format!("bulkhead login --console {console} --account {account}{role_text}");
            Err(CliError::LoginNeeded { reason: "you are not signed in".into(), command })
        }
        _ => {
            Err(CliError::Failed(format!("you are signed in to account {account} with several roles; specify --role")))
        }
    }
}

async fn renew(store: &mut LockedStore<'_>, login: &mut TenantLogin) -> Result<(), CliError> {
    let command = login_command(login);
    let Some(refresh_token) = &login.refresh_token else {
        let reason = format!("the login is valid only until {} and cannot be renewed", login.credentials.expiration);
        return Err(CliError::LoginNeeded { reason, command });
    };

    let console = login.console.clone().into_client()?;
    let renewal_error = |error: ClientError| match error.status().map(|status| status.as_u16()) {
        Some(400 | 401 | 403 | 404) => {
            CliError::LoginNeeded { reason: format!("the login cannot be renewed: {error}"), command: command.clone() }
        }
        _ => console.request_error("renew the login", &error),
    };

    let tokens = identity_provider::refresh(&console, &login.provider, refresh_token).await.map_err(renewal_error)?;
    if tokens.refresh_token.is_some() {
        // The provider may have invalidated the old refresh token, so save the new one now, in case the STS call fails.
        login.refresh_token = tokens.refresh_token;
        store.save_tenant(login)?;
    }

    let sts = StsClient { console: &console, id_token: &tokens.id_token, session_name: &login.session_name };
    login.credentials = sts.assume_role(&login.role_arn, RENEWABLE_SESSION_SECONDS).await.map_err(renewal_error)?;
    store.save_tenant(login)
}

fn credential_process_output(credentials: &RoleCredentials) -> Output {
    let mut document = serde_json::to_value(credentials).expect("credentials always serialize");
    document["Version"] = 1.into();
    Output::new(format!("{document}\n"), &document)
}
