//! Looks up the holder and the secret of an access key.
//!
//! The node's local view of the index may be stale, so a key that is missing there is looked up again in a linearizable
//! view before it is rejected. Valid credentials are cached for [`CREDENTIAL_CACHE_TTL`]. Without the cache, rejected
//! requests and small reads would be about 14% more expensive. The cache keeps secrets encrypted, since decrypting one
//! takes only two microseconds.

use super::SigningKeyCache;
use crate::error::{Code, Error};
use bulkhead_cell_index::{
    cell_key::CellKey,
    custom_keys,
    identity::{Identity as StoredIdentity, IdentityKind, UserAccessKey},
    index::IndexHandle,
    record::Credential,
    view::IndexView,
};
use bulkhead_cell_limits::{CREDENTIAL_CACHE_TTL, CREDENTIALS_CACHED_MAX};
use bulkhead_cell_ops::{
    OpError,
    caller::{BoundKey, CallerPolicies},
    identities::{
        self,
        attributes::CallerAttributes,
        sessions::{Session, SessionHolder},
    },
    policies::PolicyCache,
};
use bulkhead_model::{AccessKeyId, AccountId, Timestamp};
use bulkhead_policy::{Caller, Identity, WebIdentity};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    sync::{Arc, atomic::AtomicBool},
};
use tokio::time::Instant;

/// Looks up and caches the access keys of this cell's accounts.
pub struct AccessKeyResolver {
    index: IndexHandle,
    cell_key: CellKey,
    policy_cache: PolicyCache,
    cache: Mutex<HashMap<AccessKeyId, CacheEntry>>,
}

/// The credentials that a request presents.
#[derive(Debug, Clone, Copy)]
pub struct RequestCredentials<'r> {
    pub access_key_id: &'r str,
    /// The session token, if the credentials are temporary.
    pub session_token: Option<&'r str>,
    /// The account that owns the key, according to the router. The account may be served by another cell.
    pub account: Option<AccountId>,
}

/// The identity that signs requests with an access key or temporary credentials, and its policies.
pub struct Signer {
    pub credential: Credential,
    pub identity: Caller,
    pub policies: CallerPolicies,
    /// The claims of the identity provider's token, if the role was assumed with such a token.
    pub web_identity: Option<Arc<WebIdentity>>,
    /// The content of the session token, if the credentials are temporary.
    pub session: Option<Arc<Session>>,
    pub signing_key_cache: SigningKeyCache,
    /// Whether the key's last-used time has been updated since this value was loaded from the index.
    pub is_last_used_time_recorded: AtomicBool,
}

impl Signer {
    fn new(credential: Credential, identity: Caller, policies: CallerPolicies) -> Self {
        let signing_key_cache = SigningKeyCache::default();
        let is_last_used_time_recorded = AtomicBool::default();
        Self {
            credential,
            identity,
            policies,
            web_identity: None,
            session: None,
            signing_key_cache,
            is_last_used_time_recorded,
        }
    }
}

/// The time at which an access key was looked up, and the result.
type CacheEntry = (Instant, Arc<Signer>);

impl AccessKeyResolver {
    /// Creates a resolver. `cell_key` decrypts the secret access keys.
    pub fn new(index: IndexHandle, cell_key: CellKey, policy_cache: PolicyCache) -> Self {
        Self { index, cell_key, policy_cache, cache: Mutex::default() }
    }

    /// The key that encrypts and decrypts secret access keys.
    pub fn cell_key(&self) -> &CellKey {
        &self.cell_key
    }

    /// Returns the account that owns an access key, if the key is in the cache.
    pub fn cached_account(&self, key: &str, now: Instant) -> Option<AccountId> {
        cache_get(&self.cache.lock(), &key.parse().ok()?, now).map(|signer| signer.credential.account)
    }

    /// Removes the keys of an account from this node's cache.
    pub fn forget_account(&self, account: AccountId) {
        self.cache.lock().retain(|_, (_, signer)| signer.credential.account != account);
    }

    /// Makes the next lookup of an access key reflect every change that has been acknowledged.
    ///
    /// # Errors
    /// Fails if the index cannot be read.
    pub async fn refresh(&self, key: &str, deadline: Instant) -> Result<(), OpError> {
        self.index.linearizable_view(deadline).await?;
        if let Ok(key) = key.parse::<AccessKeyId>() {
            self.cache.lock().remove(&key);
        }
        Ok(())
    }

