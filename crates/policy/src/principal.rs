//! The caller of a request, and the principals of policy statements that are matched against it.

use crate::{condition_key::Key, web_identity::WebIdentity};
use bulkhead_model::AccountId;
use serde::{Deserialize, Serialize};
use std::{cell::OnceCell, sync::Arc};

/// The service principal of access log delivery.
pub const LOG_DELIVERY_PRINCIPAL: &str = "logging.s3.amazonaws.com";
/// The service principal of bucket replication, as it appears in a role's trust policy.
pub const REPLICATION_PRINCIPAL: &str = "s3.amazonaws.com";

/// A service that sends messages to queues and topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NotifyingService {
    S3,
    Sns,
}

impl NotifyingService {
    /// The name of the service principal.
    pub fn principal_name(self) -> &'static str {
        match self {
            Self::S3 => "s3.amazonaws.com",
            Self::Sns => "sns.amazonaws.com",
        }
    }
}

/// The caller that makes a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Caller {
    Anonymous,
    /// The holder of an identity provider's token, who may only assume roles.
    WebIdentity(Arc<WebIdentity>),
    Authenticated(Identity),
    /// The cell itself, acting on behalf of this account to deliver access logs or messages, or to assume a replication
    /// role.
    Service(AccountId),
}

impl Caller {
    pub fn account(&self) -> Option<AccountId> {
        match self {
            Self::Anonymous | Self::WebIdentity(_) | Self::Service(_) => None,
            Self::Authenticated(identity) => Some(identity.account()),
        }
    }

    /// The caller's value of a condition key such as `aws:username`.
    pub fn condition_value(&self, key: &Key) -> Option<String> {
        let identity = match (self, key) {
            (_, Key::ViaAwsService) | (Self::Authenticated(_), Key::PrincipalIsAwsService) => {
                return Some("false".into());
            }
            (Self::Service(_), Key::PrincipalIsAwsService) => return Some("true".into()),
            (Self::Authenticated(identity), _) => identity,
            (Self::Anonymous, Key::UserId) => return Some("anonymous".into()),
            (Self::Anonymous, Key::PrincipalType) => return Some("Anonymous".into()),
            (Self::Service(account), Key::SourceAccount) => return Some(account.to_string()),
            (Self::Anonymous | Self::WebIdentity(_) | Self::Service(_), _) => return None,
        };

        match (key, identity) {
            (Key::PrincipalArn, identity) => Some(identity.principal_arn()),
            (Key::PrincipalAccount, identity) => Some(identity.account().to_string()),
            (Key::PrincipalType, Identity::Root(_)) => Some("Account".into()),
            (Key::PrincipalType, Identity::User { .. }) => Some("User".into()),
            (Key::PrincipalType, Identity::Session { .. }) => Some("AssumedRole".into()),
            (Key::PrincipalType, Identity::Federated { .. }) => Some("FederatedUser".into()),
            (Key::Username, Identity::User { name, .. }) => Some(name.clone()),
            (Key::UserId, identity) => identity.user_id(),
            (_, _) => None,
        }
    }
}

/// An authenticated caller. Cells send this type to each other, so its fields must not change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Identity {
    /// The account's root user.
    Root(AccountId),
    /// An IAM user. `path` begins and ends with `/`.
    User { account: AccountId, path: String, name: String, id: String },
    /// A session of an assumed role.
    Session {
        account: AccountId,
        path: String,
        role: String,
        /// The unique id of the role. Cells send it separately from the serialized fields.
        #[serde(skip)]
        role_id: Option<String>,
        #[serde(rename = "session")]
        session_name: String,
    },
    /// A federated user, whose temporary credentials were issued by a user or the root user.
    Federated { account: AccountId, name: String },
}

impl Identity {
    pub fn account(&self) -> AccountId {
        match self {
            Self::Root(account)
            | Self::User { account, .. }
            | Self::Session { account, .. }
            | Self::Federated { account, .. } => *account,
        }
    }

    /// The ARN of the caller.
    pub fn arn(&self) -> String {
        match self {
            Self::Root(account) => format!("arn:aws:iam::{account}:root"),
            Self::User { account, path, name, .. } => format!("arn:aws:iam::{account}:user{path}{name}"),
            Self::Session { account, role, session_name: session, .. } => {
                format!("arn:aws:sts::{account}:assumed-role/{role}/{session}")
            }
            Self::Federated { account, name } => format!("arn:aws:sts::{account}:federated-user/{name}"),
        }
    }

    /// Returns the ARN of the caller's role for a role session, and the caller's own ARN otherwise.
    pub fn principal_arn(&self) -> String {
        match self {
            Self::Session { account, path, role, .. } => format!("arn:aws:iam::{account}:role{path}{role}"),
            Self::Root(_) | Self::User { .. } | Self::Federated { .. } => self.arn(),
        }
    }

