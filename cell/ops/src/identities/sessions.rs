//! Temporary credentials. The session token says for whom they are and until when, encrypted with the cell's key, so any node of the cell can
//! check it and none has to remember it.

use super::{Edit, IdentityError, attributes::SessionTags, policies::check_document, purpose::Purpose};
use crate::OpError;
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bulkhead_cell_index::{
    format::{V14, V15},
    identity::{IdentityChange, IdentityKind},
    restrictions::{self, undue},
    seal::CellKey,
    view::IndexView,
};
use bulkhead_cell_limits::{
    REVOKED_SESSIONS_MAX, SESSION_POLICY_BYTES_MAX, SESSION_SECONDS_MAX, SESSION_SECONDS_MIN,
    SESSION_TOKEN_CHARACTERS_MAX, USER_SESSION_SECONDS_MAX,
};
use bulkhead_model::{AccessKeyId, AccountId, Timestamp, restrictions::Subject};
use bulkhead_policy::WebIdentity;
use bulkhead_service::env::Rng;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{ops::RangeInclusive, time::Duration};

/// The first byte of a token. Another form of [`Session`] gets another number.
const FORMAT: u8 = 1;
/// The first byte of a token that has a policy behind the session. Versions that do not know such policies refuse it.
const FORMAT_WITH_POLICY: u8 = 2;
/// The first byte of a token that has the policy, if there is one, and the web identity behind the session. The issue time may follow, which
/// older builds ignore.
const FORMAT_WITH_WEB_IDENTITY: u8 = 3;
/// The same with session tags at the end. Older builds refuse such a token, because they would ignore its tags.
const FORMAT_WITH_TAGS: u8 = 4;
/// The same with a [`Purpose`] after the tags. Older builds refuse such a token, because they would not enforce it.
const FORMAT_WITH_PURPOSE: u8 = 5;
/// Keeps a token from being taken for something else that the cell has encrypted.
const BOUND: &[u8] = b"session token";
/// The policy of a federated user without one. It allows what nobody can be denied.
const NOTHING: &str = r#"{"Statement":{"Effect":"Allow","Action":"sts:GetCallerIdentity","Resource":"*"}}"#;

/// The content of a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    pub account: AccountId,
    /// The access key id that belongs to the token.
    pub key: AccessKeyId,
    pub expires: Timestamp,
    pub holder: Holder,
    /// The session may do only what this policy allows too.
    #[serde(skip)]
    pub policy: Option<String>,
    /// Who has assumed the role with the token of an identity provider.
    #[serde(skip)]
    pub web: Option<WebIdentity>,
    /// `None` in tokens of older builds.
    #[serde(skip)]
    pub(super) issued: Option<Timestamp>,
    #[serde(skip)]
    pub tags: SessionTags,
    #[serde(skip)]
    pub purpose: Purpose,
    /// The [`WebIdentity::person`] who began this session or its chain of roles. Older builds ignore it.
    #[serde(skip)]
    pub person: Option<String>,
    /// The session that has created this share link or assumed this role. Encoded after `person`.
    #[serde(skip)]
    pub(super) parent: Option<AccessKeyId>,
    /// The access key that has assumed the role. Encoded after `parent`.
    #[serde(skip)]
    pub(super) source_key: Option<AccessKeyId>,
    /// When a session created this share link, which inherits `issued`. Encoded last.
    #[serde(skip)]
    pub(super) shared_at: Option<Timestamp>,
}

/// The permanent access key with which a role is assumed.
#[derive(Clone, Copy)]
pub struct RoleSource<'s> {
    pub key: &'s AccessKeyId,
    /// The session that acts for the key, if any.
    pub session: Option<&'s Session>,
}

/// Whose rights the session has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Holder {
    /// Those of whoever holds this access key, as long as it is valid.
    Key(AccessKeyId),
    Role {
        name: String,
        id: String,
        session: String,
    },
    /// Those that the holder of this access key has, under another name.
    Federated {
        key: AccessKeyId,
        name: String,
    },
}

/// New temporary credentials.
pub struct NewSession {
    pub session: Session,
    pub secret: String,
    pub token: String,
}

/// Decodes the next field of a token if it is present, and otherwise returns the field's default.
fn take_if<T: Default + DeserializeOwned>(is_present: bool, bytes: &[u8]) -> Option<(T, &[u8])> {
    if is_present { postcard::take_from_bytes(bytes).ok() } else { Some((T::default(), bytes)) }
}