    /// Returns the holder and the secret of the credentials. `wall_time` is used to check expiry.
    ///
    /// # Errors
    /// Fails if the key does not exist, has expired or is disabled, or if its account is suspended.
    pub async fn look_up_credentials(
        &self,
        RequestCredentials { access_key_id: key, session_token: token, account }: RequestCredentials<'_>,
        wall_time: Timestamp,
        now: Instant,
        deadline: Instant,
    ) -> Result<(Arc<Signer>, String), Error> {
        let key = key.parse::<AccessKeyId>().map_err(|_| Code::InvalidAccessKeyId)?;
        if let Some(token) = token {
            let session_and_secret = match self.decrypt_session(&self.index.local_view(), &key, token)? {
                // The node's local view may not yet have an account that has just moved to this cell.
                None => self.decrypt_session(
                    &self.index.linearizable_view(deadline).await.map_err(OpError::from)?,
                    &key,
                    token,
                )?,
                session_and_secret => session_and_secret,
            };
            let (session, secret) = session_and_secret.ok_or(Code::InvalidToken)?;
            let signer = self.session_signer(&key, session.clone(), wall_time, deadline).await?;
            return Ok((Arc::new(Signer { session: Some(Arc::new(session)), ..signer }), secret));
        }

        let cached = cache_get(&self.cache.lock(), &key, now);
        let signer = match cached.filter(|signer| account.is_none_or(|account| account == signer.credential.account)) {
            Some(signer) => signer,
            None => {
                let view_before_lookup = self.index.local_view();
                let Some(loaded_signer) = self.look_up_signer(&key, account, deadline).await? else {
                    return Err(match account {
                        Some(account) if !self.serves_account(account) => {
                            Error::new(Code::AccessDenied, CROSS_CELL_SIGNATURE_MESSAGE)
                        }
                        _ => Code::InvalidAccessKeyId.into(),
                    });
                };

                let loaded_signer = Arc::new(loaded_signer);
                let stored_id = loaded_signer.policies.stored_key_id(&key);
                self.check_usable(stored_id, loaded_signer.credential.account, wall_time)?;
                // Do not cache the key if this cell held only an inactive copy of the account when the lookup started,
                // because that copy may be missing revocations.
                if !view_before_lookup.is_fenced_or_copy(loaded_signer.credential.account).map_err(OpError::from)? {
                    cache_insert(&mut self.cache.lock(), key.clone(), Arc::clone(&loaded_signer), now);
                }
                loaded_signer
            }
        };

        let stored_id = signer.policies.stored_key_id(&key);
        let secret = self.cell_key.decrypt_secret(stored_id, &signer.credential).map_err(|error| {
            tracing::error!(access_key = %key, %error, "a stored secret cannot be decrypted");
            Error::from(Code::InternalError)
        })?;
        Ok((signer, secret))
    }

    /// Whether this cell serves the account.
    fn serves_account(&self, account: AccountId) -> bool {
        self.index.local_view().account_epoch(account).is_ok_and(|epoch| epoch.is_some())
    }

    /// Rejects suspended accounts and disabled keys, using the node's local view, which may be slightly stale.
    fn check_usable(&self, key: &AccessKeyId, account: AccountId, wall_time: Timestamp) -> Result<(), Error> {
        let view = self.index.local_view();
        let settings = view.account_settings(account).map_err(OpError::from)?;
        if settings.is_suspended && !is_purge_key(key, account) {
            return Err(Error::new(Code::AccessDenied, "The account is suspended"));
        }

        let user_key = view.user_access_key(key).map_err(OpError::from)?;
        let disabled_message = settings.disabled_keys.contains(key).then_some(DISABLED_MESSAGE);
        let reason = disabled_message.or_else(|| user_key.and_then(|key| unusable_reason(&key, wall_time)));
        reason.map_or(Ok(()), |reason| Err(Error::new(Code::AccessDenied, reason)))
    }