    /// The unique id of the caller, which is `ROLE:SESSION` for a session of a role.
    pub fn user_id(&self) -> Option<String> {
        match self {
            Self::Root(account) => Some(account.to_string()),
            Self::User { id, .. } => Some(id.clone()),
            Self::Session { role_id: id, session_name: session, .. } => id.as_ref().map(|id| format!("{id}:{session}")),
            Self::Federated { account, name } => Some(format!("{account}:{name}")),
        }
    }

    /// Returns the unique id of the caller's role for a role session, and the caller's own id otherwise.
    fn principal_id(&self) -> Option<String> {
        match self {
            Self::Session { role_id: id, .. } => id.clone(),
            Self::Root(_) | Self::User { .. } | Self::Federated { .. } => self.user_id(),
        }
    }
}

/// A caller, and the names by which principals can refer to it. Each name is computed only once for all principals.
pub struct NamedCaller<'c> {
    pub caller: &'c Caller,
    canonical_id: OnceCell<String>,
    arn: OnceCell<String>,
    principal_arn: OnceCell<String>,
    user_id: OnceCell<Option<String>>,
    principal_id: OnceCell<Option<String>>,
}

impl<'c> NamedCaller<'c> {
    pub fn new(caller: &'c Caller) -> Self {
        Self {
            caller,
            canonical_id: OnceCell::new(),
            arn: OnceCell::new(),
            principal_arn: OnceCell::new(),
            user_id: OnceCell::new(),
            principal_id: OnceCell::new(),
        }
    }
}

/// How specifically a statement's principal matches a caller, from least to most specific.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PrincipalMatch {
    NoMatch,
    /// Matches only the caller's account. Users of the account also need an identity policy that allows the request.
    ByAccount,
    /// Matches the caller itself, its role, or everyone.
    Direct,
    /// Matches this specific session. Access that is granted in this way is not limited by the session policy.
    Session,
}

/// One principal of a statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Principal {
    Everyone,
    Account(AccountId),
    /// The canonical id of an account.
    CanonicalUser(String),
    /// A user, a role or a role session, identified by ARN. Used for accounts that another cell serves, and in policies
    /// that an older build has stored.
    Arn(String),
    /// A user, a role or a role session, identified by the unique id that [`crate::add_principal_ids`] stores.
    Id(String),
    /// Callers with a token of the identity provider with this ARN.
    IdentityProvider(String),
    /// The service [`LOG_DELIVERY_PRINCIPAL`].
    LogDelivery,
    /// The service [`REPLICATION_PRINCIPAL`].
    Replication,
    /// Matches a [`Caller::Service`] whose request has this `aws:PrincipalServiceName`.
    NotifyingService(NotifyingService),
}