impl Session {
    /// A session with all of its holder's permissions and no attributes.
    fn new(account: AccountId, key: AccessKeyId, expires: Timestamp, holder: Holder) -> Self {
        let tags = SessionTags::default();
        let purpose = Purpose::General;
        Self {
            account,
            key,
            expires,
            holder,
            policy: None,
            web: None,
            issued: None,
            tags,
            purpose,
            person: None,
            parent: None,
            source_key: None,
            shared_at: None,
        }
    }

    /// The session of a token; `None` if this key has not sealed it.
    pub fn open(token: &str, cell_key: &CellKey) -> Option<Self> {
        let sealed = Some(token).filter(|token| token.len() <= SESSION_TOKEN_CHARACTERS_MAX)?;
        let bytes = cell_key.open_bytes(&BASE64.decode(sealed).ok()?, BOUND).ok()?;
        let (format, bytes) = bytes.split_first()?;
        let (session, rest) = postcard::take_from_bytes::<Self>(bytes).ok()?;
        let ((policy, web), rest) = match *format {
            FORMAT => return Some(session),
            FORMAT_WITH_POLICY => {
                return Some(Self { policy: Some(String::from_utf8(rest.to_vec()).ok()?), ..session });
            }
            FORMAT_WITH_WEB_IDENTITY..=FORMAT_WITH_PURPOSE => postcard::take_from_bytes(rest).ok()?,
            _ => return None,
        };
        let (issued, rest) = take_if(!rest.is_empty(), rest)?;
        let (tags, rest) = take_if(*format >= FORMAT_WITH_TAGS, rest)?;
        let (purpose, rest) = take_if(*format >= FORMAT_WITH_PURPOSE, rest)?;
        let (person, rest) = take_if(!rest.is_empty(), rest)?;
        let (parent, rest) = take_if(!rest.is_empty(), rest)?;
        let (source_key, rest) = take_if(!rest.is_empty(), rest)?;
        let (shared_at, _) = take_if(!rest.is_empty(), rest)?;
        Some(Self { policy, web, issued, tags, purpose, person, parent, source_key, shared_at, ..session })
    }

    /// When the token was issued. For a token of an older build this is the earliest possible time, so that revoking older sessions covers it.
    pub fn issued(&self) -> Timestamp {
        let longest = match self.holder {
            Holder::Role { .. } => SESSION_SECONDS_MAX,
            Holder::Key(_) | Holder::Federated { .. } => USER_SESSION_SECONDS_MAX,
        };
        self.issued.unwrap_or(Timestamp(self.expires.0.saturating_sub(u64::from(longest) * 1_000)))
    }

    /// Whether the session was revoked, or its role was deleted since, even if the role has been brought back.
    pub fn is_revoked(&self, view: &IndexView) -> Result<bool, OpError> {
        let entry = |subject| restrictions::entry(view.reader(), self.account, &subject);
        for (issuer, issued) in self.issuers() {
            if undue::is_ended(view.reader(), self.account, issuer, issued)? {
                return Ok(true);
            }
        }
        if let Holder::Role { id, .. } = &self.holder
            && entry(Subject::RoleSessions(id.clone()))?.is_some_and(|entry| self.issued() <= entry.imposed)
        {
            return Ok(true);
        }
        if let Some(parent) = &self.parent
            && matches!(self.purpose, Purpose::Share { .. })
            && entry(Subject::Links(parent.clone()))?.is_some()
        {
            return Ok(true);
        }
        // A link outlives a sign-out, unless a cell that lacked the sign-out created it afterwards.
        if let Some((parent, shared_at)) = self.parent.as_ref().zip(self.shared_at)
            && entry(Subject::Session(parent.clone()))?.is_some_and(|sign_out| sign_out.imposed < shared_at)
        {
            return Ok(true);
        }
        Ok(entry(Subject::Session(self.key.clone()))?.is_some())
    }

    /// Whose permissions these credentials needed in order to be issued, and when.
    fn issuers(&self) -> Vec<(&str, Timestamp)> {
        let issued = self.issued();
        match &self.holder {
            Holder::Role { id, .. } => {
                let mut issuers = vec![(id.as_str(), issued), (self.source(), issued)];
                issuers.extend(self.parent.as_ref().map(|_| (undue::USER_SESSIONS, issued)));
                issuers.extend(self.shared_at.map(|at| (undue::LINKS_OF_ROLES, at)));
                issuers
            }
            Holder::Key(_) if !matches!(self.purpose, Purpose::Share { .. }) => Vec::new(),
            Holder::Key(key) | Holder::Federated { key, .. } => {
                [issued].into_iter().chain(self.shared_at).map(|at| (key.as_str(), at)).collect()
            }
        }
    }

