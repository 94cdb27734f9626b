//! Looks up the holder and the secret of an access key.
//!
//! The node's own view of the index may be stale, so a key that it does not have is looked up again in a linearizable view before it is refused.
//! Valid credentials are cached for [`CREDENTIAL_LOOK`]: without that, refusals and small reads would cost a seventh more. The cache keeps secrets
//! encrypted, since decrypting one takes only two microseconds.

use super::DerivedKey;
use crate::error::{Code, Error};
use bulkhead_cell_index::{
    identity::{Identity as Member, IdentityKind, UserKey},
    index::IndexHandle,
    record::Credential,
    seal::CellKey,
    view::IndexView,
};
use bulkhead_cell_limits::{CREDENTIAL_LOOK, CREDENTIALS_KEPT_MAX};
use bulkhead_cell_ops::{
    OpError,
    caller::OwnPolicies,
    identities::{
        self,
        attributes::Attributes,
        sessions::{Holder, Session},
    },
    policies::ParsedPolicies,
};
use bulkhead_model::{AccessKeyId, AccountId, Timestamp};
use bulkhead_policy::{Caller, Identity, WebIdentity};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    sync::{Arc, atomic::AtomicBool},
};
use tokio::time::Instant;

/// The access keys of the cell.
pub struct Keys {
    index: IndexHandle,
    key: CellKey,
    policies: ParsedPolicies,
    recent: Mutex<HashMap<AccessKeyId, Seen>>,
}

/// The credentials that a request names.
#[derive(Debug, Clone, Copy)]
pub struct Named<'r> {
    pub key: &'r str,
    /// The session token, if they are temporary.
    pub token: Option<&'r str>,
    /// The account of the key according to the router. Another cell may serve it.
    pub account: Option<AccountId>,
}

/// The holder of an access key.
pub struct Signer {
    pub credential: Credential,
    pub identity: Caller,
    pub policies: OwnPolicies,
    /// Who has assumed the role with the token of an identity provider.
    pub web: Option<Arc<WebIdentity>>,
    /// The content of the session token, if the credentials are temporary.
    pub session: Option<Arc<Session>>,
    pub derived: DerivedKey,
    /// Whether this use of the key was noted.
    pub is_noted: AtomicBool,
}

impl Signer {
    fn new(credential: Credential, identity: Caller, policies: OwnPolicies) -> Self {
        let derived = DerivedKey::default();
        let is_noted = AtomicBool::default();
        Self { credential, identity, policies, web: None, session: None, derived, is_noted }
    }
}

/// A valid credential with its holder, and when it was looked up.
type Seen = (Instant, Arc<Signer>);

impl Keys {
    /// `key` decrypts the secrets.
    pub fn new(index: IndexHandle, key: CellKey, policies: ParsedPolicies) -> Self {
        Self { index, key, policies, recent: Mutex::default() }
    }

    /// Encrypts and decrypts secrets.
    pub fn cell_key(&self) -> &CellKey {
        &self.key
    }

    /// The account of a cached access key.
    pub fn recent_account(&self, key: &str, now: Instant) -> Option<AccountId> {
        recent(&self.recent.lock(), &key.parse().ok()?, now).map(|signer| signer.credential.account)
    }

    /// The holder and the secret of credentials. `time` is the wall clock, for temporary ones.
    ///
    /// # Errors
    /// When the key does not exist, has expired or is disabled, or its account is suspended.
    pub async fn find(
        &self,
        Named { key, token, account }: Named<'_>,
        time: Timestamp,
        now: Instant,
        deadline: Instant,
    ) -> Result<(Arc<Signer>, String), Error> {
        let key = key.parse::<AccessKeyId>().map_err(|_| Code::InvalidAccessKeyId)?;
        if let Some(token) = token {
            let opened = match self.open_session(&self.index.local(), &key, token)? {
                // The node's own view may lack an account that has just arrived.
                None => self.open_session(&self.index.read(deadline).await.map_err(OpError::from)?, &key, token)?,
                opened => opened,
            };
            let (session, secret) = opened.ok_or(Code::InvalidToken)?;
            let holder = self.session(&key, session.clone(), time, deadline).await?;
            return Ok((Arc::new(Signer { session: Some(Arc::new(session)), ..holder }), secret));
        }
        let kept = recent(&self.recent.lock(), &key, now);
        let signer = match kept {
            Some(signer) => signer,
            None => {
                let before = self.index.local();
                let Some(found) = self.look_up(&key, deadline).await? else {
                    return Err(match account {
                        Some(account) if !self.serves(account) => Error::new(Code::AccessDenied, OF_ANOTHER_CELL),
                        _ => Code::InvalidAccessKeyId.into(),
                    });
                };
                let found = Arc::new(found);
                self.may_ask(&key, found.credential.account, time)?;
                // A copy may lack revocations.
                if !before.is_withheld(found.credential.account).map_err(OpError::from)? {
                    keep(&mut self.recent.lock(), key.clone(), Arc::clone(&found), now);
                }
                found
            }
        };
        let secret = self.key.open(&key, &signer.credential).map_err(|error| {
            tracing::error!(access_key = %key, %error, "a stored secret cannot be decrypted");
            Error::from(Code::InternalError)
        })?;
        Ok((signer, secret))
    }