    /// Decrypts a session token, and returns the session and its secret access key. Tokens are encrypted with a secret
    /// that belongs to the account and moves with it. Older builds, which could not move accounts, used the cell key,
    /// so that is tried too until it is rotated.
    fn decrypt_session(
        &self,
        view: &IndexView,
        key: &AccessKeyId,
        token: &str,
    ) -> Result<Option<(Session, String)>, OpError> {
        let decrypt_with = |encryption_key: &CellKey| {
            Session::from_token(token, encryption_key)
                .filter(|session| session.access_key_id == *key)
                .map(|session| (session, encryption_key.derive_user_key_secret(key)))
        };
        let Some(account) = key.embedded_account_id() else { return Ok(None) };
        let session = decrypt_with(&self.cell_key.session_key(view.reader(), account)?);
        Ok(session.or_else(|| Some(&self.cell_key).filter(|key| !key.has_been_rotated()).and_then(decrypt_with)))
    }

    /// Returns the holder of temporary credentials, with the holder's current permissions.
    async fn session_signer(
        &self,
        key: &AccessKeyId,
        session: Session,
        wall_time: Timestamp,
        deadline: Instant,
    ) -> Result<Signer, Error> {
        // A session from a clock that was ahead would otherwise outlive its duration by as much.
        if session.expires_at <= wall_time || bulkhead_model::clock::is_far_ahead(session.issued_at(), wall_time) {
            return Err(Code::ExpiredToken.into());
        }

        let account = session.account;
        let session_policy =
            session.policy.as_deref().map(|policy| self.policy_cache.identity_policy(policy)).transpose()?;
        let holder_signer = match &session.holder {
            SessionHolder::Key(parent_key) => self.parent_signer(parent_key, account, wall_time, deadline).await?,
            SessionHolder::Federated { key: parent_key, name } => {
                let mut parent_signer = self.parent_signer(parent_key, account, wall_time, deadline).await?;
                if let Some(signer) = &mut parent_signer {
                    // The root user has no policies from which its federated users could inherit permissions, so they
                    // get the session policy as their only identity policy.
                    if signer.identity == Caller::Authenticated(Identity::Root(account)) {
                        signer.policies.identity_policies = session_policy.iter().cloned().collect();
                    }
                    signer.identity = Caller::Authenticated(Identity::Federated { account, name: name.clone() });
                }

                parent_signer
            }
            SessionHolder::Role { name, id, session_name } => {
                let mut signer = match self.role_signer(&self.index.local_view(), account, (name, id), session_name)? {
                    // The node's local view may not have a role that was just created.
                    None => self.role_signer(
                        &self.index.linearizable_view(deadline).await.map_err(OpError::from)?,
                        account,
                        (name, id),
                        session_name,
                    )?,
                    signer => signer,
                };

                self.check_usable(key, account, wall_time)?;
                if let Some((signer, bound_key_id)) = signer.as_mut().zip(session.bound_key_id.as_ref()) {
                    let key_signer = self.parent_signer(bound_key_id, account, wall_time, deadline).await?;
                    let key_policies = key_signer.ok_or(Code::InvalidToken)?.policies;
                    if key_policies.identity_policies.iter().any(|policy| policy.denies_everything()) {
                        return Err(Error::new(Code::AccessDenied, "The user who started the session is disabled"));
                    }
                    signer.policies.bound_key = key_policies.bound_key;
                }
                signer
            }
        };

        if session.is_revoked(&self.index.local_view())? {
            return Err(Code::InvalidToken.into());
        }

        let issued_at = Some(session.issued_at());
        // If there is no signer, the session's user or role has been deleted.
        let mut signer =
            holder_signer.filter(|signer| signer.credential.account == account).ok_or(Code::InvalidToken)?;
        // A key that has a policy can obtain only sessions that have none.
        signer.policies.session_policy = signer.policies.session_policy.take().or(session_policy);
        signer.web_identity = session.web_identity.map(Arc::new);

        let attributes = Arc::make_mut(&mut signer.policies.attributes);
        attributes.issued_at = issued_at;
        attributes.session_attributes = session.attributes;
        Ok(signer)
    }

    /// Returns the holder of the key with which a session was obtained, or `None` if the key was deleted or replaced.
    async fn parent_signer(
        &self,
        stored_id: &AccessKeyId,
        account: AccountId,
        wall_time: Timestamp,
        deadline: Instant,
    ) -> Result<Option<Signer>, Error> {
        let signer = self.find_signer(deadline, |view| self.signer_in_view(view, stored_id)).await?;
        self.check_usable(stored_id, account, wall_time)?;
        Ok(signer)
    }

