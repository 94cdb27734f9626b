//! Verifies the signatures of OpenID Connect ID tokens, with public keys that are fetched from the tokens' issuers and
//! cached.
//!
//! Tenants choose their issuers, which may therefore be slow, broken or hostile. Keys are cached separately for each
//! account, so that one account's issuers cannot delay another account or evict its keys.

use crate::{
    AllowedHosts, IdentityToken, TokenError, fetch,
    keys::IssuerKeys,
    limits::{
        CACHED_ISSUERS_MAX, CACHED_ISSUERS_PER_ACCOUNT_MAX, ISSUER_FETCH_INTERVAL_MIN, ISSUER_FETCH_TIMEOUT,
        ISSUER_FETCHES_MAX, ISSUER_FETCHES_PER_ACCOUNT_MAX, ISSUER_KEYS_AGE_MAX, ISSUER_KEYS_TTL,
        WAITERS_PER_FETCH_MAX,
    },
};
use bulkhead_model::AccountId;
use bulkhead_service::Env;
use futures::{
    FutureExt as _,
    future::{BoxFuture, Shared},
};
use parking_lot::Mutex;
use std::{collections::HashMap, sync::Arc};
use tokio::time::{Instant, timeout, timeout_at};

/// Verifies tokens, and caches the keys of each issuer for each account that trusts it.
pub struct TokenVerifier {
    env: Env,
    cache: Arc<Mutex<HashMap<CacheKey, CachedIssuer>>>,
}

/// The cache key: an account, and the URL of an issuer. The account is `None` for the issuer with which operators sign
/// in.
type CacheKey = (Option<AccountId>, String);

/// The cached state of an issuer.
struct CachedIssuer {
    /// The most recently fetched keys, and when they were fetched.
    keys: Option<(Instant, Arc<IssuerKeys>)>,
    /// When the last fetch finished, and its error if it failed.
    last_attempt: Option<(Instant, Option<TokenError>)>,
    in_flight_fetch: Option<InFlightFetch>,
    last_used_at: Instant,
}

/// A fetch in progress. It completes once its result is stored in the [`CachedIssuer`].
type InFlightFetch = Shared<BoxFuture<'static, ()>>;

/// What the verification of a token must do next.
enum NextStep {
    Verify(Arc<IssuerKeys>),
    WaitForFetch(InFlightFetch),
}

impl TokenVerifier {
    pub fn new(env: Env) -> Self {
        Self { env, cache: Arc::default() }
    }

    /// Verifies the signature of a token whose issuer is trusted by `account`, or by the operators if that is `None`.
    /// Fetches the issuer's keys if they are not cached.
    ///
    /// # Errors
    /// [`TokenError`]; `IssuerUnreachable` if the keys are not available before `deadline`.
    pub async fn verify(
        &self,
        account: Option<AccountId>,
        hosts: &AllowedHosts,
        token: &IdentityToken,
        deadline: Instant,
    ) -> Result<(), TokenError> {
        let issuer = &token.claims.issuer;
        hosts.check(issuer)?;
        loop {
            let fetch = match self.next_step((account, issuer.clone()), hosts, token)? {
                NextStep::Verify(keys) if keys.is_signature_valid(token) => return Ok(()),
                NextStep::Verify(_) => {
                    return Err(TokenError::Invalid("The ID token provided has an invalid signature.".into()));
                }
                NextStep::WaitForFetch(fetch) => fetch,
            };

            // The loop terminates, because no new fetch starts for a while after one has finished.
            if timeout_at(deadline, fetch).await.is_err() {
                return Err(timeout_error(issuer));
            }
        }
    }

    /// Decides the next step for a token, and starts a fetch if one is needed and the limits allow it.
    fn next_step(
        &self,
        cache_key: CacheKey,
        hosts: &AllowedHosts,
        token: &IdentityToken,
    ) -> Result<NextStep, TokenError> {
        let now = self.env.clock.now();
        let mut cache = self.cache.lock();
        if let Some(issuer) = cache.get_mut(&cache_key) {
            issuer.last_used_at = now;
            if let Some(step) = issuer.next_step(token, now)? {
                return Ok(step);
            }
        }

        if !admit_fetch(&mut cache, &cache_key) {
            return Err(too_many_fetches_error());
        }

        let fetch = self.spawn_fetch(cache_key.clone(), hosts.clone());
        let issuer = cache.entry(cache_key).or_insert(CachedIssuer {
            keys: None,
            last_attempt: None,
            in_flight_fetch: None,
            last_used_at: now,
        });

        issuer.in_flight_fetch = Some(fetch.clone());
        Ok(NextStep::WaitForFetch(fetch))
    }

