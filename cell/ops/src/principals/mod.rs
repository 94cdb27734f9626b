//! The users and roles that policies of buckets, roles and keys name: for clients by ARN, in a stored policy also by unique id.
//!
//! So a policy means the same user after a rename, and nobody once that user is deleted.

mod remote;

pub use remote::RemoteIds;

use super::{Caller, NodeContext, OpError, identities::IdentityError};
use bulkhead_cell_index::{
    identity::{Identity, IdentityKind},
    view::IndexView,
};
use bulkhead_model::AccountId;
use bulkhead_policy::{InvalidPolicy, Policy, with_arns, with_ids};
use bulkhead_replica::Reader;
use std::collections::{BTreeMap, HashMap, HashSet};

/// The text to store of a policy that replaces the stored text `previous`. It is final only if `remote` has no
/// lookups to make afterwards.
///
/// # Errors
/// `MalformedPolicy` when it names a user or a role that does not exist, or has what only older versions have stored.
pub fn to_store<R: Reader>(
    view: &IndexView<R>,
    policy: &Policy,
    previous: &str,
    remote: &RemoteIds,
) -> Result<String, OpError> {
    policy.check_new().map_err(malformed)?;
    with_ids(policy.document(), |arn| {
        // Federated users are nothing but a name.
        if arn.contains(":federated-user/") && !arn.contains(' ') {
            return Ok(None);
        }
        let member = Member::parse(arn).ok_or_else(|| missing(arn))?;
        if is_remote(view, member.account)? {
            return remote.id_of(member.account, arn, policy, previous);
        }
        Ok(Some(id_of(view, &member, arn)?.ok_or_else(|| missing(arn))?))
    })
}

/// The same for a call.
///
/// # Errors
/// As [`to_store`].
pub async fn stored(cell: &NodeContext, caller: &Caller, policy: &Policy, previous: &str) -> Result<String, OpError> {
    with_lookup(cell, caller, |view, remote| to_store(view, policy, previous, remote)).await
}

async fn with_lookup(
    cell: &NodeContext,
    caller: &Caller,
    convert: impl Fn(&IndexView, &RemoteIds) -> Result<String, OpError>,
) -> Result<String, OpError> {
    let remote = RemoteIds::default();
    let text = convert(&cell.view(caller).await?, &remote)?;
    if remote.is_complete() {
        return Ok(text);
    }
    remote.look_up(cell, caller).await;
    convert(&cell.view(caller).await?, &remote)
}

/// A stored policy as clients read it, for a call.
///
/// # Errors
/// When the index cannot be read.
pub async fn shown(cell: &NodeContext, caller: &Caller, stored: &str) -> Result<String, OpError> {
    with_lookup(cell, caller, |view, remote| Shown::new(view).with_remote(remote).policy(stored)).await
}

/// The error for a policy that is not valid.
pub fn malformed(why: InvalidPolicy) -> OpError {
    IdentityError::MalformedPolicy(format!("The policy is not valid: {why}.")).into()
}

fn is_remote<R: Reader>(view: &IndexView<R>, account: AccountId) -> Result<bool, OpError> {
    Ok(view.account(account)?.is_none() || view.is_withheld(account)?)
}

fn missing(arn: &str) -> OpError {
    malformed(InvalidPolicy(format!("the principal {arn} does not exist")))
}

/// The unique ids of those `arns` that exist in an account.
///
/// # Errors
/// When the index cannot be read.
pub fn ids_of(view: &IndexView, account: AccountId, arns: Vec<String>) -> Result<BTreeMap<String, String>, OpError> {
    let mut ids = BTreeMap::new();
    for arn in arns {
        if let Some(member) = Member::parse(&arn).filter(|member| member.account == account)
            && let Some(id) = id_of(view, &member, &arn)?
        {
            ids.insert(arn, id);
        }
    }
    Ok(ids)
}

fn id_of<R: Reader>(view: &IndexView<R>, member: &Member<'_>, arn: &str) -> Result<Option<String>, OpError> {
    let found = view.identity(member.account, member.kind, member.name)?.map(Found::from);
    Ok(found.filter(|found| member.arn(found) == arn).map(|found| member.id(&found.id)))
}

/// What the ARN of a principal names.
struct Member<'a> {
    account: AccountId,
    kind: IdentityKind,
    /// `user`, `role` or `assumed-role`
    what: &'a str,
    name: &'a str,
    /// Of a role.
    session: Option<&'a str>,
}

impl<'a> Member<'a> {
    /// `None` if there is no such thing in any account.
    fn parse(arn: &'a str) -> Option<Self> {
        let (account, path) = arn.splitn(5, ':').nth(4)?.split_once(':')?;
        let (what, path) = path.split_once('/')?;
        let last = path.rsplit('/').next()?;
        let (kind, name, session) = match what {
            "user" => (IdentityKind::User, last, None),
            "role" => (IdentityKind::Role, last, None),
            "assumed-role" => {
                let (role, session) = path.split_once('/')?;
                (IdentityKind::Role, role, Some(session))
            }
            _ => return None,
        };
        // Names have no spaces, and in a stored policy the id follows behind one.
        Some(Self { account: account.parse().ok()?, kind, what, name, session }).filter(|_| !arn.contains(' '))
    }

