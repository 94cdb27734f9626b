//! The implemented IAM and STS actions, each with the kind of resource on which it is authorized and the function that
//! executes it. The table of actions is in [`mod@bulkhead_s3::actions`].

use super::{
    conditions, credentials, federation, form::Form, identities, managed, policies, providers, roles, sessions, write,
};
use crate::{
    error::{Code, Error},
    xml::XmlWriter,
};
use bulkhead_cell_index::{
    cell_key::CellKey,
    identity::IdentityKind::{self, Group, Role, User},
    restrictions::LOST_NEW_NAME_TAG,
};
use bulkhead_cell_ops::{Caller, OpError, authorise::authorise_in_account, identities::IdentityEdit};
use bulkhead_policy::Identity as CallerIdentity;

/// The XML result of an action. `None` means that the action returns nothing, which differs from an empty result.
pub type ActionResult = Result<Option<String>, OpError>;

/// The kind of resource on which an action is authorized.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResourceKind {
    /// The caller itself. No permission is required.
    Caller,
    Account,
    User,
    Group,
    Role,
    /// All users whose path starts with the requested prefix. `Groups` and `Roles` are the same for groups and roles.
    Users,
    Groups,
    Roles,
    /// The user who owns the access key in the request.
    Key,
    Policy,
    /// An OpenID Connect identity provider.
    Provider,
    /// A federated user for whom the caller requests credentials.
    FederatedUser,
    /// A role that the caller wants to assume.
    RoleToAssume,
    /// A console sign-in session that the caller requests for its own access key.
    SignIn,
    /// An object that the caller wants to share.
    SharedObject,
    /// The session given by `AccessKeyId`, or the caller's own session if that parameter is absent.
    Session,
}

pub struct Action {
    /// The action's name in policies, such as `iam:CreateUser`.
    permission: &'static str,
    resource_kind: ResourceKind,
    /// Executes the action.
    pub run: fn(&Form, &mut IdentityEdit<'_>, &CellKey) -> ActionResult,
}

macro_rules! rows {
    (implemented { $($service:ident $name:ident: $resource_kind:ident => $file:ident::$run:ident $(($with:tt))?;)+ } unimplemented $others:tt) => {
        static ACTIONS: &[Action] = &[$(Action {
            permission: concat!(stringify!($service), ":", stringify!($name)),
            resource_kind: ResourceKind::$resource_kind,
            run: rows!(@run $file::$run $($with)?),
        }),+];
    };
    (@run $file:ident::$run:ident) => { $file::$run };
    (@run $file:ident::$run:ident $with:tt) => { |form, edit, _| $file::$run(form, edit, $with) };
}

bulkhead_s3::actions!(rows);

/// # Errors
/// Fails with `InvalidAction` if no action has this name.
pub fn find(name: &str) -> Result<&'static Action, Error> {
    let unknown_action_error = || Error::new(Code::InvalidAction, format!("The action {name} is not implemented."));
    ACTIONS.iter().find(|action| action.name() == name).ok_or_else(unknown_action_error)
}

/// Whether any action belongs to this service.
pub fn is_known_service(service: &str) -> bool {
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
    /// Fails with [`OpError::AccessDenied`] if the caller may not perform the action.
    pub fn authorise(&self, caller: &Caller, form: &Form, edit: &IdentityEdit<'_>) -> Result<(), OpError> {
        if matches!(form.caller(), bulkhead_policy::Caller::Authenticated(CallerIdentity::Federated { .. }))
            && self.resource_kind != ResourceKind::Caller
        {
            let message =
                "Credentials from GetFederationToken cannot call any IAM or STS action except GetCallerIdentity.";
            return Err(OpError::AccessDenied(Some(message.into())));
        }

        let is_role_session =
            matches!(form.caller(), bulkhead_policy::Caller::Authenticated(CallerIdentity::Session { .. }));
        if self.service() == "iam" && !form.has_access_key_permissions() && !is_role_session {
            // Otherwise anyone who obtains temporary credentials could create permanent ones.
            let message = "Credentials from GetSessionToken cannot call IAM.";
            return Err(OpError::AccessDenied(Some(message.into())));
        }

        let caller = &caller.with_condition_values(conditions::condition_values(self.resource_kind, form, edit)?);
        // Tags can grant access, so setting them always needs a permission of its own.
        let tag_permission = conditions::permission_to_tag_new_resource(form).filter(|_| !form.tags().is_empty());
        let mut permissions =
            [self.permission].into_iter().chain(tag_permission).chain(form.new_session_tags.required_permissions());

        let arns = match self.resource_kind {
            ResourceKind::Caller => return Ok(()),
            ResourceKind::RoleToAssume => {
                return permissions.try_for_each(|action| roles::check_may_assume_role(caller, action, form, edit));
            }
            ResourceKind::SignIn => {
                return form
                    .require_permanent_key()
                    .and_then(|_| sessions::authorise(caller, form, self.permission, "*"));
            }
            ResourceKind::SharedObject => {
                return sessions::authorise(caller, form, self.permission, &form.shared_object()?.arn());
            }
            ResourceKind::Session if form.get_allowing_empty("AccessKeyId").is_none() => return Ok(()),
            ResourceKind::Account | ResourceKind::Session => vec!["*".to_owned()],
            ResourceKind::User => identity_arns(form, edit, User)?,
            ResourceKind::Group => identity_arns(form, edit, Group)?,
            ResourceKind::Role => identity_arns(form, edit, Role)?,
            ResourceKind::Users => vec![path_prefix_arn(form, edit, User)],
            ResourceKind::Groups => vec![path_prefix_arn(form, edit, Group)],
            ResourceKind::Roles => vec![path_prefix_arn(form, edit, Role)],
            ResourceKind::Key => access_key_owner_arns(form, edit)?,
            ResourceKind::Policy => managed::requested_arns(form, edit)?,
            ResourceKind::Provider => providers::requested_arns(form, edit)?,
            ResourceKind::FederatedUser => vec![federation::federated_user(form, edit)?.arn()],
        };

        permissions.try_for_each(|action| arns.iter().try_for_each(|arn| authorise_in_account(caller, action, arn)))
    }
}

