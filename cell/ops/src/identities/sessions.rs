//! Temporary credentials. The session token contains their holder and expiry time in encrypted form, so any node of the
//! cell can verify it and no node has to store it.

use super::{
    IdentityEdit, IdentityError, attributes::SessionAttributes, policies::check_identity_policy,
    special_sessions::SessionPurpose,
};
use crate::OpError;
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bulkhead_cell_index::{
    cell_key::CellKey,
    dates,
    identity::{AccountConfigChange, IdentityKind},
    restrictions::{self, session_revocation},
    view::IndexView,
};
use bulkhead_cell_limits::{
    REVOKED_SESSIONS_MAX, SESSION_POLICY_BYTES_MAX, SESSION_SECONDS_MAX, SESSION_SECONDS_MIN,
    SESSION_TOKEN_CHARACTERS_MAX, USER_SESSION_SECONDS_MAX,
};
use bulkhead_model::{AccessKeyId, AccountId, Timestamp, restrictions::Restriction};
use bulkhead_policy::WebIdentity;
use bulkhead_raft_store::record::append_unversioned;
use bulkhead_service::env::Rng;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{ops::RangeInclusive, time::Duration};

/// The first byte of a token identifies its format. In this format, the token contains only the serialized fields of
/// [`Session`].
const FORMAT_BASIC: u8 = 1;
/// The first byte of a token in which a policy follows the session. Builds that do not support session policies reject
/// it.
const FORMAT_WITH_POLICY: u8 = 2;
/// The first byte of a token in which the optional policy and the web identity follow the session. The issue time may
/// come next; older builds ignore it.
const FORMAT_WITH_WEB_IDENTITY: u8 = 3;
/// Like the previous format, with the session's tags and source identity appended. Older builds reject such a token,
/// because they would ignore these attributes.
const FORMAT_WITH_ATTRIBUTES: u8 = 4;
/// Like the previous format, with a [`SessionPurpose`] after the attributes. Older builds reject such a token, because
/// they would not enforce the purpose.
const FORMAT_WITH_PURPOSE: u8 = 5;
/// The associated data for encrypting tokens. It prevents a token from being confused with other data that the cell has
/// encrypted.
const ASSOCIATED_DATA: &[u8] = b"session token";
/// The session policy of a federated user for whom no policy was given. A policy needs a statement, so this one allows
/// only `sts:GetCallerIdentity`, which every caller may use anyway.
const NO_PERMISSIONS_POLICY: &str =
    r#"{"Statement":{"Effect":"Allow","Action":"sts:GetCallerIdentity","Resource":"*"}}"#;

/// The contents of a session token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    pub account: AccountId,
    /// The temporary access key id that is issued together with the token.
    pub access_key_id: AccessKeyId,
    pub expires_at: Timestamp,
    pub holder: SessionHolder,
    /// The session policy. The session may perform only actions that this policy also allows.
    #[serde(skip)]
    pub policy: Option<String>,
    /// The web identity that assumed the role with an identity provider's token.
    #[serde(skip)]
    pub web_identity: Option<WebIdentity>,
    /// When the token was issued. `None` in tokens of older builds.
    #[serde(skip)]
    pub(super) issued_at: Option<Timestamp>,
    #[serde(skip)]
    pub attributes: SessionAttributes,
    #[serde(skip)]
    pub purpose: SessionPurpose,
    /// The [`WebIdentity::audit_subject`] of the person who started this session or its chain of roles. Older builds
    /// ignore it.
    #[serde(skip)]
    pub audit_subject: Option<String>,
    /// The access key id of the session that created this share link or assumed this role. It is encoded after
    /// `audit_subject`.
    #[serde(skip)]
    pub(super) parent_session_key_id: Option<AccessKeyId>,
    /// The permanent access key that assumed the role. Encoded after `parent_session_key_id`.
    #[serde(skip)]
    pub(super) source_access_key_id: Option<AccessKeyId>,
    /// When this share link was created, if a session created it. Such a link inherits `issued_at` from that session.
    /// Encoded after `source_access_key_id`.
    #[serde(skip)]
    pub(super) link_created_at: Option<Timestamp>,
    /// The stored id of the custom key with which this role session, or its chain of roles, was started.
    /// The session is valid only as long as that key. Encoded after `link_created_at`.
    #[serde(skip)]
    pub bound_key_id: Option<AccessKeyId>,
    /// The earlier time, if the token was issued during a jump of the clock. Encoded after `bound_key_id`.
    #[serde(skip)]
    pub(super) issued_in_jump_at: Option<Timestamp>,
    /// The index's [unguarded time](session_revocation::latest_unguarded_time) when the token was issued, if that was
    /// in the future. Encoded last.
    #[serde(skip)]
    pub(super) unguarded_time: Option<Timestamp>,
}

