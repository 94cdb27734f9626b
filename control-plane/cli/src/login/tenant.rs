//! A tenant's login: assumes a role, and supplies its credentials to AWS's tools.

use super::{
    Login, choose,
    console::Console,
    provider::{self, Tokens},
    store::{LockedStore, Logins, Store, TenantLogin},
    sts::{RoleCredentials, Sts},
};
use crate::{
    CliError, Output,
    limits::{CREDENTIALS_RENEWAL_MARGIN, CREDENTIALS_VALIDITY_MIN, RENEWABLE_SESSION_SECONDS, SESSION_NAME_LENGTH},
};
use bulkhead_model::AccountId;
use bulkhead_oidc::Claims;
use bulkhead_service::{Env, client::ClientError};
use serde::Serialize;

/// Claims that say nothing about the user.
const PROTOCOL_CLAIMS: [&str; 8] = ["at_hash", "auth_time", "exp", "iat", "jti", "nbf", "nonce", "sid"];

#[derive(Serialize)]
struct Report<'r> {
    account_id: AccountId,
    role_arn: &'r str,
    renewable: bool,
    credential_process: &'r str,
}

pub async fn log_in(
    store: &Store,
    console: &Console,
    (account, role): (AccountId, Option<&str>),
    provider: String,
    tokens: Tokens,
) -> Result<Output, CliError> {
    let claims = tokens.claims()?;
    let session_name = session_name(&claims);
    let sts = Sts { console, id_token: &tokens.id_token, session_name: &session_name };
    let roles = sts.list_roles(account).await;
    let roles = roles.map_err(|error| console.failure(&format!("list the roles of account {account}"), &error))?;
    if roles.is_empty() {
        return Err(no_role(account, &claims));
    }
    let name = choose("role", role, &roles.iter().map(|role| role.role_name.clone()).collect::<Vec<_>>())?;
    let role = roles.into_iter().find(|role| role.role_name == name).expect("chosen from these roles");
    let renewable = tokens.refresh_token.is_some();
    let seconds = if renewable { RENEWABLE_SESSION_SECONDS } else { role.max_session_duration };
    let credentials = sts.assume_role(&role.arn, seconds).await;
    let credentials = credentials.map_err(|error| console.failure("assume the role", &error))?;

    let until = if renewable { String::new() } else { format!(" until {}", credentials.expiration) };
    let summary = format!("Signed in to account {account} as {session_name} with the role {name}{until}.");
    let console = console.address.clone();
    let role_arn = role.arn;
    let refresh_token = tokens.refresh_token;
    let login =
        TenantLogin { console, provider, account, role: name, role_arn, session_name, refresh_token, credentials };
    store.lock().await?.save_tenant(&login)?;
    let process = format!("{} --credential-process", login_command(&login));
    let text = format!("{summary}\nTo use this login, add this line to a profile in ~/.aws/config:\n\n");
    let report = Report { account_id: account, role_arn: &login.role_arn, renewable, credential_process: &process };
    Ok(Output::new(format!("{text}credential_process = {process}\n"), &report))
}

/// The user's name, in the characters that STS allows. The console chooses the same name.
fn session_name(claims: &Claims) -> String {
    let allowed = |c: char| if c.is_ascii_alphanumeric() || "_+=,.@-".contains(c) { c } else { '-' };
    let email = claims.values("email").pop().filter(|_| claims.values("email_verified") == ["true"]);
    let name = email.or_else(|| claims.values("preferred_username").pop());
    let name: String = name.as_ref().unwrap_or(&claims.subject).chars().map(allowed).collect();
    let (min, max) = SESSION_NAME_LENGTH;
    format!("{name:-<min$.max$}")
}

fn no_role(account: AccountId, claims: &Claims) -> CliError {
    let shown = claims.texts().filter(|(name, _)| !PROTOCOL_CLAIMS.contains(name));
    let lines: Vec<_> = shown.map(|(name, values)| format!("  {}: {values:?}", name.escape_debug())).collect();
    CliError::Refused(format!(
        "no role of account {account} accepts you. Ask the account's administrator to compare the trust policies with \
         the claims of your token:\n{}",
        lines.join("\n")
    ))
}

fn login_command(login: &TenantLogin) -> String {
    format!("{} --account {} --role {}", login.console.login_command(), login.account, login.role)
}

/// Prints saved credentials, after renewing them if they expire soon.
pub async fn credential_process(
    env: &Env,
    store: &Store,
    options: &Login,
    account: AccountId,
) -> Result<Output, CliError> {
    let is_fresh = |login: &TenantLogin| login.credentials.are_valid_for(CREDENTIALS_RENEWAL_MARGIN, env.clock.wall());
    let login = find(&store.read()?, options, account)?;
    if is_fresh(&login) {
        return Ok(output(&login.credentials));
    }
    // Providers revoke a refresh token that is used twice, so one process renews and the others read its result.
    let mut locked = store.lock().await?;
    let mut login = find(&locked.logins, options, account)?;
    if !is_fresh(&login)
        && let Err(error) = renew(&mut locked, &mut login).await
    {
        if !login.credentials.are_valid_for(CREDENTIALS_VALIDITY_MIN, env.clock.wall()) {
            return Err(error);
        }
        eprintln!("Warning: {error}");
    }
    Ok(output(&login.credentials))
}

fn find(logins: &Logins, options: &Login, account: AccountId) -> Result<TenantLogin, CliError> {
    let Login { console, role, .. } = options;
    let of_account = logins.tenants.iter().filter(|login| login.console.url == *console && login.account == account);
    let found: Vec<_> = of_account.filter(|login| role.as_ref().is_none_or(|role| *role == login.role)).collect();
    match found[..] {
        [login] => Ok(login.clone()),
        [] => {
            let role = role.as_ref().map(|role| format!(" --role {role}")).unwrap_or_default();
            let command = format!("bulkhead login --console {console} --account {account}{role}");
            Err(CliError::LoginNeeded { why: "you are not signed in".into(), command })
        }
        _ => {
            Err(CliError::Refused(format!("you are signed in to account {account} with several roles; specify --role")))
        }
    }
}

async fn renew(store: &mut LockedStore<'_>, login: &mut TenantLogin) -> Result<(), CliError> {
    let command = login_command(login);
    let Some(refresh_token) = &login.refresh_token else {
        let why = format!("the login is valid only until {} and cannot be renewed", login.credentials.expiration);
        return Err(CliError::LoginNeeded { why, command });
    };
    let console = login.console.clone().connect()?;
    let failure = |error: ClientError| match error.status().map(|status| status.as_u16()) {
        Some(400 | 401 | 403 | 404) => {
            CliError::LoginNeeded { why: format!("the login cannot be renewed: {error}"), command: command.clone() }
        }
        _ => console.failure("renew the login", &error),
    };
    let tokens = provider::refresh(&console, &login.provider, refresh_token).await.map_err(failure)?;
    if tokens.refresh_token.is_some() {
        // The old token may be invalid now, so the new one must be kept even if STS fails.
        login.refresh_token = tokens.refresh_token;
        store.save_tenant(login)?;
    }
    let sts = Sts { console: &console, id_token: &tokens.id_token, session_name: &login.session_name };
    login.credentials = sts.assume_role(&login.role_arn, RENEWABLE_SESSION_SECONDS).await.map_err(failure)?;
    store.save_tenant(login)
}

fn output(credentials: &RoleCredentials) -> Output {
    let mut document = serde_json::to_value(credentials).expect("plain data");
    document["Version"] = 1.into();
    Output::new(format!("{document}\n"), &document)
}
