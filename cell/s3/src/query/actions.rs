//! The implemented actions of IAM and STS: each with the resource that policies allow it on, and the function that executes it. Their table is in
//! [`mod@bulkhead_s3::actions`].

use super::{
    conditions, credentials, federation, form::Form, identities, managed, policies, providers, roles, sessions, write,
};
use crate::{
    error::{Code, Error},
    xml::Xml,
};
use bulkhead_cell_index::{
    identity::IdentityKind::{self, Group, Role, User},
    restrictions::LATER_NAME,
    seal::CellKey,
};
use bulkhead_cell_ops::{Caller, OpError, authorise::authorise_in_account, identities::Edit};
use bulkhead_policy::Identity as Signer;

/// The content of an answer. `None` if the action returns nothing, which is not the same as an empty result.
pub type Outcome = Result<Option<String>, OpError>;

/// What an action concerns, for policies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum On {
    /// The caller itself. Everybody may ask it.
    Caller,
    Account,
    User,
    Group,
    Role,
    /// All users below a path.
    Users,
    Groups,
    Roles,
    /// The user of an access key.
    Key,
    Policy,
    /// An identity provider.
    Provider,
    /// Somebody to whom the caller wants to give credentials.
    FederatedUser,
    /// A role that the caller wants to assume.
    Trust,
    /// A sign-in session for the caller's own access key.
    SignIn,
    /// An object that the caller wants to share.
    SharedObject,
    /// The session in `AccessKeyId`, or else the caller's own.
    Session,
}

pub struct Action {
    /// Its name in policies, such as `iam:CreateUser`.
    permission: &'static str,
    on: On,
    /// Executes it.
    pub run: fn(&Form, &mut Edit<'_>, &CellKey) -> Outcome,
}

macro_rules! rows {
    (built { $($service:ident $name:ident: $on:ident => $file:ident::$run:ident $(($with:tt))?;)+ } unbuilt $others:tt) => {
        static ACTIONS: &[Action] = &[$(Action {
            permission: concat!(stringify!($service), ":", stringify!($name)),
            on: On::$on,
            run: rows!(@run $file::$run $($with)?),
        }),+];
    };
    (@run $file:ident::$run:ident) => { $file::$run };
    (@run $file:ident::$run:ident $with:tt) => { |form, edit, _| $file::$run(form, edit, $with) };
}

bulkhead_s3::actions!(rows);

/// # Errors
/// `InvalidAction` with the name of the action.
pub fn find(name: &str) -> Result<&'static Action, Error> {
    let unknown = || Error::new(Code::InvalidAction, format!("The action {name} is not implemented."));
    ACTIONS.iter().find(|action| action.name() == name).ok_or_else(unknown)
}

/// Whether requests for this service have actions.
pub fn is_known(service: &str) -> bool {
    ACTIONS.iter().any(|action| action.service() == service)
}