/// The credentials with which a role is assumed.
#[derive(Clone, Copy)]
pub struct AssumeRoleCredentials<'s> {
    pub key: &'s AccessKeyId,
    /// The session that makes the request, if it is made with temporary credentials that were obtained with `key`.
    pub session: Option<&'s Session>,
}

/// The identity whose permissions a session has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionHolder {
    /// The owner of this access key, for as long as the key is valid.
    Key(AccessKeyId),
    Role {
        name: String,
        id: String,
        session_name: String,
    },
    /// The owner of this access key, acting under another name.
    Federated {
        key: AccessKeyId,
        name: String,
    },
}

/// New temporary credentials.
pub struct IssuedCredentials {
    pub session: Session,
    pub secret: String,
    pub token: String,
}

/// Decodes the next field of a token if it is present, and otherwise returns the field's default.
fn decode_if_present<T: Default + DeserializeOwned>(is_present: bool, bytes: &[u8]) -> Option<(T, &[u8])> {
    if is_present { postcard::take_from_bytes(bytes).ok() } else { Some((T::default(), bytes)) }
}

impl Session {
    /// Creates a session that has all of its holder's permissions, and none of the optional fields.
    fn new(account: AccountId, key: AccessKeyId, expires_at: Timestamp, holder: SessionHolder) -> Self {
        let attributes = SessionAttributes::default();
        let purpose = SessionPurpose::General;
        Self {
            account,
            access_key_id: key,
            expires_at,
            holder,
            policy: None,
            web_identity: None,
            issued_at: None,
            attributes,
            purpose,
            audit_subject: None,
            parent_session_key_id: None,
            source_access_key_id: None,
            link_created_at: None,
            bound_key_id: None,
            issued_in_jump_at: None,
            unguarded_time: None,
        }
    }

    /// Decrypts a token. Returns `None` if it is malformed or was not encrypted with this key.
    pub fn from_token(token: &str, token_key: &CellKey) -> Option<Self> {
        let encoded_token = Some(token).filter(|token| token.len() <= SESSION_TOKEN_CHARACTERS_MAX)?;
        let bytes = token_key.decrypt_bytes(&BASE64.decode(encoded_token).ok()?, ASSOCIATED_DATA).ok()?;
        let (format, bytes) = bytes.split_first()?;
        let (session, rest) = postcard::take_from_bytes::<Self>(bytes).ok()?;
        let ((policy, web_identity), rest) = match *format {
            FORMAT_BASIC => return Some(session),
            FORMAT_WITH_POLICY => {
                return Some(Self { policy: Some(String::from_utf8(rest.to_vec()).ok()?), ..session });
            }
            FORMAT_WITH_WEB_IDENTITY..=FORMAT_WITH_PURPOSE => postcard::take_from_bytes(rest).ok()?,
            _ => return None,
        };

        let (issued_at, rest) = decode_if_present(!rest.is_empty(), rest)?;
        let (attributes, rest) = decode_if_present(*format >= FORMAT_WITH_ATTRIBUTES, rest)?;
        let (purpose, rest) = decode_if_present(*format >= FORMAT_WITH_PURPOSE, rest)?;
        let (audit_subject, rest) = decode_if_present(!rest.is_empty(), rest)?;
        let (parent_session_key_id, rest) = decode_if_present(!rest.is_empty(), rest)?;
        let (source_access_key_id, rest) = decode_if_present(!rest.is_empty(), rest)?;
        let (link_created_at, rest) = decode_if_present(!rest.is_empty(), rest)?;
        let (bound_key_id, rest) = decode_if_present(!rest.is_empty(), rest)?;
        let (issued_in_jump_at, rest) = decode_if_present(!rest.is_empty(), rest)?;
        let (unguarded_time, _) = decode_if_present(!rest.is_empty(), rest)?;
        Some(Self {
            policy,
            web_identity,
            issued_at,
            attributes,
            purpose,
            audit_subject,
            parent_session_key_id,
            source_access_key_id,
            link_created_at,
            bound_key_id,
            issued_in_jump_at,
            unguarded_time,
            ..session
        })
    }