impl Principal {
    /// Parses a value of `"AWS"`.
    ///
    /// # Errors
    /// A message that lists the allowed forms.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text == "*" {
            return Ok(Self::Everyone);
        }
        if let Ok(account) = text.parse() {
            return Ok(Self::Account(account));
        }

        if text.starts_with("AIDA") || text.starts_with("AROA") {
            return Err(format!(
                "{text:?} is a unique id; specify the user or role by ARN, or remove the entry if it was deleted"
            ));
        }

        let invalid = || {
            format!(
                "{text:?} is not a valid principal; use *, an account id, or an ARN such as arn:aws:iam::ACCOUNT:root, \
                 arn:aws:iam::ACCOUNT:user/NAME or arn:aws:iam::ACCOUNT:role/NAME"
            )
        };

        let (service, rest) = match text.strip_prefix("arn:aws:").and_then(|rest| rest.split_once("::")) {
            Some(parts) => parts,
            None => return Err(invalid()),
        };

        let (account, path) = rest.split_once(':').ok_or_else(invalid)?;
        let account: AccountId = account.parse().map_err(|_| invalid())?;
        let has_name = |kind: &str| path.strip_prefix(kind).is_some_and(|name| !name.is_empty() && !name.contains('*'));
        let is_single_identity = match service {
            "iam" if path == "root" => return Ok(Self::Account(account)),
            "iam" => has_name("user/") || has_name("role/"),
            "sts" => has_name("assumed-role/") || has_name("federated-user/"),
            _ => false,
        };

        match text.split_once(' ') {
            _ if !is_single_identity => Err(invalid()),
            Some((_, id)) => Ok(Self::Id(id.to_owned())),
            None => Ok(Self::Arn(text.to_owned())),
        }
    }

    /// How specifically this principal matches `caller`.
    pub fn match_caller(&self, caller: &NamedCaller<'_>) -> PrincipalMatch {
        if *self == Self::Everyone {
            return PrincipalMatch::Direct;
        }

        let identity = match caller.caller {
            Caller::Authenticated(identity) => identity,
            Caller::WebIdentity(token) if matches!(self, Self::IdentityProvider(arn) if *arn == token.provider_arn) => {
                return PrincipalMatch::Direct;
            }
            Caller::Service(_) if matches!(self, Self::LogDelivery | Self::Replication) => {
                return PrincipalMatch::Direct;
            }
            Caller::Anonymous | Caller::WebIdentity(_) | Caller::Service(_) => return PrincipalMatch::NoMatch,
        };

        match identity {
            Identity::Session { .. } | Identity::Federated { .. } if self.is_identity_itself(identity, caller) => {
                PrincipalMatch::Session
            }
            _ if self.is_identity_itself(identity, caller) || self.is_role_or_identity_itself(identity, caller) => {
                PrincipalMatch::Direct
            }
            Identity::Root(_) if self.is_account(identity, caller) => PrincipalMatch::Direct,
            _ if self.is_account(identity, caller) => PrincipalMatch::ByAccount,
            _ => PrincipalMatch::NoMatch,
        }
    }

    /// Whether this is the account of `identity`.
    fn is_account(&self, identity: &Identity, names: &NamedCaller<'_>) -> bool {
        match self {
            Self::Account(account) => *account == identity.account(),
            Self::CanonicalUser(id) => id == names.canonical_id.get_or_init(|| identity.account().canonical_id()),
            Self::Everyone
            | Self::Arn(_)
            | Self::Id(_)
            | Self::IdentityProvider(_)
            | Self::LogDelivery
            | Self::Replication
            | Self::NotifyingService(_) => false,
        }
    }

    /// Whether this is the ARN or the id of `identity` itself.
    fn is_identity_itself(&self, identity: &Identity, names: &NamedCaller<'_>) -> bool {
        match self {
            Self::Arn(arn) => arn == names.arn.get_or_init(|| identity.arn()),
            Self::Id(id) => names.user_id.get_or_init(|| identity.user_id()).as_ref() == Some(id),
            Self::Everyone
            | Self::Account(_)
            | Self::CanonicalUser(_)
            | Self::IdentityProvider(_)
            | Self::LogDelivery
            | Self::Replication
            | Self::NotifyingService(_) => false,
        }
    }

    /// Whether this is the ARN or the id of the role of `identity`, or of `identity` itself if it has no role.
    fn is_role_or_identity_itself(&self, identity: &Identity, names: &NamedCaller<'_>) -> bool {
        match self {
            Self::Arn(arn) => arn == names.principal_arn.get_or_init(|| identity.principal_arn()),
            Self::Id(id) => names.principal_id.get_or_init(|| identity.principal_id()).as_ref() == Some(id),
            Self::Everyone
            | Self::Account(_)
            | Self::CanonicalUser(_)
            | Self::IdentityProvider(_)
            | Self::LogDelivery
            | Self::Replication
            | Self::NotifyingService(_) => false,
        }
    }
}

