//! Resolves an account's name or email address in a URL to its id before the request is routed.

use super::{access::Gatekeeper, error::Failure};
use crate::directory::{Directory, read, rules::account::unique_email};
use axum::{
    extract::Request,
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use bulkhead_model::AccountId;
use bulkhead_replica::StoreError;
use http::{StatusCode, Uri, uri::PathAndQuery};
use percent_encoding::percent_decode_str;

const ACCOUNTS: &str = "/v1/accounts/";

/// The request with the account's id. An account that is not found stays as it is named, so that the call refuses it: strangers must not learn who is there.
pub fn with_id(gatekeeper: &Gatekeeper, mut request: Request) -> Request {
    // Finding a name reads all accounts, which strangers must not cause.
    let find = |name: &str| gatekeeper.knows(request.headers()).then(|| find(&gatekeeper.directory, name).ok()?)?;
    if let Some(uri) = renamed(request.uri(), find) {
        *request.uri_mut() = uri;
    }
    request
}

/// Says what the caller may name, in place of a call's own refusal of an account that was not found.
pub async fn explain(request: Request, next: Next) -> Response {
    let name = request.uri().path().strip_prefix(ACCOUNTS).and_then(|rest| rest.split('/').next());
    // Digits are an id with a mistake; the call's own refusal says what an id is.
    let name = name.filter(|name| !name.bytes().all(|letter| letter.is_ascii_digit()));
    let name = name.map(|name| percent_decode_str(name).decode_utf8_lossy().into_owned());
    let answer = next.run(request).await;
    match name {
        Some(name) if answer.status() == StatusCode::BAD_REQUEST => unknown(&name).into_response(),
        Some(_) | None => answer,
    }
}

pub fn unknown(name: &str) -> Failure {
    Failure::not_found(format!(
        "account {name:?} not found; list accounts with `bulkhead account list`, and use the id if several share a name"
    ))
}

fn renamed(uri: &Uri, find: impl Fn(&str) -> Option<AccountId>) -> Option<Uri> {
    let rest = uri.path().strip_prefix(ACCOUNTS)?;
    let (named, after) = rest.find('/').map_or((rest, ""), |at| rest.split_at(at));
    if named.is_empty() || named.parse::<AccountId>().is_ok() {
        return None;
    }
    let account = find(&percent_decode_str(named).decode_utf8().ok()?)?;
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = PathAndQuery::try_from(format!("{ACCOUNTS}{account}{after}{query}")).ok();
    Uri::from_parts(parts).ok()
}

/// The account that a parameter names by id, email address or name.
pub fn resolve(directory: &Directory, name: &str) -> Result<AccountId, Failure> {
    name.parse().or_else(|_| find(directory, name)?.ok_or_else(|| unknown(name)))
}

/// The account with this email address, or the only one with this name.
pub fn find(directory: &Directory, name: &str) -> Result<Option<AccountId>, StoreError> {
    let view = directory.local_view();
    if name.contains('@') {
        return read::email(&view, &unique_email(name));
    }
    let mut same = Vec::new();
    read::each_account(&view, |id, account| same.extend((account.display_name == name).then_some(id)))?;
    Ok(same.pop().filter(|_| same.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_account_is_found_by_address_and_name_and_the_rest_of_the_call_stays() {
        let id = AccountId::new(123_456_789_012).expect("twelve digits");
        let find = |name: &str| ["ada@example.com", "Ada L"].contains(&name).then_some(id);
        let path = |text: &str| renamed(&text.parse().expect("a path"), find).map(|uri| uri.to_string());
        let expected = Some("/v1/accounts/123456789012/keys?a=b".to_owned());
        assert_eq!(path("/v1/accounts/ada@example.com/keys?a=b"), expected);
        assert_eq!(path("/v1/accounts/Ada%20L/keys?a=b"), expected);
        for other in
            ["/v1/accounts", "/v1/accounts/", "/v1/accounts/123456789012", "/v1/accounts/Bob", "/v1/cells/Ada%20L"]
        {
            assert_eq!(path(other), None, "{other}");
        }
    }
}
