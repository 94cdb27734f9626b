//! The caller of a request, and the principals that a statement names.

use crate::{key::Key, web_identity::WebIdentity};
use bulkhead_model::AccountId;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The name in policies of the service that delivers access logs.
pub const LOG_DELIVERY: &str = "logging.s3.amazonaws.com";
/// The service that replicates buckets, as a role's trust policy names it.
pub const REPLICATION: &str = "s3.amazonaws.com";

/// A service that sends messages to queues and topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Notifier {
    S3,
    Sns,
}

impl Notifier {
    /// The name of the service principal.
    pub fn name(self) -> &'static str {
        match self {
            Self::S3 => "s3.amazonaws.com",
            Self::Sns => "sns.amazonaws.com",
        }
    }
}

/// Who makes a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Caller {
    Anonymous,
    /// Somebody with a token of an identity provider, who may only assume roles.
    Web(Arc<WebIdentity>),
    Known(Identity),
    /// The cell, when it acts for this account: it delivers access logs or messages, or assumes the role of a replication.
    Service(AccountId),
}

impl Caller {
    pub fn account(&self) -> Option<AccountId> {
        match self {
            Self::Anonymous | Self::Web(_) | Self::Service(_) => None,
            Self::Known(identity) => Some(identity.account()),
        }
    }

    /// The caller's value of a condition key such as `aws:username`.
    pub fn value(&self, key: &Key) -> Option<String> {
        let identity = match (self, key) {
            (_, Key::ViaAwsService) | (Self::Known(_), Key::PrincipalIsAwsService) => return Some("false".into()),
            (Self::Service(_), Key::PrincipalIsAwsService) => return Some("true".into()),
            (Self::Known(identity), _) => identity,
            (Self::Anonymous, Key::UserId) => return Some("anonymous".into()),
            (Self::Anonymous, Key::PrincipalType) => return Some("Anonymous".into()),
            (Self::Service(account), Key::SourceAccount) => return Some(account.to_string()),
            (Self::Anonymous | Self::Web(_) | Self::Service(_), _) => return None,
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

/// An authenticated caller. Cells name callers to each other in this form, so its fields stay as they are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Identity {
    /// The account itself.
    Root(AccountId),
    /// `path` begins and ends with `/`.
    User { account: AccountId, path: String, name: String, id: String },
    /// Somebody who has assumed a role.
    Session {
        account: AccountId,
        path: String,
        role: String,
        /// The unique id of the role. `None` if a cell of an older version names the caller: the id follows behind the other fields.
        #[serde(skip)]
        id: Option<String>,
        session: String,
    },
    /// Somebody to whom a user or the root user has given credentials.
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

    /// The ARN that names the caller.
    pub fn arn(&self) -> String {
        match self {
            Self::Root(account) => format!("arn:aws:iam::{account}:root"),
            Self::User { account, path, name, .. } => format!("arn:aws:iam::{account}:user{path}{name}"),
            Self::Session { account, role, session, .. } => {
                format!("arn:aws:sts::{account}:assumed-role/{role}/{session}")
            }
            Self::Federated { account, name } => format!("arn:aws:sts::{account}:federated-user/{name}"),
        }
    }

    /// The ARN of the caller's role, if it has one, else its own.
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
            Self::Session { id, session, .. } => id.as_ref().map(|id| format!("{id}:{session}")),
            Self::Federated { account, name } => Some(format!("{account}:{name}")),
        }
    }

    /// The unique id of the caller's role, if it has one, else its own.
    fn principal_id(&self) -> Option<String> {
        match self {
            Self::Session { id, .. } => id.clone(),
            Self::Root(_) | Self::User { .. } | Self::Federated { .. } => self.user_id(),
        }
    }
}

/// How a statement names a caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Named {
    No,
    /// By its account. Users of the account also need a policy of their own.
    ByAccount,
    /// By its own name, that of its role, or as one of all.
    Itself,
    /// By the name of this one session of a role. The policy that the session was begun with does not limit what it is allowed so.
    Session,
}

/// The principals of a statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Principal {
    Everyone,
    Account(AccountId),
    /// The canonical id of an account.
    Canonical(String),
    /// A user, a role or a session of a role, by name: of an account that another cell serves, or in a policy that an older version has stored.
    Arn(String),
    /// The same by its unique id, as [`crate::with_ids`] stores it.
    Id(String),
    /// Callers with a token of the identity provider with this ARN.
    Provider(String),
    /// The service [`LOG_DELIVERY`].
    LogDelivery,
    /// The service [`REPLICATION`].
    Replication,
    /// Matches a [`Caller::Service`] whose request has this `aws:PrincipalServiceName`.
    Notifier(Notifier),
}