/// Whether a `NotPrincipal` list exempts `caller`. It must list the caller itself, its role if it has one, and its
/// account.
pub fn not_principal_exempts(principals: &[Principal], caller: &NamedCaller<'_>) -> bool {
    if principals.contains(&Principal::Everyone) {
        return true;
    }

    let Caller::Authenticated(identity) = caller.caller else {
        return matches!(caller.caller, Caller::Service(_))
            && principals.iter().any(|principal| principal.match_caller(caller) == PrincipalMatch::Direct);
    };

    let any_principal = |predicate: fn(&Principal, &Identity, &NamedCaller<'_>) -> bool| {
        principals.iter().any(|principal| predicate(principal, identity, caller))
    };
    let lists_identity =
        || any_principal(Principal::is_identity_itself) && any_principal(Principal::is_role_or_identity_itself);
    any_principal(Principal::is_account) && (matches!(identity, Identity::Root(_)) || lists_identity())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn account(n: u64) -> AccountId {
        AccountId::new(AccountId::FIRST + n).expect("in range")
    }

    fn bob() -> Caller {
        Caller::Authenticated(Identity::User {
            account: account(0),
            path: "/".into(),
            name: "bob".into(),
            id: "AIDA".into(),
        })
    }

    #[test]
    fn user_matches_by_arn_id_or_account() {
        for (text, expected) in [
            ("*", PrincipalMatch::Direct),
            ("100000000000", PrincipalMatch::ByAccount),
            ("arn:aws:iam::100000000000:root", PrincipalMatch::ByAccount),
            ("arn:aws:iam::100000000000:user/bob", PrincipalMatch::Direct),
            ("arn:aws:iam::100000000000:user/bo", PrincipalMatch::NoMatch),
            ("arn:aws:iam::100000000000:user/old AIDA", PrincipalMatch::Direct),
            ("arn:aws:iam::100000000000:user/bob AIDA2", PrincipalMatch::NoMatch),
            ("arn:aws:iam::100000000001:root", PrincipalMatch::NoMatch),
        ] {
            assert_eq!(Principal::parse(text).expect(text).match_caller(&NamedCaller::new(&bob())), expected, "{text}");
        }

        for invalid in
            ["bob", "arn:aws:iam::100000000000:user/*", "arn:aws:iam::1:root", "arn:aws:iam::100000000000:group/a"]
        {
            assert!(Principal::parse(invalid).is_err(), "{invalid}");
        }

        assert_eq!(
            Principal::Account(account(0)).match_caller(&NamedCaller::new(&Caller::Anonymous)),
            PrincipalMatch::NoMatch
        );
    }

    #[test]
    fn session_matches_by_role_or_session_name() {
        let session = Caller::Authenticated(Identity::Session {
            account: account(0),
            path: "/app/".into(),
            role: "reader".into(),
            role_id: Some("AROA1".into()),
            session_name: "s1".into(),
        });

        assert_eq!(session.condition_value(&Key::UserId).as_deref(), Some("AROA1:s1"));
        for (name, expected) in [
            ("arn:aws:iam::100000000000:role/app/reader", PrincipalMatch::Direct),
            ("arn:aws:iam::100000000000:role/old AROA1", PrincipalMatch::Direct),
            ("arn:aws:iam::100000000000:role/app/reader AROA2", PrincipalMatch::NoMatch),
            ("arn:aws:sts::100000000000:assumed-role/reader/s1", PrincipalMatch::Session),
            ("arn:aws:sts::100000000000:assumed-role/old/s1 AROA1:s1", PrincipalMatch::Session),
            ("arn:aws:sts::100000000000:assumed-role/reader/s1 AROA2:s1", PrincipalMatch::NoMatch),
            ("arn:aws:sts::100000000000:assumed-role/reader/s1 AROA1:s2", PrincipalMatch::NoMatch),
        ] {
            assert_eq!(
                Principal::parse(name).expect(name).match_caller(&NamedCaller::new(&session)),
                expected,
                "{name}"
            );
        }
    }

    #[test]
    fn federated_user_and_web_identity_match_their_own_arns() {
        let federated = Caller::Authenticated(Identity::Federated { account: account(0), name: "page".into() });
        let provider = "arn:aws:iam::100000000000:oidc-provider/token.example.org".to_owned();
        let web_identity =
            Caller::WebIdentity(Arc::new(WebIdentity { provider_arn: provider.clone(), claims: Vec::new() }));
        for (principal, expected_for_federated_user, expected_for_web_identity) in [
            (
                Principal::parse("arn:aws:sts::100000000000:federated-user/page"),
                PrincipalMatch::Session,
                PrincipalMatch::NoMatch,
            ),
            (
                Principal::parse("arn:aws:sts::100000000000:federated-user/other"),
                PrincipalMatch::NoMatch,
                PrincipalMatch::NoMatch,
            ),
            (Principal::parse("100000000000"), PrincipalMatch::ByAccount, PrincipalMatch::NoMatch),
            (Principal::parse("*"), PrincipalMatch::Direct, PrincipalMatch::Direct),
            (Ok(Principal::IdentityProvider(provider.clone())), PrincipalMatch::NoMatch, PrincipalMatch::Direct),
            (
                Ok(Principal::IdentityProvider(format!("{provider}/a"))),
                PrincipalMatch::NoMatch,
                PrincipalMatch::NoMatch,
            ),
        ] {
            let principal = principal.expect("a principal");
            assert_eq!(
                (
                    principal.match_caller(&NamedCaller::new(&federated)),
                    principal.match_caller(&NamedCaller::new(&web_identity))
                ),
                (expected_for_federated_user, expected_for_web_identity),
                "{principal:?}"
            );
        }
    }

    #[test]
    fn not_principal_exempts_user_only_together_with_its_account() {
        let user = Principal::Arn("arn:aws:iam::100000000000:user/bob".into());
        let root = Principal::Account(account(0));
        assert!(
            !not_principal_exempts(std::slice::from_ref(&user), &NamedCaller::new(&bob()))
                && !not_principal_exempts(std::slice::from_ref(&root), &NamedCaller::new(&bob()))
        );
        assert!(not_principal_exempts(&[user, root.clone()], &NamedCaller::new(&bob())));
        assert!(not_principal_exempts(&[root], &NamedCaller::new(&Caller::Authenticated(Identity::Root(account(0))))));
    }
}