/// Returns the current ARN of the request's user, group or role, and its new ARN if it is being renamed. A rename needs
/// permission for both names.
fn identity_arns(form: &Form, edit: &IdentityEdit<'_>, kind: IdentityKind) -> Result<Vec<String>, OpError> {
    let name = if kind == User { form.user_name().unwrap_or_default() } else { identities::identity_name(form, kind)? };
    let identity = edit.view.identity(edit.account, kind, name)?;
    let (name, path) = match &identity {
        Some(identity) => (identity.name.as_str(), identity.path.as_str()),
        None => (name, form.get("Path").unwrap_or("/")),
    };

    let arn = |path, name| write::arn(edit.account, write::arn_resource_type(kind), path, name);
    let new_path = form.get("NewPath");
    let mut new_names: Vec<&str> =
        ["NewUserName", "NewGroupName"].into_iter().filter_map(|parameter| form.get(parameter)).collect();
    if new_names.is_empty() && new_path.is_some() {
        new_names.push(name);
    }

    let new_arns = new_names.into_iter().map(|new_name| arn(new_path.unwrap_or(path), new_name));
    let newer_name = identity.as_ref().and_then(|identity| name_from_undone_rename(&identity.tags));
    Ok([arn(path, name)].into_iter().chain(new_arns).chain(newer_name.map(|name| arn(path, name))).collect())
}

/// Returns the ARN for all users, groups or roles below the requested path, as in `arn:aws:iam::123456789012:user/`.
fn path_prefix_arn(form: &Form, edit: &IdentityEdit<'_>, kind: IdentityKind) -> String {
    write::arn(edit.account, write::arn_resource_type(kind), form.get("PathPrefix").unwrap_or("/"), "")
}

/// Returns the ARNs of the user who owns the access key in the request. If the key does not exist, returns the ARN for
/// all users, so that only a caller with permission on all users learns that it is missing.
fn access_key_owner_arns(form: &Form, edit: &IdentityEdit<'_>) -> Result<Vec<String>, OpError> {
    let Ok((owner, _)) = edit.key_owner_and_last_use(form.required("AccessKeyId")?) else {
        return Ok(vec![path_prefix_arn(form, edit, User)]);
    };
    let Some(user) = owner else { return Ok(vec![CallerIdentity::Root(edit.account).arn()]) };
    let user = edit.identity(User, &user)?;
    let names = [user.name.as_str()].into_iter().chain(name_from_undone_rename(&user.tags));
    Ok(names.map(|name| write::arn(edit.account, write::arn_resource_type(User), &user.path, name)).collect())
}

/// If a restore or failover undid the renaming of a user or group, returns the newer name, which is kept in a tag.
/// Managing the identity requires permission for that name too.
fn name_from_undone_rename(tags: &[(String, String)]) -> Option<&str> {
    tags.iter().find(|(key, _)| key == LOST_NEW_NAME_TAG).map(|(_, name)| name.as_str())
}

pub fn no_result() -> ActionResult {
    Ok(None)
}

pub fn xml_result(write: impl FnOnce(&mut XmlWriter)) -> ActionResult {
    Ok(Some(XmlWriter::fragment(write)))
}
