//! Verifies signatures with keys that are fetched from issuers and cached.
//!
//! Tenants choose their issuers, which may therefore be slow, broken or hostile. Keys are cached separately for each
//! account, so that one account's issuers cannot delay another account or evict its keys.

use crate::{
    AllowedHosts, Token, TokenError, fetch,
    keys::IssuerKeys,
    limits::{
        ISSUER_FETCH_EVERY, ISSUER_FETCH_TIMEOUT, ISSUER_FETCHES_MAX, ISSUER_FETCHES_PER_ACCOUNT_MAX,
        ISSUER_KEYS_FRESH, ISSUER_KEYS_OLD, ISSUER_WAITING_MAX, ISSUERS_KEPT_MAX, ISSUERS_KEPT_PER_ACCOUNT_MAX,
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

/// The keys of issuers, by the account that names the issuer.
pub struct Verifier {
    env: Env,
    kept: Arc<Mutex<HashMap<Named, Issuer>>>,
}

/// An account (`None` for the operators' issuer), and the URL of an issuer.
type Named = (Option<AccountId>, String);

/// What is known of an issuer.
struct Issuer {
    /// The last keys, and when they were fetched.
    keys: Option<(Instant, Arc<IssuerKeys>)>,
    /// When a fetch ended last, and why it failed.
    tried: Option<(Instant, Option<TokenError>)>,
    fetch: Option<Fetch>,
    used: Instant,
}

/// A fetch under way. It ends when [`Issuer`] has the result.
type Fetch = Shared<BoxFuture<'static, ()>>;

/// The next step for a token.
enum Step {
    Verify(Arc<IssuerKeys>),
    Wait(Fetch),
}

impl Verifier {
    pub fn new(env: Env) -> Self {
        Self { env, kept: Arc::default() }
    }

    /// Verifies the signature of a token whose issuer is trusted by `account`, or by the operators if that is `None`.
    /// Fetches the issuer's keys if they are not cached.
    ///
    /// # Errors
    /// [`TokenError`]; `Unreachable` if the keys are not there before `deadline`.
    pub async fn verify(
        &self,
        account: Option<AccountId>,
        hosts: &AllowedHosts,
        token: &Token,
        deadline: Instant,
    ) -> Result<(), TokenError> {
        let issuer = &token.claims.issuer;
        hosts.check(issuer)?;
        loop {
            let fetch = match self.step((account, issuer.clone()), hosts, token)? {
                Step::Verify(keys) if keys.verify(token) => return Ok(()),
                Step::Verify(_) => {
                    return Err(TokenError::Invalid("The ID token provided has an invalid signature.".into()));
                }
                Step::Wait(fetch) => fetch,
            };
            // After a fetch there is no other one for a while, so this ends.
            if timeout_at(deadline, fetch).await.is_err() {
                return Err(late(issuer));
            }
        }
    }

    /// Decides about a token, and begins a fetch if one is needed and there is room for it.
    fn step(&self, named: Named, hosts: &AllowedHosts, token: &Token) -> Result<Step, TokenError> {
        let now = self.env.clock.now();
        let mut kept = self.kept.lock();
        if let Some(issuer) = kept.get_mut(&named) {
            issuer.used = now;
            if let Some(step) = issuer.step(token, now)? {
                return Ok(step);
            }
        }
        if !has_room(&mut kept, &named) {
            return Err(busy());
        }
        let fetch = self.fetch(named.clone(), hosts.clone());
        let issuer = kept.entry(named).or_insert(Issuer { keys: None, tried: None, fetch: None, used: now });
        issuer.fetch = Some(fetch.clone());
        Ok(Step::Wait(fetch))
    }

    /// Fetches in a task of its own, so that it ends even if nobody waits any more.
    fn fetch(&self, named: Named, hosts: AllowedHosts) -> Fetch {
        let env = self.env.clone();
        let kept = Arc::clone(&self.kept);
        let work = async move {
            let fetched = timeout(ISSUER_FETCH_TIMEOUT, fetch::keys(&env, &hosts, &named.1)).await;
            let fetched = fetched.unwrap_or_else(|_| Err(late(&named.1)));
            if let Err(error) = &fetched {
                let account = named.0.map(tracing::field::display);
                tracing::info!(account, issuer = named.1, %error, "the keys of an identity provider were not fetched");
            }
            if let Some(issuer) = kept.lock().get_mut(&named) {
                issuer.take(fetched, env.clock.now());
            }
        };
        let fetch = work.boxed().shared();
        self.env.tasks.spawn("keys of an identity provider", fetch.clone());
        fetch
    }
}

impl Issuer {
    /// What to do with a token. `None` if the keys must be fetched.
    fn step(&self, token: &Token, now: Instant) -> Result<Option<Step>, TokenError> {
        let known = self.keys.as_ref().filter(|(since, keys)| now < *since + ISSUER_KEYS_OLD && keys.has_key_of(token));
        if let Some((_, keys)) = known.filter(|(since, _)| now < *since + ISSUER_KEYS_FRESH) {
            return Ok(Some(Step::Verify(Arc::clone(keys))));
        }
        if let Some(fetch) = &self.fetch {
            let has_room = fetch.strong_count().is_none_or(|waiting| waiting < ISSUER_WAITING_MAX);
            return if has_room { Ok(Some(Step::Wait(fetch.clone()))) } else { Err(busy()) };
        }
        let Some((_, failure)) = self.tried.as_ref().filter(|(at, _)| now < *at + ISSUER_FETCH_EVERY) else {
            return Ok(None);
        };
        match (known, failure) {
            // The issuer does not answer now, but it did not long ago.
            (Some((_, keys)), _) => Ok(Some(Step::Verify(Arc::clone(keys)))),
            (None, Some(error)) => Err(error.clone()),
            (None, None) => {
                let key = token.key.as_deref().unwrap_or("without a name");
                Err(TokenError::Invalid(format!(
                    "The identity provider has no key {key} that matches the ID token provided."
                )))
            }
        }
    }

    /// Takes the result of a fetch.
    fn take(&mut self, fetched: Result<IssuerKeys, TokenError>, now: Instant) {
        self.fetch = None;
        match fetched {
            Ok(keys) => (self.keys, self.tried) = (Some((now, Arc::new(keys))), Some((now, None))),
            Err(error) => self.tried = Some((now, Some(error))),
        }
    }
}

/// Whether a fetch for this issuer may begin. Forgets the issuer that was not used for longest if there is no room for a new one.
fn has_room(kept: &mut HashMap<Named, Issuer>, named: &Named) -> bool {
    let is_of_account = |other: &Named| other.0 == named.0;
    let fetches = kept.iter().filter(|(_, issuer)| issuer.fetch.is_some());
    let (all, own) = fetches.fold((0, 0), |(all, own), (other, _)| (all + 1, own + usize::from(is_of_account(other))));
    if all >= ISSUER_FETCHES_MAX || own >= ISSUER_FETCHES_PER_ACCOUNT_MAX {
        return false;
    }
    if kept.contains_key(named) {
        return true;
    }
    let own = kept.keys().filter(|other| is_of_account(other)).count();
    if own < ISSUERS_KEPT_PER_ACCOUNT_MAX && kept.len() < ISSUERS_KEPT_MAX {
        return true;
    }
    let idle = kept.iter().filter(|(other, issuer)| {
        issuer.fetch.is_none() && (own < ISSUERS_KEPT_PER_ACCOUNT_MAX || is_of_account(other))
    });
    let Some(oldest) = idle.min_by_key(|(_, issuer)| issuer.used).map(|(other, _)| other.clone()) else { return false };
    kept.remove(&oldest);
    true
}

fn late(issuer: &str) -> TokenError {
    TokenError::Unreachable(format!("The identity provider {issuer} did not answer in time."))
}

fn busy() -> TokenError {
    TokenError::Unreachable("Too many requests for identity provider keys are in progress. Please try again.".into())
}

#[cfg(test)]
mod tests;