impl Action {
    fn name(&self) -> &'static str {
        self.permission.split_once(':').map_or("", |(_, name)| name)
    }

    pub fn service(&self) -> &'static str {
        self.permission.split_once(':').map_or("", |(service, _)| service)
    }

    /// # Errors
    /// [`OpError::AccessDenied`].
    pub fn authorise(&self, caller: &Caller, form: &Form, edit: &Edit<'_>) -> Result<(), OpError> {
        if matches!(form.caller(), bulkhead_policy::Caller::Known(Signer::Federated { .. })) && self.on != On::Caller {
            let message =
                "Credentials from GetFederationToken cannot call any IAM or STS action except GetCallerIdentity.";
            return Err(OpError::AccessDenied(Some(message.into())));
        }
        let is_for_role = matches!(form.caller(), bulkhead_policy::Caller::Known(Signer::Session { .. }));
        if self.service() == "iam" && !form.has_permissions_of_key() && !is_for_role {
            // Otherwise whoever finds temporary credentials could make lasting ones.
            let message = "Credentials from GetSessionToken cannot call IAM.";
            return Err(OpError::AccessDenied(Some(message.into())));
        }
        let caller = &caller.with_values(conditions::values(self.on, form, edit)?);
        // Tags can grant access, so setting them always needs a permission of its own.
        let tagging = conditions::tag_permission(form).filter(|_| !form.tags().is_empty());
        let mut permissions = [self.permission].into_iter().chain(tagging).chain(form.session.permissions());
        let arns = match self.on {
            On::Caller => return Ok(()),
            On::Trust => return permissions.try_for_each(|action| roles::check_trust(caller, action, form, edit)),
            On::SignIn => {
                return form.permanent_key().and_then(|_| sessions::authorise(caller, form, self.permission, "*"));
            }
            On::SharedObject => {
                return sessions::authorise(caller, form, self.permission, &form.shared_object()?.arn());
            }
            On::Session if form.given("AccessKeyId").is_none() => return Ok(()),
            On::Account | On::Session => vec!["*".to_owned()],
            On::User => arns_of(form, edit, User)?,
            On::Group => arns_of(form, edit, Group)?,
            On::Role => arns_of(form, edit, Role)?,
            On::Users => vec![arn_of_all(form, edit, User)],
            On::Groups => vec![arn_of_all(form, edit, Group)],
            On::Roles => vec![arn_of_all(form, edit, Role)],
            On::Key => arns_of_holder(form, edit)?,
            On::Policy => managed::arns_of(form, edit)?,
            On::Provider => providers::arns_of(form, edit)?,
            On::FederatedUser => vec![federation::user(form, edit)?.arn()],
        };
        permissions.try_for_each(|action| arns.iter().try_for_each(|arn| authorise_in_account(caller, action, arn)))
    }
}

/// The ARN of the user, group or role in question, and the one that it will have. A rename needs permission for both names.
fn arns_of(form: &Form, edit: &Edit<'_>, kind: IdentityKind) -> Result<Vec<String>, OpError> {
    let name = if kind == User { form.user().unwrap_or_default() } else { identities::name(form, kind)? };
    let found = edit.view.identity(edit.account, kind, name)?;
    let (name, path) = match &found {
        Some(found) => (found.name.as_str(), found.path.as_str()),
        None => (name, form.get("Path").unwrap_or("/")),
    };
    let arn = |path, name| write::arn(edit.account, write::kind_name(kind), path, name);
    let new_path = form.get("NewPath");
    let mut new: Vec<&str> = ["NewUserName", "NewGroupName"].into_iter().filter_map(|new| form.get(new)).collect();
    if new.is_empty() && new_path.is_some() {
        new.push(name);
    }
    let renamed = new.into_iter().map(|new| arn(new_path.unwrap_or(path), new));
    let later = found.as_ref().and_then(|found| later_name(&found.tags));
    Ok([arn(path, name)].into_iter().chain(renamed).chain(later.map(|name| arn(path, name))).collect())
}

/// All users, groups or roles below the path in question, as in `arn:aws:iam::123456789012:user/`.
fn arn_of_all(form: &Form, edit: &Edit<'_>, kind: IdentityKind) -> String {
    write::arn(edit.account, write::kind_name(kind), form.get("PathPrefix").unwrap_or("/"), "")
}

/// The holder of the access key in question. Only who may see all users learns that there is no such key.
fn arns_of_holder(form: &Form, edit: &Edit<'_>) -> Result<Vec<String>, OpError> {
    let Ok((holder, _)) = edit.last_used(form.need("AccessKeyId")?) else {
        return Ok(vec![arn_of_all(form, edit, User)]);
    };
    let Some(user) = holder else { return Ok(vec![Signer::Root(edit.account).arn()]) };
    let user = edit.identity(User, &user)?;
    let names = [user.name.as_str()].into_iter().chain(later_name(&user.tags));
    Ok(names.map(|name| write::arn(edit.account, write::kind_name(User), &user.path, name)).collect())
}

/// The name that a recovery has taken from an identity.
fn later_name(tags: &[(String, String)]) -> Option<&str> {
    tags.iter().find(|(key, _)| key == LATER_NAME).map(|(_, name)| name.as_str())
}

pub fn nothing() -> Outcome {
    Ok(None)
}

pub fn document(write: impl FnOnce(&mut Xml)) -> Outcome {
    Ok(Some(Xml::fragment(write)))
}