    /// The credentials that have assumed the session's role.
    fn source(&self) -> &str {
        match (&self.source_key, &self.web) {
            (Some(key), _) => key.as_str(),
            (None, Some(_)) => restrictions::WEB_SESSIONS,
            (None, None) => restrictions::CHAINED_SESSIONS,
        }
    }

    fn seal(&self, cell_key: &CellKey, rng: &Rng) -> String {
        let known = "plain data, and a vector takes all of it";
        let begun = |format| postcard::to_extend(self, vec![format]).expect(known);
        let mut bytes = match (&self.policy, &self.web) {
            more if self.purpose != Purpose::General => {
                let fields = (more, self.issued, &self.tags, &self.purpose);
                postcard::to_extend(&fields, begun(FORMAT_WITH_PURPOSE)).expect(known)
            }
            more if self.tags != SessionTags::default() => {
                postcard::to_extend(&(more, self.issued, &self.tags), begun(FORMAT_WITH_TAGS)).expect(known)
            }
            more if self.issued.is_some()
                || self.person.is_some()
                || self.parent.is_some()
                || self.source_key.is_some() =>
            {
                postcard::to_extend(&(more, self.issued), begun(FORMAT_WITH_WEB_IDENTITY)).expect(known)
            }
            (None, None) => begun(FORMAT),
            (Some(policy), None) => [begun(FORMAT_WITH_POLICY).as_slice(), policy.as_bytes()].concat(),
            more => postcard::to_extend(&more, begun(FORMAT_WITH_WEB_IDENTITY)).expect(known),
        };
        if self.shared_at.is_some() {
            let fields = (&self.person, &self.parent, &self.source_key, self.shared_at);
            bytes = postcard::to_extend(&fields, bytes).expect(known);
        } else if self.source_key.is_some() {
            bytes = postcard::to_extend(&(&self.person, &self.parent, &self.source_key), bytes).expect(known);
        } else if self.parent.is_some() {
            bytes = postcard::to_extend(&(&self.person, &self.parent), bytes).expect(known);
        } else if self.person.is_some() {
            bytes = postcard::to_extend(&self.person, bytes).expect(known);
        }
        BASE64.encode(cell_key.seal_bytes(rng, &bytes, BOUND))
    }
}

/// Fuzz target: a token, and what is in one, which only the cell's key can make.
#[cfg(any(test, fuzzing))]
pub fn fuzz(input: &[u8]) {
    let key = CellKey::new([1; 32]);
    let rng = Rng::from_seed(1);
    assert!(std::str::from_utf8(input).ok().and_then(|token| Session::open(token, &key)).is_none(), "a forged token");
    if let Some(session) = Session::open(&BASE64.encode(key.seal_bytes(&rng, input, BOUND)), &key) {
        assert_eq!(Session::open(&session.seal(&key, &rng), &key), Some(session));
    }
}

