//! Gets vouchers for requests that go to another cell than that of the signer's account.
//!
//! The bucket's cell does not know the signer's key. The signer's cell vouches for it, in a text that only cells can read, and the router sends that with
//! the request. Vouchers are kept for a minute, and longer while the signer's cell does not answer.

use super::{
    RequestCx, admit,
    identify::{self, Identity},
    locate,
    tries::RequestTries,
};
use crate::{
    Router,
    error::Fault,
    limits::{VOUCHER_FRESH, VOUCHER_OLD, VOUCHERS_KEPT_MAX},
    upstream::{
        attempt::{Answer, Payload, Template},
        head,
    },
};
use bulkhead_model::headers::{VOUCH, VOUCHER_CHARACTERS_MAX};
use bulkhead_s3::Query;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, request::Parts, uri::PathAndQuery};
use http_body_util::{BodyExt as _, Limited};
use parking_lot::Mutex;
use std::{collections::HashMap, fmt};
use tokio::time::Instant;

/// The credentials that a voucher is for: a credential scope, and the session token if they are temporary.
type Credentials = (String, Option<String>);

/// The vouchers of a router.
#[derive(Default)]
pub struct Vouchers(Mutex<HashMap<Credentials, (Instant, HeaderValue)>>);

// Session tokens are no text for logs.
impl fmt::Debug for Vouchers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Vouchers({})", self.0.lock().len())
    }
}

impl Vouchers {
    /// A voucher, and whether it is fresh.
    fn get(&self, credentials: &Credentials, now: Instant) -> Option<(HeaderValue, bool)> {
        let vouchers = self.0.lock();
        let (since, voucher) = vouchers.get(credentials).filter(|(since, _)| now < *since + VOUCHER_OLD)?;
        Some((voucher.clone(), now < *since + VOUCHER_FRESH))
    }

    /// Keeps a voucher. If there is no room, those that are not fresh make some, or else nothing is kept.
    fn keep(&self, credentials: Credentials, voucher: HeaderValue, now: Instant) {
        let mut vouchers = self.0.lock();
        if vouchers.len() >= VOUCHERS_KEPT_MAX {
            vouchers.retain(|_, (since, _)| now < *since + VOUCHER_FRESH);
        }
        if vouchers.len() < VOUCHERS_KEPT_MAX || vouchers.contains_key(&credentials) {
            vouchers.insert(credentials, (now, voucher));
        }
    }

    fn forget(&self, credentials: &Credentials) {
        self.0.lock().remove(credentials);
    }
}

/// The answer of the signer's cell.
enum Vouched {
    Yes(HeaderValue),
    /// The cell refuses the key, and the client gets this refusal.
    No(Box<Answer>),
}

/// Gets a voucher if the request needs one. Returns the refusal if the signer's cell does not vouch for the key.
///
/// # Errors
/// When the signer's cell does not answer, and there is no voucher from before.
pub async fn run(router: &Router, head: &Parts, cx: &mut RequestCx) -> Result<Option<Answer>, Fault> {
    if !is_elsewhere(router, cx) {
        return Ok(None);
    }
    let query = Query::parse(head.uri.query().unwrap_or_default());
    // Signatures of version 2 have no scope. The bucket's cell refuses them.
    let Some(credentials) = identify::credentials(&head.headers, &query) else { return Ok(None) };
    let now = router.env.clock.now();
    let kept = router.vouchers.get(&credentials, now);
    if let Some((voucher, true)) = kept {
        cx.voucher = Some(voucher);
        return Ok(None);
    }
    match (Box::pin(ask(router, &credentials, cx)).await, kept) {
        (Ok(Vouched::Yes(voucher)), _) => {
            router.vouchers.keep(credentials, voucher.clone(), now);
            cx.voucher = Some(voucher);
            Ok(None)
        }
        (Ok(Vouched::No(answer)), _) => {
            router.vouchers.forget(&credentials);
            Ok(Some(*answer))
        }
        (Err(_), Some((voucher, _))) => {
            cx.voucher = Some(voucher);
            Ok(None)
        }
        (Err(fault), None) => Err(fault),
    }
}

/// Whether another cell serves the signer's account.
pub(super) fn is_elsewhere(router: &Router, cx: &RequestCx) -> bool {
    let Some(location) = &cx.location else { return false };
    let Some(signer) = location.signer.filter(|signer| *signer != location.account) else { return false };
    router.table.load().accounts.get(&signer).is_some_and(|home| home.cell != location.home.cell)
}

/// Asks the signer's cell. This is a request of its own, with its own line in the log.
async fn ask(router: &Router, (scope, token): &Credentials, of: &RequestCx) -> Result<Vouched, Fault> {
    let sensitive = |text: &str| {
        let value =
            HeaderValue::try_from(text).map_err(|_| Fault::Malformed("The credentials contain invalid characters."));
        value.map(|mut value| {
            value.set_sensitive(true);
            value
        })
    };
    let mut cx = RequestCx::new(router, Method::GET, Uri::from_static("/"), (of.client, of.tls), None);
    cx.identity = Identity { key: of.identity.key.clone(), ..Identity::default() };
    cx.payer = of.payer;
    locate::run(router, &mut cx).await?;
    admit::take_slots(router, &mut cx)?;
    let mut headers = HeaderMap::new();
    head::for_cell(&mut headers, cx.request, cx.sender(), cx.location.as_ref().ok_or(Fault::NoHome)?);
    headers.insert(VOUCH, sensitive(scope)?);
    if let Some(token) = token {
        headers.insert("x-amz-security-token", sensitive(token)?);
    }
    let target = PathAndQuery::from_static("/");
    let payload = Payload::Whole(Bytes::new());
    let template = Template { method: Method::GET, target, headers, payload, compared: None };
    let answer = RequestTries::new(&cx, false, false).run(router, template, &mut cx).await?;
    let status = answer.response.status();
    cx.result.status = Some(status);
    cx.result.complete = true;
    if status != StatusCode::OK {
        return Ok(Vouched::No(Box::new(answer)));
    }
    let body = Limited::new(answer.response.into_body(), VOUCHER_CHARACTERS_MAX);
    let text = body.collect().await.map_err(|_| Fault::Garbled)?.to_bytes();
    let mut voucher = HeaderValue::from_maybe_shared(text).map_err(|_| Fault::Garbled)?;
    voucher.set_sensitive(true);
    Ok(Vouched::Yes(voucher))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Clock;

    #[test]
    fn vouchers_are_renewed_after_a_minute_and_their_number_is_bounded() {
        let vouchers = Vouchers::default();
        let now = Clock::system().now();
        let credentials = |n: usize| (format!("key-{n}"), None);
        for n in 0..=VOUCHERS_KEPT_MAX {
            vouchers.keep(credentials(n), HeaderValue::from_static("v"), now);
        }
        let is_fresh = |n, at| vouchers.get(&credentials(n), at).map(|(_, is_fresh)| is_fresh);
        assert_eq!(is_fresh(0, now), Some(true));
        assert_eq!(is_fresh(VOUCHERS_KEPT_MAX, now), None, "there is no bound");
        assert_eq!(is_fresh(0, now + VOUCHER_FRESH), Some(false));
        assert_eq!(is_fresh(0, now + VOUCHER_OLD), None);
        vouchers.keep(credentials(VOUCHERS_KEPT_MAX), HeaderValue::from_static("v"), now + VOUCHER_FRESH);
        assert_eq!(is_fresh(VOUCHERS_KEPT_MAX, now + VOUCHER_FRESH), Some(true), "old vouchers keep new ones out");
    }
}