    /// Whether this cell serves the account.
    fn serves(&self, account: AccountId) -> bool {
        self.index.local().epoch(account).is_ok_and(|found| found.is_some())
    }

    /// Refuses suspended accounts and disabled keys, by the node's own view, which may be slightly stale.
    fn may_ask(&self, key: &AccessKeyId, account: AccountId, time: Timestamp) -> Result<(), Error> {
        let view = self.index.local();
        let settings = view.account_settings(account).map_err(OpError::from)?;
        if settings.suspended && !purges(key, account) {
            return Err(Error::new(Code::AccessDenied, "The account is suspended"));
        }
        let user_key = view.user_key(key).map_err(OpError::from)?;
        let disabled = settings.disabled_keys.contains(key).then_some(DISABLED);
        let why = disabled.or_else(|| user_key.and_then(|key| why_unusable(&key, time)));
        why.map_or(Ok(()), |why| Err(Error::new(Code::AccessDenied, why)))
    }

    /// The session of a token, and the secret of its key. Sessions from before accounts could move are sealed with the cell's key.
    fn open_session(
        &self,
        view: &IndexView,
        key: &AccessKeyId,
        token: &str,
    ) -> Result<Option<(Session, String)>, OpError> {
        let open = |sealer: &CellKey| {
            Session::open(token, sealer)
                .filter(|session| session.key == *key)
                .map(|session| (session, sealer.secret_of(key)))
        };
        let Some(account) = key.account() else { return Ok(None) };
        Ok(open(&CellKey::new(self.key.of_account(view.reader(), account)?)).or_else(|| open(&self.key)))
    }

    /// The holder of temporary credentials, with the rights that it has now.
    async fn session(
        &self,
        key: &AccessKeyId,
        session: Session,
        time: Timestamp,
        deadline: Instant,
    ) -> Result<Signer, Error> {
        if session.expires <= time {
            return Err(Code::ExpiredToken.into());
        }
        let account = session.account;
        let limit = session.policy.as_deref().map(|policy| self.policies.of_identity(policy)).transpose()?;
        let found = match &session.holder {
            Holder::Key(parent) => {
                let found = self.look_up(parent, deadline).await?;
                self.may_ask(parent, account, time)?;
                found
            }
            Holder::Federated { key: parent, name } => {
                let mut found = self.look_up(parent, deadline).await?;
                self.may_ask(parent, account, time)?;
                if let Some(signer) = &mut found {
                    // The root user needs no policies, but its federated users have only this one.
                    if signer.identity == Caller::Known(Identity::Root(account)) {
                        signer.policies.identity = limit.iter().cloned().collect();
                    }
                    signer.identity = Caller::Known(Identity::Federated { account, name: name.clone() });
                }
                found
            }
            Holder::Role { name, id, session } => {
                let found = match self.role(&self.index.local(), account, (name, id), session)? {
                    // The node's own view may lack a role that was just made.
                    None => self.role(
                        &self.index.read(deadline).await.map_err(OpError::from)?,
                        account,
                        (name, id),
                        session,
                    )?,
                    found => found,
                };
                self.may_ask(key, account, time)?;
                found
            }
        };
        if session.is_revoked(&self.index.local())? {
            return Err(Code::InvalidToken.into());
        }
        let issued = Some(session.issued());
        // Its user or role was deleted.
        let mut found = found.filter(|signer| signer.credential.account == account).ok_or(Code::InvalidToken)?;
        found.policies.session = limit;
        found.web = session.web.map(Arc::new);
        let attributes = Arc::make_mut(&mut found.policies.attributes);
        attributes.issued = issued;
        attributes.session = session.tags;
        Ok(found)
    }

    /// The holder of a session of a role, unless the role is gone or was made anew.
    fn role(
        &self,
        view: &IndexView,
        account: AccountId,
        (name, id): (&str, &str),
        session: &str,
    ) -> Result<Option<Signer>, OpError> {
        let role = view.identity(account, IdentityKind::Role, name)?.filter(|role| role.id == id);
        let Some(role) = role else { return Ok(None) };
        let policies = self.policies_of(view, account, &role)?;
        let path = role.path;
        let id = Some(role.id);
        let session = session.to_owned();
        let identity = Identity::Session { account, path, role: role.name, id, session };
        let credential = Credential { account, sealed_secret: Vec::new() };
        Ok(Some(Signer::new(credential, Caller::Known(identity), policies)))
    }