    /// Returns the holder of a role session, or `None` if the role has been deleted or re-created.
    fn role_signer(
        &self,
        view: &IndexView,
        account: AccountId,
        (name, id): (&str, &str),
        session_name: &str,
    ) -> Result<Option<Signer>, OpError> {
        let role = view.identity(account, IdentityKind::Role, name)?.filter(|role| role.id == id);
        let Some(role) = role else { return Ok(None) };
        let policies = self.load_policies(view, account, &role)?;
        let path = role.path;
        let id = Some(role.id);
        let session_name = session_name.to_owned();
        let identity = Identity::Session { account, path, role: role.name, role_id: id, session_name };
        let credential = Credential { account, encrypted_secret: Vec::new() };
        Ok(Some(Signer::new(credential, Caller::Authenticated(identity), policies)))
    }

    fn load_policies(
        &self,
        view: &IndexView,
        account: AccountId,
        stored_identity: &StoredIdentity,
    ) -> Result<CallerPolicies, OpError> {
        let policies = identities::effective_policies(view, account, stored_identity)?;
        let mut identity_policies = Vec::with_capacity(policies.len());
        let mut loading_steps = 0;
        for policy in &policies {
            let (policy, steps) = self.policy_cache.identity_policy_and_steps(&policy.document)?;
            identity_policies.push(policy);
            loading_steps += steps;
        }

        let attributes =
            Arc::new(CallerAttributes { tags: stored_identity.tags.clone(), ..CallerAttributes::default() });
        let sources = policies.into_iter().map(|policy| policy.source).collect();
        Ok(CallerPolicies {
            identity_policies: identity_policies.into(),
            attributes,
            policy_sources: sources,
            loading_steps,
            ..CallerPolicies::default()
        })
    }

    /// Returns the holder of the key that a request names. `owner` is the key's account according to the router.
    async fn look_up_signer(
        &self,
        key: &AccessKeyId,
        owner: Option<AccountId>,
        deadline: Instant,
    ) -> Result<Option<Signer>, OpError> {
        let find = |view: &IndexView| match custom_keys::resolve(view.reader(), key, owner)? {
            Some(stored_id) => self.signer_in_view(view, &stored_id),
            None => Ok(None),
        };
        self.find_signer(deadline, find).await
    }

    /// Calls `find` with the local view, and then with a linearizable view if it has found nothing.
    async fn find_signer(
        &self,
        deadline: Instant,
        find: impl Fn(&IndexView) -> Result<Option<Signer>, OpError>,
    ) -> Result<Option<Signer>, OpError> {
        if let Some(signer) = find(&self.index.local_view())? {
            return Ok(Some(signer));
        }
        let view = self.index.linearizable_view(deadline).await?;
        find(&view)
    }

    fn signer_in_view(&self, view: &IndexView, stored_id: &AccessKeyId) -> Result<Option<Signer>, OpError> {
        let Some(credential) = view.credential(stored_id)? else { return Ok(None) };
        let account = credential.account;
        let key = view.user_access_key(stored_id)?;
        if is_incomplete(stored_id, key.as_ref()) {
            return Ok(None);
        }

        let (identity, mut policies) = match key.as_ref().and_then(UserAccessKey::owner) {
            None => (Identity::Root(account), CallerPolicies::default()),
            Some(user) => {
                let Some(user) = view.identity(account, IdentityKind::User, user)? else { return Ok(None) };
                let policies = self.load_policies(view, account, &user)?;
                (Identity::User { account, path: user.path, name: user.name, id: user.id }, policies)
            }
        };

        if let Some(key) = key.filter(|key| key.custom.is_some()) {
            let is_import_key = bulkhead_cell_ops::identities::custom_keys::is_import_key(&key);
            policies.bound_key =
                Some(Arc::new(BoundKey { stored_id: stored_id.clone(), expires_at: key.expires_at, is_import_key }));
            let policy = key.custom.and_then(|custom| custom.policy);
            policies.session_policy = policy.map(|policy| self.policy_cache.identity_policy(&policy)).transpose()?;
        }

        Ok(Some(Signer::new(credential, Caller::Authenticated(identity), policies)))
    }
}

/// The error message for a request that is signed with a key from another cell and cannot be verified here. The router
/// can have the key's own cell confirm the caller's identity only for Signature Version 4.
const CROSS_CELL_SIGNATURE_MESSAGE: &str = "The access key and the bucket are in different cells. Such requests \
    require Signature Version 4, in the Authorization header or a presigned URL.";

