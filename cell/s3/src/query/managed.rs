//! The actions on managed policies.

use super::{
    actions::{Outcome, document, nothing},
    form::Form,
    write,
};
use bulkhead_cell_index::{
    identity::{
        IdentityKind::{Group, Role, User},
        ManagedPolicy,
    },
    restrictions::requests,
    seal::CellKey,
};
use bulkhead_cell_ops::{
    OpError,
    identities::{Edit, IdentityError, check_path, merge_tags, provided, remove_tags},
};

/// The managed policy with the ARN in the request.
pub fn policy_of(form: &Form, edit: &Edit<'_>) -> Result<ManagedPolicy, OpError> {
    let policy = edit.managed_policy(form.policy_name()?)?;
    let arn = form.need("PolicyArn")?;
    if write::policy_arn(edit.account, &policy) == arn {
        return Ok(policy);
    }
    Err(IdentityError::NoSuchEntity(format!("policy {arn}")).into())
}

/// The ARNs of the managed policies that the request names, for policies about them: the one that it makes by its name, another by its ARN. They need
/// not exist. All count, as an action may use only one of them.
///
/// # Errors
/// `Invalid` when the request names none.
pub fn arns_of(form: &Form, edit: &Edit<'_>) -> Result<Vec<String>, OpError> {
    let new = form.get("PolicyName");
    let new = new.map(|name| write::arn(edit.account, "policy", form.get("Path").unwrap_or("/"), name));
    if new.is_some() && form.get("PolicyArn").is_none() {
        return Ok(new.into_iter().collect());
    }
    let named = form.need("PolicyArn")?;
    let found = provided::managed_policy(edit.view, edit.account, form.policy_name()?)?;
    let known = found.map_or(named.to_owned(), |policy| write::policy_arn(edit.account, &policy));
    Ok(new.into_iter().chain([known]).collect())
}

pub fn create(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    if let Some(path) = form.get("Path") {
        check_path(path)?;
    }
    let description = form.get("Description").map(str::to_owned);
    let name = form.need("PolicyName")?;
    let path = form.get("Path").unwrap_or("/");
    let policy =
        edit.create_managed(name, path, (description, form.tags()), form.need("PolicyDocument")?.to_owned())?;
    document(|xml| xml.group("Policy", |xml| write::policy(xml, edit.account, &policy, 0)))
}

pub fn get(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    let policy = policy_of(form, edit)?;
    let holders = edit.holders(&policy.name)?.len();
    document(|xml| xml.group("Policy", |xml| write::policy(xml, edit.account, &policy, holders)))
}

pub fn delete(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    // One that is gone may have been deleted by the same request, sent twice.
    match policy_of(form, edit) {
        Ok(policy) => edit.delete_managed(&policy.name)?,
        Err(_) if edit.managed_policy(form.policy_name()?).is_err() => edit.delete_managed(form.policy_name()?)?,
        Err(error) => return Err(error),
    }
    nothing()
}

pub fn list(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    let (with_own, with_provided) = match form.get("Scope") {
        None | Some("All") => (true, true),
        Some("Local") => (true, false),
        Some("AWS") => (false, true),
        Some(other) => {
            return Err(IdentityError::Invalid(format!("Scope is {other} and must be All, AWS or Local.")).into());
        }
    };
    let prefix = form.get("PathPrefix").unwrap_or("/");
    let mut policies = if with_own { edit.view.managed_policies(edit.account)? } else { Vec::new() };
    policies.extend(provided::all().filter(|_| with_provided));
    policies.retain(|policy| policy.path.starts_with(prefix));
    policies.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    let (page, next) = form.page(policies, |policy| &policy.name)?;
    let counts = edit.holder_counts()?;
    let held =
        page.into_iter().map(|policy| (counts.get(&policy.name.to_ascii_lowercase()).copied().unwrap_or(0), policy));
    let held: Vec<_> = held.filter(|(holders, _)| *holders > 0 || !form.is_true("OnlyAttached")).collect();
    document(|xml| {
        write::members(xml, "Policies", &held, |xml, (holders, policy)| {
            write::policy(xml, edit.account, policy, *holders)
        });
        write::page_end(xml, next.as_deref());
    })
}

pub fn tag(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    let name = policy_of(form, edit)?.name;
    edit.tag_managed(&name, |tags| merge_tags(tags, form.tags()))?;
    edit.override_unsent(requests::tags_set(&format!("policy {}", name.to_ascii_lowercase()), &form.tags()))?;
    nothing()
}

pub fn untag(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    let keys = form.tag_keys();
    let name = policy_of(form, edit)?.name;
    edit.tag_managed(&name, |tags| remove_tags(tags, &keys))?;
    edit.override_unsent(requests::tags_removed(&format!("policy {}", name.to_ascii_lowercase()), &keys))?;
    nothing()
}

pub fn list_tags(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    let policy = policy_of(form, edit)?;
    document(|xml| {
        write::tags(xml, &policy.tags);
        write::page_end(xml, None);
    })
}

pub fn list_holders(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    let holders = edit.holders(&policy_of(form, edit)?.name)?;
    let of = |kind| holders.iter().filter(|(found, _)| *found == kind).map(|(_, one)| one).collect::<Vec<_>>();
    document(|xml| {
        write::members(xml, "PolicyGroups", &of(Group), |xml, group| {
            xml.text("GroupName", &group.name);
            xml.text("GroupId", &group.id);
        });
        write::members(xml, "PolicyUsers", &of(User), |xml, user| {
            xml.text("UserName", &user.name);
            xml.text("UserId", &user.id);
        });
        write::members(xml, "PolicyRoles", &of(Role), |xml, role| {
            xml.text("RoleName", &role.name);
            xml.text("RoleId", &role.id);
        });
        write::page_end(xml, None);
    })
}

pub fn create_version(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    let text = form.need("PolicyDocument")?.to_owned();
    let (policy, number) = edit.add_version(&policy_of(form, edit)?.name, text, form.is_true("SetAsDefault"))?;
    let made = policy.versions.iter().find(|version| version.number == number);
    document(|xml| {
        xml.group("PolicyVersion", |xml| {
            if let Some(made) = made {
                write::version(xml, made, policy.default, false);
            }
        });
    })
}

pub fn get_version(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    let policy = policy_of(form, edit)?;
    let number = form.version()?;
    let missing = || IdentityError::NoSuchEntity(format!("policy version v{number}"));
    let found = policy.versions.iter().find(|version| version.number == number).ok_or_else(missing)?;
    document(|xml| xml.group("PolicyVersion", |xml| write::version(xml, found, policy.default, true)))
}

pub fn list_versions(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    let policy = policy_of(form, edit)?;
    document(|xml| {
        write::members(xml, "Versions", &policy.versions, |xml, one| write::version(xml, one, policy.default, false));
        write::page_end(xml, None);
    })
}

pub fn set_default_version(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    edit.set_default(&policy_of(form, edit)?.name, form.version()?)?;
    nothing()
}

pub fn delete_version(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    edit.delete_version(&policy_of(form, edit)?.name, form.version()?)?;
    nothing()
}