impl Principal {
    /// Reads a value of `"AWS"`.
    ///
    /// # Errors
    /// A message that names the principals that are allowed.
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
        let wrong = || {
            format!(
                "{text:?} is not a valid principal; use *, an account id, or an ARN such as \
                 arn:aws:iam::ACCOUNT:root, arn:aws:iam::ACCOUNT:user/NAME or arn:aws:iam::ACCOUNT:role/NAME"
            )
        };
        let (service, rest) = match text.strip_prefix("arn:aws:").and_then(|rest| rest.split_once("::")) {
            Some(parts) => parts,
            None => return Err(wrong()),
        };
        let (account, path) = rest.split_once(':').ok_or_else(wrong)?;
        let account: AccountId = account.parse().map_err(|_| wrong())?;
        let has_name = |kind: &str| path.strip_prefix(kind).is_some_and(|name| !name.is_empty() && !name.contains('*'));
        let one = match service {
            "iam" if path == "root" => return Ok(Self::Account(account)),
            "iam" => has_name("user/") || has_name("role/"),
            "sts" => has_name("assumed-role/") || has_name("federated-user/"),
            _ => false,
        };
        match text.split_once(' ') {
            _ if !one => Err(wrong()),
            Some((_, id)) => Ok(Self::Id(id.to_owned())),
            None => Ok(Self::Arn(text.to_owned())),
        }
    }

    /// How this names `caller`.
    pub fn names(&self, caller: &Caller) -> Named {
        if *self == Self::Everyone {
            return Named::Itself;
        }
        let identity = match caller {
            Caller::Known(identity) => identity,
            Caller::Web(web) if *self == Self::Provider(web.provider.clone()) => return Named::Itself,
            Caller::Service(_) if matches!(self, Self::LogDelivery | Self::Replication) => return Named::Itself,
            Caller::Anonymous | Caller::Web(_) | Caller::Service(_) => return Named::No,
        };
        match identity {
            Identity::Session { .. } | Identity::Federated { .. } if self.is_own_name(identity) => Named::Session,
            _ if self.is_own_name(identity) || self.is_principal(identity) => Named::Itself,
            Identity::Root(_) if self.is_account(identity) => Named::Itself,
            _ if self.is_account(identity) => Named::ByAccount,
            _ => Named::No,
        }
    }

    /// Whether this is the account of `identity`.
    fn is_account(&self, identity: &Identity) -> bool {
        match self {
            Self::Account(account) => *account == identity.account(),
            Self::Canonical(id) => *id == identity.account().canonical_id(),
            Self::Everyone
            | Self::Arn(_)
            | Self::Id(_)
            | Self::Provider(_)
            | Self::LogDelivery
            | Self::Replication
            | Self::Notifier(_) => false,
        }
    }

    /// Whether this is the ARN or the id of `identity` itself.
    fn is_own_name(&self, identity: &Identity) -> bool {
        match self {
            Self::Arn(arn) => *arn == identity.arn(),
            Self::Id(id) => identity.user_id().as_ref() == Some(id),
            Self::Everyone
            | Self::Account(_)
            | Self::Canonical(_)
            | Self::Provider(_)
            | Self::LogDelivery
            | Self::Replication
            | Self::Notifier(_) => false,
        }
    }

    /// Whether this is the ARN or the id of the role of `identity`, or its own if it has no role.
    fn is_principal(&self, identity: &Identity) -> bool {
        match self {
            Self::Arn(arn) => *arn == identity.principal_arn(),
            Self::Id(id) => identity.principal_id().as_ref() == Some(id),
            Self::Everyone
            | Self::Account(_)
            | Self::Canonical(_)
            | Self::Provider(_)
            | Self::LogDelivery
            | Self::Replication
            | Self::Notifier(_) => false,
        }
    }
}