    /// Fetches in a separate task, so that the fetch finishes even if no request is waiting for it any more.
    fn spawn_fetch(&self, cache_key: CacheKey, hosts: AllowedHosts) -> InFlightFetch {
        let env = self.env.clone();
        let cache = Arc::clone(&self.cache);
        let work = async move {
            let result = timeout(ISSUER_FETCH_TIMEOUT, fetch::fetch_issuer_keys(&env, &hosts, &cache_key.1)).await;
            let result = result.unwrap_or_else(|_| Err(timeout_error(&cache_key.1)));
            if let Err(error) = &result {
                let account = cache_key.0.map(tracing::field::display);
                tracing::info!(account, issuer = cache_key.1, %error, "the keys of an identity provider were not \
                    fetched");
            }

            if let Some(issuer) = cache.lock().get_mut(&cache_key) {
                issuer.record_fetch(result, env.clock.now());
            }
        };

        let fetch = work.boxed().shared();
        self.env.tasks.spawn("keys of an identity provider", fetch.clone());
        fetch
    }
}

impl CachedIssuer {
    /// The next step for a token, or `None` if the keys must be fetched.
    fn next_step(&self, token: &IdentityToken, now: Instant) -> Result<Option<NextStep>, TokenError> {
        let usable_keys = self
            .keys
            .as_ref()
            .filter(|(fetched_at, keys)| now < *fetched_at + ISSUER_KEYS_AGE_MAX && keys.has_key_for(token));

        if let Some((_, keys)) = usable_keys.filter(|(fetched_at, _)| now < *fetched_at + ISSUER_KEYS_TTL) {
            return Ok(Some(NextStep::Verify(Arc::clone(keys))));
        }

        if let Some(fetch) = &self.in_flight_fetch {
            let can_wait = fetch.strong_count().is_none_or(|waiter_count| waiter_count < WAITERS_PER_FETCH_MAX);
            return if can_wait {
                Ok(Some(NextStep::WaitForFetch(fetch.clone())))
            } else {
                Err(too_many_fetches_error())
            };
        }

        let Some((_, failure)) =
            self.last_attempt.as_ref().filter(|(attempted_at, _)| now < *attempted_at + ISSUER_FETCH_INTERVAL_MIN)
        else {
            return Ok(None);
        };

        match (usable_keys, failure) {
            // The issuer is unreachable, but its cached keys are still recent enough.
            (Some((_, keys)), _) => Ok(Some(NextStep::Verify(Arc::clone(keys)))),
            (None, Some(error)) => Err(error.clone()),
            (None, None) => {
                let key = token.key_id.as_deref().unwrap_or("without a name");
                Err(TokenError::Invalid(format!(
                    "The identity provider has no key {key} that matches the ID token provided."
                )))
            }
        }
    }

    /// Records the result of a fetch.
    fn record_fetch(&mut self, result: Result<IssuerKeys, TokenError>, now: Instant) {
        self.in_flight_fetch = None;
        match result {
            Ok(keys) => (self.keys, self.last_attempt) = (Some((now, Arc::new(keys))), Some((now, None))),
            Err(error) => self.last_attempt = Some((now, Some(error))),
        }
    }
}

/// Whether a fetch for this issuer may start. Evicts the least recently used issuer if the cache has no space for a new
/// one.
fn admit_fetch(cache: &mut HashMap<CacheKey, CachedIssuer>, cache_key: &CacheKey) -> bool {
    let is_same_account = |other: &CacheKey| other.0 == cache_key.0;
    let fetches = cache.iter().filter(|(_, issuer)| issuer.in_flight_fetch.is_some());
    let (total, account_count) = fetches.fold((0, 0), |(total, account_count), (other, _)| {
        (total + 1, account_count + usize::from(is_same_account(other)))
    });
    if total >= ISSUER_FETCHES_MAX || account_count >= ISSUER_FETCHES_PER_ACCOUNT_MAX {
        return false;
    }
    if cache.contains_key(cache_key) {
        return true;
    }

    let account_issuer_count = cache.keys().filter(|other| is_same_account(other)).count();
    if account_issuer_count < CACHED_ISSUERS_PER_ACCOUNT_MAX && cache.len() < CACHED_ISSUERS_MAX {
        return true;
    }

    let evictable = cache.iter().filter(|(other, issuer)| {
        issuer.in_flight_fetch.is_none()
            && (account_issuer_count < CACHED_ISSUERS_PER_ACCOUNT_MAX || is_same_account(other))
    });
    let Some(oldest) = evictable.min_by_key(|(_, issuer)| issuer.last_used_at).map(|(other, _)| other.clone()) else {
        return false;
    };
    cache.remove(&oldest);
    true
}

fn timeout_error(issuer: &str) -> TokenError {
    TokenError::IssuerUnreachable(format!("The identity provider {issuer} did not answer in time."))
}

fn too_many_fetches_error() -> TokenError {
    TokenError::IssuerUnreachable(
        "Too many requests for identity provider keys are in progress. Please try again.".into(),
    )
}

#[cfg(test)]
mod tests;