    /// Returns when the token was issued. Tokens of older builds do not record this, so the earliest possible time is
    /// returned for them. A revocation of all sessions issued before some time then cannot miss such a token.
    pub fn issued_at(&self) -> Timestamp {
        let max_seconds = match self.holder {
            SessionHolder::Role { .. } => SESSION_SECONDS_MAX,
            SessionHolder::Key(_) | SessionHolder::Federated { .. } => USER_SESSION_SECONDS_MAX,
        };
        self.issued_at.unwrap_or(Timestamp(self.expires_at.0.saturating_sub(u64::from(max_seconds) * 1_000)))
    }

    /// Whether the session was revoked, or its role was deleted after it was issued, even if the role has been restored
    /// since.
    pub fn is_revoked(&self, view: &IndexView) -> Result<bool, OpError> {
        let load_restriction_state =
            |restriction| restrictions::load_restriction_state(view.reader(), self.account, &restriction);

        // A session with a wrong date would work again on that date, whatever has been revoked in between.
        if let Some(time) = self.issued_in_jump_at
            && dates::was_set_back_since(view.reader(), time)?
        {
            return Ok(true);
        }

        let revocable_since = self.unguarded_time.unwrap_or(self.issued_at());
        if session_revocation::may_have_dropped(view.reader(), self.account, revocable_since)? {
            return Ok(true);
        }

        for (issuer, issued_at) in self.issuing_principals() {
            if session_revocation::is_revoked(view.reader(), self.account, issuer, issued_at)? {
                return Ok(true);
            }
        }

        if let SessionHolder::Role { id, .. } = &self.holder
            && session_revocation::revoked_until(
                view.reader(),
                self.account,
                &Restriction::RevokedRoleSessions(id.clone()),
            )? >= Some(self.issued_at())
        {
            return Ok(true);
        }

        if let Some(parent) = &self.parent_session_key_id
            && matches!(self.purpose, SessionPurpose::ShareLink { .. })
            && load_restriction_state(Restriction::RevokedShareLinks(parent.clone()))?.is_some()
        {
            return Ok(true);
        }

        // A share link normally stays valid after the session that created it signs out. It is revoked only if it was
        // created after the sign-out. That can happen after a failover, if the sign-out had not reached the account's
        // new cell.
        if let Some((parent, link_created_at)) = self.parent_session_key_id.as_ref().zip(self.link_created_at)
            && load_restriction_state(Restriction::RevokedSession(parent.clone()))?
                .is_some_and(|sign_out| sign_out.imposed_at < link_created_at)
        {
            return Ok(true);
        }

        Ok(load_restriction_state(Restriction::RevokedSession(self.access_key_id.clone()))?.is_some())
    }

    /// Returns each principal whose permissions were used to issue these credentials, with the time of that use. A
    /// recovery can reveal that a principal had already lost its access at that time, in which case the session is
    /// invalid.
    fn issuing_principals(&self) -> Vec<(&str, Timestamp)> {
        let issued_at = self.issued_at();
        match &self.holder {
            SessionHolder::Role { id, .. } => {
                let mut issuing_principals = vec![(id.as_str(), issued_at), (self.source_credentials_id(), issued_at)];
                issuing_principals.extend(
                    self.parent_session_key_id.as_ref().map(|_| (session_revocation::USER_SESSIONS_ISSUER, issued_at)),
                );
                issuing_principals.extend(
                    self.link_created_at
                        .map(|link_created_at| (session_revocation::ROLE_SHARE_LINKS_ISSUER, link_created_at)),
                );
                issuing_principals
            }
            SessionHolder::Key(_) if !matches!(self.purpose, SessionPurpose::ShareLink { .. }) => Vec::new(),
            SessionHolder::Key(key) | SessionHolder::Federated { key, .. } => {
                [issued_at].into_iter().chain(self.link_created_at).map(|timestamp| (key.as_str(), timestamp)).collect()
            }
        }
    }