impl Edit<'_> {
    /// Revokes a session or share link. Signing out needs no permission, so it leaves room for other revocations.
    ///
    /// # Errors
    /// `Invalid` unless `key` could belong to temporary credentials of the account.
    pub fn revoke_session(&mut self, key: &str, is_sign_out: bool) -> Result<(), OpError> {
        if self.format < V15 {
            return Err(OpError::NotUpgraded("Revoking a session"));
        }
        let invalid = || IdentityError::Invalid("AccessKeyId does not belong to a session of this account.".into());
        let key =
            key.parse::<AccessKeyId>().ok().filter(|key| key.account() == Some(self.account)).ok_or_else(invalid)?;
        if self.view.credential(&key)?.is_some() {
            return Err(invalid().into());
        }

        let max = if is_sign_out { REVOKED_SESSIONS_MAX / 2 } else { REVOKED_SESSIONS_MAX };
        if restrictions::of(self.view.reader(), self.account)?.revoked_sessions(self.time) >= max {
            return Err(IdentityError::LimitExceeded { what: "RevokedSessions", max }.into());
        }
        let change = if is_sign_out { IdentityChange::RevokeSession } else { IdentityChange::RevokeSessionAndLinks };
        self.changes.push(change(key));
        Ok(())
    }

    /// A session that begins now. Pass it to [`Self::issue`] to obtain its credentials.
    ///
    /// # Errors
    /// `Invalid` if `seconds` is outside the allowed range.
    pub fn new_session(&self, holder: Holder, seconds: u32, allowed: RangeInclusive<u32>) -> Result<Session, OpError> {
        if !allowed.contains(&seconds) {
            let (min, max) = allowed.into_inner();
            let message = format!("DurationSeconds is {seconds} and must be from {min} to {max}.");
            return Err(IdentityError::Invalid(message).into());
        }
        // Builds that cannot move accounts may not know the token format that has room for the time.
        let issued = self.moves_accounts.then_some(self.time);
        let key = AccessKeyId::of_user(self.account, self.rng.u64());
        let expires = self.time.plus(Duration::from_secs(seconds.into()));
        Ok(Session { issued, ..Session::new(self.account, key, expires, holder) })
    }

    /// Makes temporary credentials. Nothing is stored.
    ///
    /// # Errors
    /// `NotUpgraded` if some node might not be able to read the token; `Invalid` if the token is too long.
    pub fn issue(&self, session: Session, cell_key: &CellKey) -> Result<NewSession, OpError> {
        if session.tags != SessionTags::default() && self.format < V14 {
            return Err(OpError::NotUpgraded("A session with tags or a source identity"));
        }
        if session.purpose != Purpose::General && self.format < V14 {
            return Err(OpError::NotUpgraded("A sign-in session or share link"));
        }
        // With the account's secret the session stays valid when the account moves.
        let of_account = CellKey::new(cell_key.of_account(self.view.reader(), self.account)?);
        let cell_key = if self.moves_accounts { &of_account } else { cell_key };
        let token = session.seal(cell_key, self.rng);
        if token.len() > SESSION_TOKEN_CHARACTERS_MAX {
            let message = "The combined size of the session policy, the session tags and the identity token's claims is too large.";
            return Err(IdentityError::Invalid(message.into()).into());
        }
        Ok(NewSession { secret: cell_key.secret_of(&session.key), session, token })
    }

    /// The first policy that tests tags or aliases is recorded, so that their changes count as restrictions.
    fn accept_session_policy(&mut self, policy: &str) -> Result<(), OpError> {
        check_session_policy(policy, self.format)?;

        for subject in restrictions::requests::session_issued(policy) {
            if self.format >= V15 && restrictions::entry(self.view.reader(), self.account, &subject)?.is_none() {
                self.changes.push(IdentityChange::Restrict(vec![subject]));
            }
        }
        Ok(())
    }

    /// Credentials for somebody else, who may do only what both `policy` and the policies of the key's holder allow. Without a policy that is nothing.
    ///
    /// # Errors
    /// `Invalid`, `MalformedPolicy`
    pub fn federate(
        &mut self,
        key: &AccessKeyId,
        name: &str,
        (policy, tags): (Option<&str>, &SessionTags),
        seconds: u32,
        cell_key: &CellKey,
    ) -> Result<NewSession, OpError> {
        policy.map_or(Ok(()), |policy| self.accept_session_policy(policy))?;
        let holder = Holder::Federated { key: key.clone(), name: name.to_owned() };
        let policy = policy.unwrap_or(NOTHING).to_owned();
        let session = self.new_session(holder, seconds, SESSION_SECONDS_MIN..=USER_SESSION_SECONDS_MAX)?;
        self.issue(Session { policy: Some(policy), tags: tags.clone(), ..session }, cell_key)
    }

    /// A session of a role, limited by a policy if there is one. Whether the caller may assume the role is decided before.
    ///
    /// # Errors
    /// `NoSuchEntity`, `Invalid`, `MalformedPolicy`
    pub fn assume_role(
        &mut self,
        role: &str,
        (session, person): (&str, Option<&str>),
        (policy, web, tags): (Option<&str>, Option<&WebIdentity>, &SessionTags),
        source: Option<RoleSource<'_>>,
        seconds: u32,
        cell_key: &CellKey,
    ) -> Result<NewSession, OpError> {
        super::check_name("roleSessionName", session, 64)?;
        if session.len() < 2 {
            return Err(IdentityError::Invalid("RoleSessionName must have at least 2 characters.".into()).into());
        }
        policy.map_or(Ok(()), |policy| self.accept_session_policy(policy))?;
        let role = self.identity(IdentityKind::Role, role)?;
        let max = role.role.as_ref().map_or(SESSION_SECONDS_MAX, |role| role.session_seconds_max);
        let source = source.filter(|_| self.format >= V15);
        let holder = Holder::Role { name: role.name, id: role.id, session: session.to_owned() };
        let session = Session {
            policy: policy.map(str::to_owned),
            web: web.map(WebIdentity::of_session),
            tags: tags.clone(),
            person: person.filter(|_| self.format >= V14).map(str::to_owned),
            parent: source.and_then(|source| Some(source.session?.key.clone())),
            source_key: source.map(|source| source.key.clone()),
            ..self.new_session(holder, seconds, SESSION_SECONDS_MIN..=max)?
        };
        self.issue(session, cell_key)
    }
}

