//! The IAM actions on managed policies. `list_holders` implements ListEntitiesForPolicy, which lists the users, groups
//! and roles that a policy is attached to.

use super::{
    actions::{ActionResult, no_result, xml_result},
    form::Form,
    write,
};
use bulkhead_cell_index::{
    cell_key::CellKey,
    identity::{
        IdentityKind::{Group, Role, User},
        ManagedPolicy,
    },
    restrictions::request_restrictions,
};
use bulkhead_cell_ops::{
    OpError,
    identities::{IdentityEdit, IdentityError, aws_managed, check_path, merge_tags, remove_tags},
};

/// The managed policy with the ARN in the request.
pub fn requested_policy(form: &Form, edit: &IdentityEdit<'_>) -> Result<ManagedPolicy, OpError> {
    let policy = edit.managed_policy(form.policy_name()?)?;
    let arn = form.required("PolicyArn")?;
    if write::policy_arn(edit.account, &policy) == arn {
        return Ok(policy);
    }
    Err(IdentityError::NoSuchEntity(format!("policy {arn}")).into())
}

/// Returns the ARNs on which a managed policy action is authorized: that of a new policy given by `PolicyName`, and
/// that of an existing policy given by `PolicyArn`. The policies need not exist. Both ARNs are checked, because the
/// action may use either one.
///
/// # Errors
/// Fails with `Invalid` if the request specifies neither.
pub fn requested_arns(form: &Form, edit: &IdentityEdit<'_>) -> Result<Vec<String>, OpError> {
    let new_policy_name = form.get("PolicyName");
    let new_arn = new_policy_name.map(|name| write::arn(edit.account, "policy", form.get("Path").unwrap_or("/"), name));
    if new_arn.is_some() && form.get("PolicyArn").is_none() {
        return Ok(new_arn.into_iter().collect());
    }

    let requested_arn = form.required("PolicyArn")?;
    let stored_policy = aws_managed::find_managed_policy(edit.view, edit.account, form.policy_name()?)?;
    let existing_arn =
        stored_policy.map_or(requested_arn.to_owned(), |policy| write::policy_arn(edit.account, &policy));
    Ok(new_arn.into_iter().chain([existing_arn]).collect())
}

pub fn create(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    if let Some(path) = form.get("Path") {
        check_path(path)?;
    }

    let description = form.get("Description").map(str::to_owned);
    let name = form.required("PolicyName")?;
    let path = form.get("Path").unwrap_or("/");
    let policy = edit.create_managed_policy(
        name,
        path,
        (description, form.tags()),
        form.required("PolicyDocument")?.to_owned(),
    )?;

    xml_result(|xml| xml.parent_element("Policy", |xml| write::policy(xml, edit.account, &policy, 0)))
}

pub fn get(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    let policy = requested_policy(form, edit)?;
    let attachment_count = edit.attached_identities(&policy.name)?.len();
    xml_result(|xml| xml.parent_element("Policy", |xml| write::policy(xml, edit.account, &policy, attachment_count)))
}

pub fn delete(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    // Call `delete_managed_policy` even if the policy does not exist, because an earlier attempt of this request may
    // have deleted it.
    match requested_policy(form, edit) {
        Ok(policy) => edit.delete_managed_policy(&policy.name)?,
        Err(_) if edit.managed_policy(form.policy_name()?).is_err() => {
            edit.delete_managed_policy(form.policy_name()?)?
        }
        Err(error) => return Err(error),
    }

    no_result()
}