    /// Identifies the credentials that assumed the session's role. This is an access key id if one is recorded.
    /// Otherwise it is a placeholder that stands for all web identities, or for all sessions that another role session
    /// created.
    fn source_credentials_id(&self) -> &str {
        match (&self.source_access_key_id, &self.web_identity) {
            (Some(key), _) => key.as_str(),
            (None, Some(_)) => restrictions::WEB_IDENTITY_SESSIONS,
            (None, None) => restrictions::CHAINED_ROLE_SESSIONS,
        }
    }

    fn to_token(&self, token_key: &CellKey, rng: &Rng) -> String {
        let has_jump_times = self.issued_in_jump_at.is_some() || self.unguarded_time.is_some();
        let has_last_fields = self.bound_key_id.is_some() || has_jump_times;
        let encode_base = |format| append_unversioned(self, vec![format]);
        let mut bytes = match (&self.policy, &self.web_identity) {
            policy_and_web_identity if self.purpose != SessionPurpose::General => {
                let fields = (policy_and_web_identity, self.issued_at, &self.attributes, &self.purpose);
                append_unversioned(&fields, encode_base(FORMAT_WITH_PURPOSE))
            }
            policy_and_web_identity if self.attributes != SessionAttributes::default() => append_unversioned(
                &(policy_and_web_identity, self.issued_at, &self.attributes),
                encode_base(FORMAT_WITH_ATTRIBUTES),
            ),
            policy_and_web_identity
                if self.issued_at.is_some()
                    || self.audit_subject.is_some()
                    || self.parent_session_key_id.is_some()
                    || self.source_access_key_id.is_some()
                    || has_last_fields =>
            {
                append_unversioned(&(policy_and_web_identity, self.issued_at), encode_base(FORMAT_WITH_WEB_IDENTITY))
            }
            (None, None) => encode_base(FORMAT_BASIC),
            (Some(policy), None) => [encode_base(FORMAT_WITH_POLICY).as_slice(), policy.as_bytes()].concat(),
            policy_and_web_identity => {
                append_unversioned(&policy_and_web_identity, encode_base(FORMAT_WITH_WEB_IDENTITY))
            }
        };

        if self.link_created_at.is_some() || has_last_fields {
            let fields =
                (&self.audit_subject, &self.parent_session_key_id, &self.source_access_key_id, self.link_created_at);
            bytes = append_unversioned(&fields, bytes);
            if has_last_fields {
                bytes = append_unversioned(&self.bound_key_id, bytes);
            }
            if has_jump_times {
                bytes = append_unversioned(&(self.issued_in_jump_at, self.unguarded_time), bytes);
            }
        } else if self.source_access_key_id.is_some() {
            bytes = append_unversioned(
                &(&self.audit_subject, &self.parent_session_key_id, &self.source_access_key_id),
                bytes,
            );
        } else if self.parent_session_key_id.is_some() {
            bytes = append_unversioned(&(&self.audit_subject, &self.parent_session_key_id), bytes);
        } else if self.audit_subject.is_some() {
            bytes = append_unversioned(&self.audit_subject, bytes);
        }

        BASE64.encode(token_key.encrypt_bytes(rng, &bytes, ASSOCIATED_DATA))
    }
}

/// Fuzz target: parses the input as a token, which must fail, and then as the decrypted content of a token, which must
/// round-trip if it is valid.
#[cfg(any(test, fuzzing))]
pub fn fuzz(input: &[u8]) {
    let key = CellKey::new([1; 32]);
    let rng = Rng::from_seed(1);
    assert!(
        std::str::from_utf8(input).ok().and_then(|token| Session::from_token(token, &key)).is_none(),
        "a forged token"
    );
    if let Some(session) = Session::from_token(&BASE64.encode(key.encrypt_bytes(&rng, input, ASSOCIATED_DATA)), &key) {
        assert_eq!(Session::from_token(&session.to_token(&key, &rng), &key), Some(session));
    }
}