/// # Errors
/// `Invalid`, `MalformedPolicy`
fn check_session_policy(policy: &str, format: u8) -> Result<(), OpError> {
    check_document(policy, format)?;
    if policy.len() > SESSION_POLICY_BYTES_MAX {
        let found = policy.len();
        let max = SESSION_POLICY_BYTES_MAX;
        return Err(IdentityError::Invalid(format!("Policy is {found} bytes long, but the maximum is {max}.")).into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identities::purpose::SharedObject;

    #[test]
    fn the_issue_time_and_the_tags_follow_the_fields_that_older_builds_read() {
        let cell = CellKey::new([7; 32]);
        let rng = Rng::from_seed(1);
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        let holder = Holder::Role { name: "r".into(), id: "i".into(), session: "s".into() };
        let key = AccessKeyId::of_user(account, 5);
        let expires = Timestamp(43_200_002);
        let old = Session::new(account, key, expires, holder);
        let dated = Session { issued: Some(Timestamp(9)), ..old.clone() };
        let tags = SessionTags {
            tags: vec![("k".into(), "v".into())],
            transitive: vec!["k".into()],
            source_identity: Some("s".into()),
        };
        let tagged = Session { tags, ..dated.clone() };
        let share = Purpose::Share(SharedObject::new("bkt", "k", Some("null")).expect("valid"));
        for (session, issued, format, end) in [
            (old, 2, 1, &b""[..]),
            (Session { person: Some("p".into()), ..dated.clone() }, 9, 3, b"\0\0\x01\x09\x01\x01p"),
            (Session { purpose: Purpose::SignIn, ..dated.clone() }, 9, 5, b"\0\0\x01\x09\0\0\0\x01"),
            (Session { purpose: share, ..dated.clone() }, 9, 5, b"\0\0\x01\x09\0\0\0\x02\x03bkt\x01k\x01\x04null"),
            (dated, 9, 3, b"\0\0\x01\x09"),
            (tagged, 9, 4, b"\0\0\x01\x09\x01\x01k\x01v\x01\x01k\x01\x01s"),
        ] {
            let token = session.seal(&cell, &rng);
            let bytes = cell.open_bytes(&BASE64.decode(&token).expect("base64"), BOUND).expect("of this cell");
            let front = postcard::to_extend(&session, vec![format]).expect("plain data");
            assert_eq!(bytes[..], [&front[..], end].concat());
            assert_eq!(session.issued(), Timestamp(issued));
            assert_eq!(Session::open(&token, &cell), Some(session));
        }
    }

    #[test]
    fn only_a_token_of_the_cell_is_a_session() {
        let cell = CellKey::new([7; 32]);
        let rng = Rng::from_seed(1);
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        let key = AccessKeyId::of_user(account, 5);
        let holder = Holder::Key(key.clone());
        let expires = Timestamp(9);
        let session = Session::new(account, key, expires, holder);
        let bytes = postcard::to_extend(&session, vec![FORMAT]).expect("plain data");
        let token = |cell: &CellKey, bytes: &[u8], bound: &[u8]| BASE64.encode(cell.seal_bytes(&rng, bytes, bound));
        assert_eq!(Session::open(&token(&cell, &bytes, BOUND), &cell), Some(session.clone()));
        let web = Some(WebIdentity { provider: "p".into(), claims: vec![("sub".into(), vec!["s".into()])] });
        for (policy, web) in [(Some("{}".to_owned()), None), (None, web.clone()), (Some("{}".to_owned()), web)] {
            let limited = Session { policy, web, ..session.clone() };
            assert_eq!(Session::open(&limited.seal(&cell, &rng), &cell), Some(limited));
        }
        let newer = [&[FORMAT_WITH_PURPOSE + 1], &bytes[1..]].concat();
        for other in [
            token(&CellKey::new([8; 32]), &bytes, BOUND),
            token(&cell, &bytes, b"another use"),
            token(&cell, &newer, BOUND),
            "A".repeat(SESSION_TOKEN_CHARACTERS_MAX + 4),
            "not base64".into(),
        ] {
            assert_eq!(Session::open(&other, &cell), None, "{other}");
        }
    }
}
