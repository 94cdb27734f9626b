//! Resolves an account's name or email address in a URL to its id before the request is routed.

use super::{access::Authenticator, error::HttpError};
use crate::directory::{Directory, read, rules::account::normalize_email};
use axum::{
    extract::Request,
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use bulkhead_model::AccountId;
use bulkhead_raft_store::StoreError;
use http::{StatusCode, Uri, uri::PathAndQuery};
use percent_encoding::percent_decode_str;

const ACCOUNTS_PREFIX: &str = "/v1/accounts/";

/// Returns the request with the account's name replaced by its id. A name that is not found is left unchanged and the
/// handler rejects it, so that unauthenticated callers cannot learn which accounts exist.
pub fn resolve_account_in_uri(authenticator: &Authenticator, mut request: Request) -> Request {
    // Looking up a name reads all accounts, so only operators may trigger it.
    let find_if_operator = |name: &str| {
        authenticator
            .is_operator(request.headers())
            .then(|| find_account_by_name_or_email(&authenticator.directory, name).ok()?)?
    };
    if let Some(uri) = rewrite_uri(request.uri(), find_if_operator) {
        *request.uri_mut() = uri;
    }
    request
}

/// Middleware that replaces a handler's rejection of an unresolved account name with a message that explains how to
/// specify an account.
pub async fn explain_unknown_account(request: Request, next: Next) -> Response {
    let name = request.uri().path().strip_prefix(ACCOUNTS_PREFIX).and_then(|rest| rest.split('/').next());
    // A name of only digits is a mistyped id, and the handler's own rejection describes the format of an id.
    let name = name.filter(|name| !name.bytes().all(|byte| byte.is_ascii_digit()));
    let name = name.map(|name| percent_decode_str(name).decode_utf8_lossy().into_owned());
    let response = next.run(request).await;
    match name {
        Some(name) if response.status() == StatusCode::BAD_REQUEST => account_not_found(&name).into_response(),
        Some(_) | None => response,
    }
}

pub fn account_not_found(name: &str) -> HttpError {
    HttpError::not_found(format!(
        "account {name:?} not found; list accounts with `bulkhead account list`, and use the id if several share a name"
    ))
}

fn rewrite_uri(uri: &Uri, find: impl Fn(&str) -> Option<AccountId>) -> Option<Uri> {
    let rest = uri.path().strip_prefix(ACCOUNTS_PREFIX)?;
    let (name, suffix) = rest.find('/').map_or((rest, ""), |index| rest.split_at(index));
    if name.is_empty() || name.parse::<AccountId>().is_ok() {
        return None;
    }

    let account = find(&percent_decode_str(name).decode_utf8().ok()?)?;
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = PathAndQuery::try_from(format!("{ACCOUNTS_PREFIX}{account}{suffix}{query}")).ok();
    Uri::from_parts(parts).ok()
}

/// Returns the account that a parameter identifies by id, email address or name.
pub fn resolve_account(directory: &Directory, name: &str) -> Result<AccountId, HttpError> {
    name.parse().or_else(|_| find_account_by_name_or_email(directory, name)?.ok_or_else(|| account_not_found(name)))
}

/// The account with this email address, or the only one with this name.
pub fn find_account_by_name_or_email(directory: &Directory, name: &str) -> Result<Option<AccountId>, StoreError> {
    let view = directory.local_view();
    if name.contains('@') {
        return read::account_id_by_email(&view, &normalize_email(name));
    }
    let mut matches = Vec::new();
    read::for_each_account(&view, |id, account| matches.extend((account.display_name == name).then_some(id)))?;
    Ok(matches.pop().filter(|_| matches.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn email_or_name_is_replaced_by_id_and_rest_of_uri_is_kept() {
        let id = AccountId::new(123_456_789_012).expect("twelve digits");
        let find = |name: &str| ["ada@example.com", "Ada L"].contains(&name).then_some(id);
        let rewrite = |text: &str| rewrite_uri(&text.parse().expect("a path"), find).map(|uri| uri.to_string());
        let expected = Some("/v1/accounts/123456789012/keys?a=b".to_owned());
        assert_eq!(rewrite("/v1/accounts/ada@example.com/keys?a=b"), expected);
        assert_eq!(rewrite("/v1/accounts/Ada%20L/keys?a=b"), expected);

        for other in
            ["/v1/accounts", "/v1/accounts/", "/v1/accounts/123456789012", "/v1/accounts/Bob", "/v1/cells/Ada%20L"]
        {
            assert_eq!(rewrite(other), None, "{other}");
        }
    }
}