pub fn list(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    let (include_customer_managed, include_aws_managed) = match form.get("Scope") {
        None | Some("All") => (true, true),
        Some("Local") => (true, false),
        Some("AWS") => (false, true),
        Some(other) => {
            return Err(IdentityError::Invalid(format!("Scope is {other} and must be All, AWS or Local.")).into());
        }
    };

    let prefix = form.get("PathPrefix").unwrap_or("/");
    let mut policies = if include_customer_managed { edit.view.managed_policies(edit.account)? } else { Vec::new() };
    policies.extend(aws_managed::all().filter(|_| include_aws_managed));
    policies.retain(|policy| policy.path.starts_with(prefix));
    policies.sort_unstable_by(|a, b| a.name.cmp(&b.name));

    let (page, next_marker) = form.paginate(policies, |policy| &policy.name)?;
    let attachment_counts = edit.attachment_counts()?;
    let policies_with_counts = page
        .into_iter()
        .map(|policy| (attachment_counts.get(&policy.name.to_ascii_lowercase()).copied().unwrap_or(0), policy));
    let policies_with_counts: Vec<_> = policies_with_counts
        .filter(|(attachment_count, _)| *attachment_count > 0 || !form.is_true("OnlyAttached"))
        .collect();

    xml_result(|xml| {
        write::members(xml, "Policies", &policies_with_counts, |xml, (attachment_count, policy)| {
            write::policy(xml, edit.account, policy, *attachment_count)
        });
        write::pagination(xml, next_marker.as_deref());
    })
}

pub fn tag(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    let name = requested_policy(form, edit)?.name;
    edit.change_managed_policy_tags(&name, |tags| merge_tags(tags, form.tags()))?;
    edit.record_restrictions_if_needed(request_restrictions::for_tags_set(
        &format!("policy {}", name.to_ascii_lowercase()),
        &form.tags(),
    ))?;
    no_result()
}

pub fn untag(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    let keys = form.tag_keys();
    let name = requested_policy(form, edit)?.name;
    edit.change_managed_policy_tags(&name, |tags| remove_tags(tags, &keys))?;
    edit.record_restrictions_if_needed(request_restrictions::for_tags_removed(
        &format!("policy {}", name.to_ascii_lowercase()),
        &keys,
    ))?;
    no_result()
}

pub fn list_tags(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    let policy = requested_policy(form, edit)?;
    xml_result(|xml| {
        write::tags(xml, &policy.tags);
        write::pagination(xml, None);
    })
}

pub fn list_holders(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    let attached_identities = edit.attached_identities(&requested_policy(form, edit)?.name)?;
    let identities_of_kind = |kind| {
        attached_identities
            .iter()
            .filter(|(identity_kind, _)| *identity_kind == kind)
            .map(|(_, identity)| identity)
            .collect::<Vec<_>>()
    };
    xml_result(|xml| {
        write::members(xml, "PolicyGroups", &identities_of_kind(Group), |xml, group| {
            xml.text("GroupName", &group.name);
            xml.text("GroupId", &group.id);
        });

        write::members(xml, "PolicyUsers", &identities_of_kind(User), |xml, user| {
            xml.text("UserName", &user.name);
            xml.text("UserId", &user.id);
        });

        write::members(xml, "PolicyRoles", &identities_of_kind(Role), |xml, role| {
            xml.text("RoleName", &role.name);
            xml.text("RoleId", &role.id);
        });
        write::pagination(xml, None);
    })
}

pub fn create_version(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    let document = form.required("PolicyDocument")?.to_owned();
    let (policy, number) =
        edit.add_policy_version(&requested_policy(form, edit)?.name, document, form.is_true("SetAsDefault"))?;
    let new_version = policy.versions.iter().find(|version| version.number == number);
    xml_result(|xml| {
        xml.parent_element("PolicyVersion", |xml| {
            if let Some(new_version) = new_version {
                write::version(xml, new_version, policy.default_version, false);
            }
        });
    })
}

pub fn get_version(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    let policy = requested_policy(form, edit)?;
    let number = form.policy_version()?;
    let missing_error = || IdentityError::NoSuchEntity(format!("policy version v{number}"));
    let policy_version = policy.versions.iter().find(|version| version.number == number).ok_or_else(missing_error)?;
    xml_result(|xml| {
        xml.parent_element("PolicyVersion", |xml| write::version(xml, policy_version, policy.default_version, true))
    })
}

pub fn list_versions(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    let policy = requested_policy(form, edit)?;
    xml_result(|xml| {
        write::members(xml, "Versions", &policy.versions, |xml, version| {
            write::version(xml, version, policy.default_version, false)
        });
        write::pagination(xml, None);
    })
}

pub fn set_default_version(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    edit.set_default_policy_version(&requested_policy(form, edit)?.name, form.policy_version()?)?;
    no_result()
}

pub fn delete_version(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    edit.delete_policy_version(&requested_policy(form, edit)?.name, form.policy_version()?)?;
    no_result()
}