    /// Its ARN, if it is `found`.
    fn arn(&self, found: &Found) -> String {
        let Self { account, what, .. } = self;
        let Found { path, name, .. } = found;
        match self.session {
            Some(session) => format!("arn:aws:sts::{account}:{what}/{name}/{session}"),
            None => format!("arn:aws:iam::{account}:{what}{path}{name}"),
        }
    }

    /// Its unique id, with `id` as that of the user or the role.
    fn id(&self, id: &str) -> String {
        self.session.map_or_else(|| id.to_owned(), |session| format!("{id}:{session}"))
    }
}

/// A user or a role.
#[derive(Clone)]
struct Found {
    id: String,
    path: String,
    name: String,
}

impl From<Identity> for Found {
    fn from(Identity { id, path, name, .. }: Identity) -> Self {
        Self { id, path, name }
    }
}

/// Today's ARNs of the principals in stored policies.
pub struct Shown<'v, R> {
    view: &'v IndexView<R>,
    /// The users and roles of the accounts that were searched, by id. Only needed once one has another name or is gone.
    found: HashMap<String, Found>,
    searched: HashSet<AccountId>,
    remote: Option<&'v RemoteIds>,
}

impl<'v, R: Reader> Shown<'v, R> {
    pub fn new(view: &'v IndexView<R>) -> Self {
        Self { view, found: HashMap::new(), searched: HashSet::new(), remote: None }
    }

    #[must_use]
    pub fn with_remote(self, remote: &'v RemoteIds) -> Self {
        Self { remote: Some(remote), ..self }
    }

    /// A stored policy as clients read it. Principals that are gone have their unique id instead of an ARN.
    ///
    /// # Errors
    /// When the index cannot be read.
    pub fn policy(&mut self, stored: &str) -> Result<String, OpError> {
        with_arns(stored, |arn, id| self.arn(arn, id))
    }

    fn arn(&mut self, arn: &str, id: &str) -> Result<String, OpError> {
        let Some(member) = Member::parse(arn) else { return Ok(id.to_owned()) };
        if is_remote(self.view, member.account)? {
            let is_outdated = self.remote.is_some_and(|remote| remote.is_outdated(member.account, arn, id));
            return Ok(if is_outdated { id } else { arn }.to_owned());
        }
        let own_id = id.split(':').next().unwrap_or(id);
        let same_name = self.view.identity(member.account, member.kind, member.name)?.map(Found::from);
        let found = match same_name.filter(|found| found.id == own_id) {
            Some(found) => Some(found),
            None => self.search(member.account, own_id)?,
        };
        Ok(found.map_or_else(|| id.to_owned(), |found| member.arn(&found)))
    }