impl IdentityEdit<'_> {
    /// Revokes a session or share link. Signing out needs no permission, so sign-outs may use only half of the
    /// account's revocation quota, which leaves capacity for explicit revocations.
    ///
    /// # Errors
    /// Fails with `Invalid` unless `key` could belong to temporary credentials of the account.
    pub fn revoke_session(&mut self, key: &str, is_sign_out: bool) -> Result<(), OpError> {
        let invalid = || IdentityError::Invalid("AccessKeyId does not belong to a session of this account.".into());
        let key = key
            .parse::<AccessKeyId>()
            .ok()
            .filter(|key| key.embedded_account_id() == Some(self.account))
            .ok_or_else(invalid)?;
        if self.view.credential(&key)?.is_some() {
            return Err(invalid().into());
        }

        let max = if is_sign_out { REVOKED_SESSIONS_MAX / 2 } else { REVOKED_SESSIONS_MAX };
        if restrictions::load(self.view.reader(), self.account)?.revoked_session_count(self.now) >= max {
            return Err(IdentityError::LimitExceeded { quota: "RevokedSessions", max }.into());
        }
        let make_change = if is_sign_out {
            AccountConfigChange::RevokeSession
        } else {
            AccountConfigChange::RevokeSessionAndShareLinks
        };
        self.changes.push(make_change(key));
        Ok(())
    }

    /// Creates a session that starts now. Pass it to [`Self::issue_credentials`] to obtain its credentials.
    ///
    /// # Errors
    /// Fails with `Invalid` if `seconds` is outside the allowed range.
    pub fn new_session(
        &self,
        holder: SessionHolder,
        seconds: u32,
        allowed_seconds: RangeInclusive<u32>,
    ) -> Result<Session, OpError> {
        if !allowed_seconds.contains(&seconds) {
            let (min, max) = allowed_seconds.into_inner();
            let message = format!("DurationSeconds is {seconds} and must be from {min} to {max}.");
            return Err(IdentityError::Invalid(message).into());
        }

        let key = AccessKeyId::for_user(self.account, self.rng.u64());
        let expires_at = self.now.plus(Duration::from_secs(seconds.into()));
        Ok(Session { issued_at: Some(self.now), ..Session::new(self.account, key, expires_at, holder) })
    }

    /// Issues temporary credentials, which expire no later than the caller's custom key. Nothing is stored.
    ///
    /// # Errors
    /// Fails with `Invalid` if the token is too long.
    pub fn issue_credentials(&self, mut session: Session, cell_key: &CellKey) -> Result<IssuedCredentials, OpError> {
        session.expires_at = self.limit_to_caller_expiry(Some(session.expires_at)).unwrap_or(session.expires_at);
        session.issued_in_jump_at = self.earlier_time;
        let unguarded_time = session_revocation::latest_unguarded_time(self.view.reader())?;
        session.unguarded_time =
            bulkhead_model::clock::is_far_ahead(unguarded_time, self.now).then_some(unguarded_time);
        match session.holder {
            SessionHolder::Key(_) => {}
            SessionHolder::Federated { .. } => self.reject_if_key_policy("create federated users")?,
            SessionHolder::Role { .. } => {
                self.reject_if_key_policy("assume roles")?;
                session.bound_key_id = self.bound_key.map(|key| key.stored_id.clone());
            }
        }

        // Encrypt with the account's secret instead of the cell key, so that the session stays valid when the account
        // moves to another cell.
        let session_key = cell_key.session_key(self.view.reader(), self.account)?;
        let token = session.to_token(&session_key, self.rng);

        if token.len() > SESSION_TOKEN_CHARACTERS_MAX {
            let message = "The combined size of the session policy, the session tags and the identity token's claims \
                is too large.";
            return Err(IdentityError::Invalid(message.into()).into());
        }

        Ok(IssuedCredentials { secret: session_key.derive_user_key_secret(&session.access_key_id), session, token })
    }

    fn check_and_record_session_policy(&mut self, policy: &str) -> Result<(), OpError> {
        check_session_policy(policy, self.data_format)?;
        self.record_session_policy(policy)
    }

    /// If the policy of a session or custom key has conditions on tags or key aliases, records that the account uses
    /// such policies. Changing a tag or alias can then take access away, so from then on such changes are recorded as
    /// restrictions, which a restore cannot undo.
    pub(super) fn record_session_policy(&mut self, policy: &str) -> Result<(), OpError> {
        for restriction in restrictions::request_restrictions::for_session_issued(policy) {
            if restrictions::load_restriction_state(self.view.reader(), self.account, &restriction)?.is_none() {
                self.changes.push(AccountConfigChange::AddRestrictions(vec![restriction]));
            }
        }
        Ok(())
    }

    /// Issues credentials for a federated user, who may perform only actions that both `policy` and the policies of the
    /// key's owner allow. Without a policy, the user has no permissions.
    ///
    /// # Errors
    /// Fails with `Invalid` or `MalformedPolicy`.
    pub fn issue_federated_session(
        &mut self,
        key: &AccessKeyId,
        name: &str,
        (policy, attributes): (Option<&str>, &SessionAttributes),
        seconds: u32,
        cell_key: &CellKey,
    ) -> Result<IssuedCredentials, OpError> {
        policy.map_or(Ok(()), |policy| self.check_and_record_session_policy(policy))?;
        let holder = SessionHolder::Federated { key: key.clone(), name: name.to_owned() };
        let policy = policy.unwrap_or(NO_PERMISSIONS_POLICY).to_owned();
        let session = self.new_session(holder, seconds, SESSION_SECONDS_MIN..=USER_SESSION_SECONDS_MAX)?;
        self.issue_credentials(Session { policy: Some(policy), attributes: attributes.clone(), ..session }, cell_key)
    }

    /// Issues a role session, limited by the session policy if there is one. The caller must already be authorised to
    /// assume the role.
    ///
    /// # Errors
    /// Fails with `NoSuchEntity`, `Invalid` or `MalformedPolicy`.
    pub fn assume_role(
        &mut self,
        role: &str,
        (session_name, audit_subject): (&str, Option<&str>),
        (policy, web_identity, attributes): (Option<&str>, Option<&WebIdentity>, &SessionAttributes),
        source_credentials: Option<AssumeRoleCredentials<'_>>,
        seconds: u32,
        cell_key: &CellKey,
    ) -> Result<IssuedCredentials, OpError> {
        super::check_name("roleSessionName", session_name, 64)?;
        if session_name.len() < 2 {
            return Err(IdentityError::Invalid("RoleSessionName must have at least 2 characters.".into()).into());
        }

        policy.map_or(Ok(()), |policy| self.check_and_record_session_policy(policy))?;
        let role = self.identity(IdentityKind::Role, role)?;
        let max = role.role.as_ref().map_or(SESSION_SECONDS_MAX, |role| role.session_seconds_max);
        let holder = SessionHolder::Role { name: role.name, id: role.id, session_name: session_name.to_owned() };

        let session = Session {
            policy: policy.map(str::to_owned),
            web_identity: web_identity.map(WebIdentity::with_only_session_claims),
            attributes: attributes.clone(),
            audit_subject: audit_subject.map(str::to_owned),
            parent_session_key_id: source_credentials.and_then(|source| Some(source.session?.access_key_id.clone())),
            source_access_key_id: source_credentials.map(|source| source.key.clone()),
            ..self.new_session(holder, seconds, SESSION_SECONDS_MIN..=max)?
        };

        self.issue_credentials(session, cell_key)
    }
}