    fn policies_of(&self, view: &IndexView, account: AccountId, of: &Member) -> Result<OwnPolicies, OpError> {
        let policies = identities::policies_of(view, account, of)?;
        let identity =
            policies.iter().map(|policy| self.policies.of_identity(&policy.document)).collect::<Result<_, _>>()?;
        let attributes = Arc::new(Attributes { tags: of.tags.clone(), ..Attributes::default() });
        let sources = policies.into_iter().map(|policy| policy.source).collect();
        Ok(OwnPolicies { identity, attributes, sources, ..OwnPolicies::default() })
    }

    async fn look_up(&self, key: &AccessKeyId, deadline: Instant) -> Result<Option<Signer>, OpError> {
        if let Some(known) = self.signer(&self.index.local(), key)? {
            return Ok(Some(known));
        }
        let view = self.index.read(deadline).await?;
        self.signer(&view, key)
    }

    fn signer(&self, view: &IndexView, key: &AccessKeyId) -> Result<Option<Signer>, OpError> {
        let Some(credential) = view.credential(key)? else { return Ok(None) };
        let account = credential.account;
        let Some(UserKey { user, .. }) = view.user_key(key)? else {
            let identity = Caller::Known(Identity::Root(account));
            return Ok(Some(Signer::new(credential, identity, OwnPolicies::default())));
        };
        let Some(user) = view.identity(account, IdentityKind::User, &user)? else { return Ok(None) };
        let policies = self.policies_of(view, account, &user)?;
        let identity = Caller::Known(Identity::User { account, path: user.path, name: user.name, id: user.id });
        Ok(Some(Signer::new(credential, identity, policies)))
    }
}

/// Other signatures come without a voucher.
const OF_ANOTHER_CELL: &str = "The access key and the bucket are in different cells. Such requests require Signature Version 4, in the \
 Authorization header or a presigned URL.";

/// Whether the control plane deletes the data of the account with this key. It does so while the account is suspended.
fn purges(key: &AccessKeyId, account: AccountId) -> bool {
    *key == AccessKeyId::of_purge(account)
}

const DISABLED: &str = "The access key is disabled";

/// Why requests signed with a user's key are refused; `None` if they are not.
fn why_unusable(key: &UserKey, time: Timestamp) -> Option<&'static str> {
    let has_expired = key.expires.is_some_and(|expires| expires <= time);
    if key.is_active { has_expired.then_some("The access key has expired") } else { Some(DISABLED) }
}

fn recent(kept: &HashMap<AccessKeyId, Seen>, key: &AccessKeyId, now: Instant) -> Option<Arc<Signer>> {
    kept.get(key).filter(|(seen, _)| now < *seen + CREDENTIAL_LOOK).map(|(_, signer)| Arc::clone(signer))
}

/// Caches a credential. A full cache drops its expired entries; if there are none, the credential is not cached.
fn keep(kept: &mut HashMap<AccessKeyId, Seen>, key: AccessKeyId, signer: Arc<Signer>, now: Instant) {
    if kept.len() >= CREDENTIALS_KEPT_MAX {
        kept.retain(|_, (seen, _)| now < *seen + CREDENTIAL_LOOK);
    }
    if kept.len() < CREDENTIALS_KEPT_MAX || kept.contains_key(&key) {
        kept.insert(key, (now, signer));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_refused_once_it_is_disabled_or_has_expired() {
        let key = |is_active, expires: Option<u64>| UserKey {
            user: "bob".into(),
            created: Timestamp(1),
            is_active,
            expires: expires.map(Timestamp),
        };
        for (key, is_usable) in [
            (key(true, None), true),
            (key(true, Some(6)), true),
            (key(true, Some(5)), false),
            (key(false, None), false),
        ] {
            assert_eq!(why_unusable(&key, Timestamp(5)).is_none(), is_usable, "{key:?}");
        }
    }

    #[test]
    fn a_credential_is_looked_up_again_before_long_and_no_more_are_kept_than_there_is_room_for() {
        let mut kept = HashMap::new();
        let now = bulkhead_service::env::Clock::system().now();
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        let credential = Credential { account, sealed_secret: Vec::new() };
        let identity = Caller::Known(Identity::Root(account));
        let credential = Arc::new(Signer::new(credential, identity, OwnPolicies::default()));
        let key = |at: usize| format!("AKIA{at:016}").parse::<AccessKeyId>().expect("a key's form");
        for at in 0..=CREDENTIALS_KEPT_MAX {
            keep(&mut kept, key(at), Arc::clone(&credential), now);
        }
        assert!(recent(&kept, &key(0), now).is_some());
        assert!(recent(&kept, &key(CREDENTIALS_KEPT_MAX), now).is_none(), "the cache is unbounded");
        let later = now + CREDENTIAL_LOOK;
        assert!(recent(&kept, &key(0), later).is_none(), "a credential never expires");
        keep(&mut kept, key(CREDENTIALS_KEPT_MAX), credential, later);
        assert!(recent(&kept, &key(CREDENTIALS_KEPT_MAX), later).is_some(), "expired credentials keep new ones out");
    }
}