    fn search(&mut self, account: AccountId, id: &str) -> Result<Option<Found>, OpError> {
        if self.searched.insert(account) {
            for kind in [IdentityKind::User, IdentityKind::Role] {
                let all = self.view.identities(account, kind)?.into_iter().map(Found::from);
                self.found.extend(all.map(|found| (found.id.clone(), found)));
            }
        }
        Ok(self.found.get(id).cloned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_index::{
        command::Command,
        identity::{IdentityChange, Role},
        testing::{World, account},
    };
    use bulkhead_model::Timestamp;
    use bulkhead_policy::{Caller::Known, Identity as Who, NoValues, Policies, Request, decide};

    /// Creates a user or a role, or replaces the one of this name.
    fn put(world: &mut World, kind: IdentityKind, [id, path, name]: [&str; 3]) {
        let role = Role { trust: String::new(), description: None, session_seconds_max: 3_600 };
        let identity = Identity {
            name: name.into(),
            id: id.into(),
            path: path.into(),
            created: Timestamp(1),
            tags: Vec::new(),
            policies: Vec::new(),
            attached: Vec::new(),
            groups: Vec::new(),
            role: Some(role).filter(|_| kind == IdentityKind::Role),
        };
        change(world, IdentityChange::Identity { kind, name: name.into(), identity: Some(identity) });
    }

    fn delete(world: &mut World, kind: IdentityKind, name: &str) {
        change(world, IdentityChange::Identity { kind, name: name.into(), identity: None });
    }

    fn change(world: &mut World, change: IdentityChange) {
        let revision = world.view().identities_revision(account(1)).expect("memory does not fail");
        world.must(Command::ChangeIdentities { account: account(1), revision, changes: vec![change] });
    }

    fn world() -> World {
        let mut world = World::new();
        put(&mut world, IdentityKind::User, ["AIDA1", "/", "bob"]);
        put(&mut world, IdentityKind::Role, ["AROA1", "/app/", "reader"]);
        world
    }

    fn policy(principals: &[String]) -> Policy {
        let principals = principals.join(r#"", ""#);
        let text = format!(
            r#"{{"Statement": {{"Effect": "Allow", "Principal": {{"AWS": ["{principals}"]}}, "Action": "s3:GetObject", "Resource": "arn:aws:s3:::b/*"}}}}"#
        );
        Policy::of_bucket(&text, "b").expect("valid")
    }

    /// Bob, a session of the role, another session of it, and somebody of another cell.
    fn all() -> [String; 4] {
        let own = account(1);
        let other = account(7);
        [
            format!("arn:aws:iam::{own}:user/bob"),
            format!("arn:aws:iam::{own}:role/app/reader"),
            format!("arn:aws:sts::{own}:assumed-role/reader/job"),
            format!("arn:aws:iam::{other}:user/far"),
        ]
    }

    fn allows(stored: &str, who: Who) -> bool {
        let policy = Policy::of_bucket(stored, "b").expect("it was valid");
        let resource = "arn:aws:s3:::b/k";
        let owner = account(1);
        let request = Request { caller: &Known(who), action: "s3:GetObject", resource, owner, values: &NoValues };
        decide(&request, Policies { identity: &[], session: None, resource: Some(&policy) }).allowed
    }

    fn user([id, path, name]: [&str; 3]) -> Who {
        Who::User { account: account(1), path: path.into(), name: name.into(), id: id.into() }
    }

    fn session(id: &str, session: &str) -> Who {
        let path = "/app/".into();
        let role = "reader".into();
        let id = Some(id.to_owned());
        Who::Session { account: account(1), path, role, id, session: session.into() }
    }

    #[test]
    fn a_stored_policy_means_those_whom_its_names_meant_then() {
        let world = world();
        let [bob, role, job, _] = all();
        for (names, who, expected) in [
            (&bob, user(["AIDA1", "/", "bob"]), true),
            (&bob, user(["AIDA1", "/x/", "robert"]), true),
            (&bob, user(["AIDA2", "/", "bob"]), false),
            (&role, session("AROA1", "any"), true),
            (&role, session("AROA2", "any"), false),
            (&job, session("AROA1", "job"), true),
            (&job, session("AROA1", "any"), false),
            (&job, session("AROA2", "job"), false),
        ] {
            let sent = policy(std::slice::from_ref(names));
            let stored = to_store(&world.view(), &sent, "", &RemoteIds::default()).expect("they exist");
            assert_eq!(allows(&stored, who.clone()), expected, "{names} {who:?}");
            // Versions without ids have stored what was sent. That goes on by name.
            let is_of_name = who.arn() == **names || who.principal_arn() == **names;
            assert_eq!(allows(sent.document(), who.clone()), is_of_name, "{names} {who:?}");
        }
    }

    #[test]
    fn clients_read_todays_arns_and_the_ids_of_those_who_are_gone() {
        let mut world = world();
        let sent = policy(&all());
        let stored = to_store(&world.view(), &sent, "", &RemoteIds::default()).expect("they exist");
        let shown = |world: &World| Shown::new(&world.view()).policy(&stored).expect("memory does not fail");
        assert_eq!(shown(&world), sent.document());

        delete(&mut world, IdentityKind::User, "bob");
        put(&mut world, IdentityKind::User, ["AIDA1", "/x/", "robert"]);
        put(&mut world, IdentityKind::User, ["AIDA2", "/", "bob"]);
        assert_eq!(shown(&world), sent.document().replace("user/bob", "user/x/robert"));

        delete(&mut world, IdentityKind::User, "robert");
        put(&mut world, IdentityKind::Role, ["AROA2", "/app/", "reader"]);
        let gone = all().into_iter().zip(["AIDA1", "AROA1", "AROA1:job"]);
        let expected = gone.fold(sent.document().to_owned(), |text, (arn, id)| text.replace(&arn, id));
        assert_eq!(shown(&world), expected);
    }

    #[test]
    fn whoever_does_not_exist_is_refused_by_name() {
        let world = world();
        let own = account(1);
        for path in [
            "iam::A:user/eve",
            "iam::A:user/x/bob",
            "iam::A:user/BOB",
            "iam::A:role/reader",
            "iam::A:user/bob AIDA1",
            "sts::A:assumed-role/other/job",
            "sts::A:assumed-role/reader",
        ] {
            let arn = format!("arn:aws:{path}").replace('A', &own.to_string());
            let refused = to_store(&world.view(), &policy(std::slice::from_ref(&arn)), "", &RemoteIds::default())
                .expect_err(path);
            assert!(matches!(&refused, OpError::Identity(IdentityError::MalformedPolicy(why)) if why.contains(&arn)));
        }
        let foreign = policy(&[format!("arn:aws:iam::{}:user/eve AIDA1", account(7))]);
        assert!(to_store(&world.view(), &foreign, "", &RemoteIds::default()).is_err(), "only stored policies have ids");
    }
}