/// Whether a `NotPrincipal` spares `caller`. Every name that the caller has must be in it: its own, its role's and its account's.
pub fn spares(principals: &[Principal], caller: &Caller) -> bool {
    if principals.contains(&Principal::Everyone) {
        return true;
    }
    let Caller::Known(identity) = caller else {
        return matches!(caller, Caller::Service(_)) && principals.iter().any(|one| one.names(caller) == Named::Itself);
    };
    let has = |is_meant: fn(&Principal, &Identity) -> bool| principals.iter().any(|one| is_meant(one, identity));
    let is_named = || has(Principal::is_own_name) && has(Principal::is_principal);
    has(Principal::is_account) && (matches!(identity, Identity::Root(_)) || is_named())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn account(n: u64) -> AccountId {
        AccountId::new(AccountId::FIRST + n).expect("in range")
    }

    fn bob() -> Caller {
        Caller::Known(Identity::User { account: account(0), path: "/".into(), name: "bob".into(), id: "AIDA".into() })
    }

    #[test]
    fn a_user_is_named_by_its_arn_its_id_or_its_account() {
        for (text, expected) in [
            ("*", Named::Itself),
            ("100000000000", Named::ByAccount),
            ("arn:aws:iam::100000000000:root", Named::ByAccount),
            ("arn:aws:iam::100000000000:user/bob", Named::Itself),
            ("arn:aws:iam::100000000000:user/bo", Named::No),
            ("arn:aws:iam::100000000000:user/old AIDA", Named::Itself),
            ("arn:aws:iam::100000000000:user/bob AIDA2", Named::No),
            ("arn:aws:iam::100000000001:root", Named::No),
        ] {
            assert_eq!(Principal::parse(text).expect(text).names(&bob()), expected, "{text}");
        }
        for wrong in
            ["bob", "arn:aws:iam::100000000000:user/*", "arn:aws:iam::1:root", "arn:aws:iam::100000000000:group/a"]
        {
            assert!(Principal::parse(wrong).is_err(), "{wrong}");
        }
        assert_eq!(Principal::Account(account(0)).names(&Caller::Anonymous), Named::No);
    }

    #[test]
    fn a_session_is_named_by_its_role_or_by_itself() {
        let session = Caller::Known(Identity::Session {
            account: account(0),
            path: "/app/".into(),
            role: "reader".into(),
            id: Some("AROA1".into()),
            session: "s1".into(),
        });
        assert_eq!(session.value(&Key::UserId).as_deref(), Some("AROA1:s1"));
        for (name, expected) in [
            ("arn:aws:iam::100000000000:role/app/reader", Named::Itself),
            ("arn:aws:iam::100000000000:role/old AROA1", Named::Itself),
            ("arn:aws:iam::100000000000:role/app/reader AROA2", Named::No),
            ("arn:aws:sts::100000000000:assumed-role/reader/s1", Named::Session),
            ("arn:aws:sts::100000000000:assumed-role/old/s1 AROA1:s1", Named::Session),
            ("arn:aws:sts::100000000000:assumed-role/reader/s1 AROA2:s1", Named::No),
            ("arn:aws:sts::100000000000:assumed-role/reader/s1 AROA1:s2", Named::No),
        ] {
            assert_eq!(Principal::parse(name).expect(name).names(&session), expected, "{name}");
        }
    }

    #[test]
    fn a_federated_user_and_the_holder_of_a_token_are_named_by_their_own_arns() {
        let federated = Caller::Known(Identity::Federated { account: account(0), name: "page".into() });
        let provider = "arn:aws:iam::100000000000:oidc-provider/token.example.org".to_owned();
        let web = Caller::Web(Arc::new(WebIdentity { provider: provider.clone(), claims: Vec::new() }));
        for (principal, of_user, of_web) in [
            (Principal::parse("arn:aws:sts::100000000000:federated-user/page"), Named::Session, Named::No),
            (Principal::parse("arn:aws:sts::100000000000:federated-user/other"), Named::No, Named::No),
            (Principal::parse("100000000000"), Named::ByAccount, Named::No),
            (Principal::parse("*"), Named::Itself, Named::Itself),
            (Ok(Principal::Provider(provider.clone())), Named::No, Named::Itself),
            (Ok(Principal::Provider(format!("{provider}/a"))), Named::No, Named::No),
        ] {
            let principal = principal.expect("a principal");
            assert_eq!((principal.names(&federated), principal.names(&web)), (of_user, of_web), "{principal:?}");
        }
    }

    #[test]
    fn not_principal_spares_a_user_only_together_with_its_account() {
        let user = Principal::Arn("arn:aws:iam::100000000000:user/bob".into());
        let root = Principal::Account(account(0));
        assert!(!spares(std::slice::from_ref(&user), &bob()) && !spares(std::slice::from_ref(&root), &bob()));
        assert!(spares(&[user, root.clone()], &bob()));
        assert!(spares(&[root], &Caller::Known(Identity::Root(account(0)))));
    }
}