/// Whether this is the key with which the control plane purges the account's data. The purge runs while the account is
/// suspended.
fn is_purge_key(key: &AccessKeyId, account: AccountId) -> bool {
    *key == AccessKeyId::for_purge(account)
}

/// Whether a key lacks the record with its owner, policy and expiry time, as it can in a partial copy of an account.
/// Only the root keys from the control plane have no such record. Their ids contain no account id, unless they are
/// temporary.
fn is_incomplete(stored_id: &AccessKeyId, record: Option<&UserAccessKey>) -> bool {
    record.is_none() && stored_id.embedded_account_id().is_some() && !stored_id.is_temporary_root()
}

const DISABLED_MESSAGE: &str = "The access key is disabled";

/// Returns the reason why requests signed with a user's key are rejected, or `None` if the key is usable.
fn unusable_reason(key: &UserAccessKey, wall_time: Timestamp) -> Option<&'static str> {
    let has_expired = key.expires_at.is_some_and(|expires| expires <= wall_time);
    if key.is_active { has_expired.then_some("The access key has expired") } else { Some(DISABLED_MESSAGE) }
}

fn cache_get(cache: &HashMap<AccessKeyId, CacheEntry>, key: &AccessKeyId, now: Instant) -> Option<Arc<Signer>> {
    cache
        .get(key)
        .filter(|(cached_at, _)| now < *cached_at + CREDENTIAL_CACHE_TTL)
        .map(|(_, signer)| Arc::clone(signer))
}

/// Caches a credential. A full cache drops its expired entries; if there are none, the credential is not cached.
fn cache_insert(cache: &mut HashMap<AccessKeyId, CacheEntry>, key: AccessKeyId, signer: Arc<Signer>, now: Instant) {
    if cache.len() >= CREDENTIALS_CACHED_MAX {
        cache.retain(|_, (cached_at, _)| now < *cached_at + CREDENTIAL_CACHE_TTL);
    }
    if cache.len() < CREDENTIALS_CACHED_MAX || cache.contains_key(&key) {
        cache.insert(key, (now, signer));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disabled_or_expired_key_is_rejected() {
        let key = |is_active, expires: Option<u64>| UserAccessKey {
            user: "bob".into(),
            created_at: Timestamp(1),
            is_active,
            expires_at: expires.map(Timestamp),
            custom: None,
        };

        for (key, is_usable) in [
            (key(true, None), true),
            (key(true, Some(6)), true),
            (key(true, Some(5)), false),
            (key(false, None), false),
        ] {
            assert_eq!(unusable_reason(&key, Timestamp(5)).is_none(), is_usable, "{key:?}");
        }
    }

    #[test]
    fn only_generated_root_keys_need_no_record() {
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        for last_digit in 0..32 {
            assert!(is_incomplete(&AccessKeyId::for_user(account, last_digit), None));
        }

        assert!(!is_incomplete(&AccessKeyId::for_temporary_root(account, 1), None));
        assert!(!is_incomplete(&AccessKeyId::for_purge(account), None));
        assert!(!is_incomplete(&"BKABCDEFGHIJKLMNOPQR".parse().expect("a key id"), None));
    }

    #[test]
    fn credential_cache_expires_and_is_bounded() {
        let mut cache = HashMap::new();
        let now = bulkhead_service::env::Clock::system().now();
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        let credential = Credential { account, encrypted_secret: Vec::new() };
        let identity = Caller::Authenticated(Identity::Root(account));
        let signer = Arc::new(Signer::new(credential, identity, CallerPolicies::default()));
        let key = |index: usize| format!("AKIA{index:016}").parse::<AccessKeyId>().expect("valid access key id");
        for index in 0..=CREDENTIALS_CACHED_MAX {
            cache_insert(&mut cache, key(index), Arc::clone(&signer), now);
        }

        assert!(cache_get(&cache, &key(0), now).is_some());
        assert!(cache_get(&cache, &key(CREDENTIALS_CACHED_MAX), now).is_none(), "the cache exceeded its maximum size");
        let later = now + CREDENTIAL_CACHE_TTL;
        assert!(cache_get(&cache, &key(0), later).is_none(), "the cached credential should have expired");
        cache_insert(&mut cache, key(CREDENTIALS_CACHED_MAX), signer, later);
        assert!(
            cache_get(&cache, &key(CREDENTIALS_CACHED_MAX), later).is_some(),
            "an expired entry should have been evicted for the new one"
        );
    }
}