/// # Errors
/// Fails with `Invalid` or `MalformedPolicy`.
fn check_session_policy(policy: &str, data_format: u8) -> Result<(), OpError> {
    check_identity_policy(policy, data_format)?;
    if policy.len() > SESSION_POLICY_BYTES_MAX {
        let len = policy.len();
        let max = SESSION_POLICY_BYTES_MAX;
        return Err(IdentityError::Invalid(format!("Policy is {len} bytes long, but the maximum is {max}.")).into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identities::special_sessions::SharedObject;

    #[test]
    fn new_token_fields_follow_those_that_older_builds_read() {
        let cell_key = CellKey::new([7; 32]);
        let rng = Rng::from_seed(1);
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        let holder = SessionHolder::Role { name: "r".into(), id: "i".into(), session_name: "s".into() };
        let key = AccessKeyId::for_user(account, 5);
        let expires_at = Timestamp(43_200_002);
        let legacy_session = Session::new(account, key, expires_at, holder);
        let with_issue_time = Session { issued_at: Some(Timestamp(9)), ..legacy_session.clone() };

        let attributes = SessionAttributes {
            tags: vec![("k".into(), "v".into())],
            transitive_keys: vec!["k".into()],
            source_identity: Some("s".into()),
        };

        let tagged = Session { attributes, ..with_issue_time.clone() };
        let share_link_purpose = SessionPurpose::ShareLink(SharedObject::new("bkt", "k", Some("null")).expect("valid"));
        for (session, issued_at_ms, format, suffix) in [
            (legacy_session, 2, 1, &b""[..]),
            (Session { audit_subject: Some("p".into()), ..with_issue_time.clone() }, 9, 3, b"\0\0\x01\x09\x01\x01p"),
            (
                Session { purpose: SessionPurpose::ConsoleSignIn, ..with_issue_time.clone() },
                9,
                5,
                b"\0\0\x01\x09\0\0\0\x01",
            ),
            (
                Session { purpose: share_link_purpose, ..with_issue_time.clone() },
                9,
                5,
                b"\0\0\x01\x09\0\0\0\x02\x03bkt\x01k\x01\x04null",
            ),
            (
                Session { bound_key_id: "key".parse().ok(), ..with_issue_time.clone() },
                9,
                3,
                b"\0\0\x01\x09\0\0\0\0\x01\x03key",
            ),
            (
                Session { issued_in_jump_at: Some(Timestamp(7)), ..with_issue_time.clone() },
                9,
                3,
                b"\0\0\x01\x09\0\0\0\0\0\x01\x07\0",
            ),
            (
                Session { unguarded_time: Some(Timestamp(7)), ..with_issue_time.clone() },
                9,
                3,
                b"\0\0\x01\x09\0\0\0\0\0\0\x01\x07",
            ),
            (with_issue_time, 9, 3, b"\0\0\x01\x09"),
            (tagged, 9, 4, b"\0\0\x01\x09\x01\x01k\x01v\x01\x01k\x01\x01s"),
        ] {
            let token = session.to_token(&cell_key, &rng);
            let bytes =
                cell_key.decrypt_bytes(&BASE64.decode(&token).expect("base64"), ASSOCIATED_DATA).expect("of this cell");
            let prefix = append_unversioned(&session, vec![format]);
            assert_eq!(bytes[..], [&prefix[..], suffix].concat());
            assert_eq!(session.issued_at(), Timestamp(issued_at_ms));
            assert_eq!(Session::from_token(&token, &cell_key), Some(session));
        }
    }

    #[test]
    fn only_tokens_encrypted_by_the_cell_are_accepted() {
        let cell_key = CellKey::new([7; 32]);
        let rng = Rng::from_seed(1);
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        let key = AccessKeyId::for_user(account, 5);
        let holder = SessionHolder::Key(key.clone());
        let expires_at = Timestamp(9);
        let session = Session::new(account, key, expires_at, holder);
        let bytes = append_unversioned(&session, vec![FORMAT_BASIC]);
        let token = |cell_key: &CellKey, bytes: &[u8], associated_data: &[u8]| {
            BASE64.encode(cell_key.encrypt_bytes(&rng, bytes, associated_data))
        };
        assert_eq!(Session::from_token(&token(&cell_key, &bytes, ASSOCIATED_DATA), &cell_key), Some(session.clone()));

        let web_identity =
            Some(WebIdentity { provider_arn: "p".into(), claims: vec![("sub".into(), vec!["s".into()])] });
        for (policy, web_identity) in
            [(Some("{}".to_owned()), None), (None, web_identity.clone()), (Some("{}".to_owned()), web_identity)]
        {
            let extended_session = Session { policy, web_identity, ..session.clone() };
            assert_eq!(
                Session::from_token(&extended_session.to_token(&cell_key, &rng), &cell_key),
                Some(extended_session)
            );
        }

        let future_format = [&[FORMAT_WITH_PURPOSE + 1], &bytes[1..]].concat();
        for invalid_token in [
            token(&CellKey::new([8; 32]), &bytes, ASSOCIATED_DATA),
            token(&cell_key, &bytes, b"another use"),
            token(&cell_key, &future_format, ASSOCIATED_DATA),
            "A".repeat(SESSION_TOKEN_CHARACTERS_MAX + 4),
            "not base64".into(),
        ] {
            assert_eq!(Session::from_token(&invalid_token, &cell_key), None, "{invalid_token}");
        }
    }
}
