//! Splits stored IAM policies into statements, and compares the access that they allow. All replicas of the index must
//! compute the same results, so any change in behaviour here requires a new data format.

use super::{
    conditions,
    values::{
        VARIABLE_PREFIX, add_overlap_patterns, as_list, common_values, has_extra_variable, is_disjoint_from,
        list_elements, union_values, values_cover, values_not_in,
    },
};
use bulkhead_model::AccountId;
use bulkhead_policy::{Policy, READ_UNDO_LOG};
use serde_json::{Map, Value, json};

/// The version of the policy language that has variables.
const POLICY_LANGUAGE_VERSION: &str = "2012-10-17";
const ESCAPED_VARIABLE_PREFIX: &str = "${$}{";
/// A condition that is never met.
const NEVER_TRUE_CONDITION: &str = r#"{"DateLessThan":{"aws:CurrentTime":"1971-01-01T00:00:00Z"}}"#;
/// The prefix of a wildcard grant. It is used for grants that are plain text instead of policy statements: for example,
/// `any acl` matches all grants that start with `acl`.
pub const WILDCARD_PREFIX: &str = "any ";
const LIST_FIELDS: [&str; 3] = ["Action", "Resource", PRINCIPAL];
const FIELDS_AND_NEGATIONS: [[&str; 2]; 2] = [["Action", "NotAction"], ["Resource", "NotResource"]];
const CONDITION: &str = "Condition";
const PRINCIPAL: &str = "Principal";
const PRINCIPAL_ARN: &str = "aws:PrincipalArn";

pub struct PolicyDocument {
    fields: Map<String, Value>,
    pub statements: Vec<Value>,
}

impl PolicyDocument {
    /// Parses a policy. Stored policies are always valid, so parsing fails only for an empty text, which gives a
    /// document without statements.
    pub fn parse(text: &str) -> Self {
        let empty = || Map::from_iter([("Version".to_owned(), POLICY_LANGUAGE_VERSION.into())]);
        let mut fields: Map<_, _> = serde_json::from_str(text).unwrap_or_else(|_| empty());
        let mut statements = fields.remove("Statement").map(|value| as_list(&value).to_vec()).unwrap_or_default();

        // Older versions of the policy language have no variables. Escape `${` in such documents, so that their
        // statements keep their meaning when they are combined with those of other documents.
        if fields.get("Version").is_none_or(|version| version != POLICY_LANGUAGE_VERSION) {
            for statement in &mut statements {
                *statement = parse_grant(&statement.to_string().replace(VARIABLE_PREFIX, ESCAPED_VARIABLE_PREFIX));
            }
        }
        Self { fields, statements }
    }

    pub fn denials(&self) -> Vec<String> {
        self.statements.iter().filter(|statement| is_denial(statement)).map(canonical_text).collect()
    }

    /// Adds a condition that is never met to every statement. This keeps a policy valid if it must have a statement but
    /// must not allow anything.
    pub fn disable(&mut self) {
        for statement in self.statements.iter_mut().filter_map(Value::as_object_mut) {
            statement.insert(CONDITION.into(), serde_json::from_str(NEVER_TRUE_CONDITION).expect("valid JSON"));
        }
    }

    /// Serializes the document. Returns an empty string if there are no statements.
    pub fn into_text(mut self) -> String {
        if self.statements.is_empty() {
            return String::new();
        }
        if self.statements.iter().any(|statement| statement.to_string().contains(VARIABLE_PREFIX)) {
            self.fields.insert("Version".into(), POLICY_LANGUAGE_VERSION.into());
        }
        self.fields.insert("Statement".into(), self.statements.into());
        Value::Object(self.fields).to_string()
    }
}

pub fn is_denial(statement: &Value) -> bool {
    statement["Effect"] == "Deny"
}

/// The statement with sorted keys, and without white space or `Sid`.
pub fn canonical_text(statement: &Value) -> String {
    let mut fields = statement.as_object().cloned().unwrap_or_default();
    fields.remove("Sid");
    Value::Object(fields).to_string()
}

/// Parses the text of a grant. A policy statement becomes a JSON object, and any other grant becomes a JSON string.
pub fn parse_grant(grant: &str) -> Value {
    serde_json::from_str(grant).unwrap_or_else(|_| grant.into())
}

/// Whether the grant `wide` provably allows everything that `narrow` does.
pub fn grant_covers(wide: &Value, narrow: &Value) -> bool {
    if let Some(kind) = wide.as_str().and_then(|grant| grant.strip_prefix(WILDCARD_PREFIX)) {
        return narrow.as_str().is_some_and(|grant| grant.starts_with(kind));
    }

    match wide {
        Value::Object(_) if grants_undo_log(narrow) && !grants_undo_log(wide) => false,
        Value::Object(fields) => fields.iter().all(|(name, value)| field_covers(name, value, narrow)),
        _ => wide == narrow,
    }
}

/// Whether the statement allows reading the undo log. No wildcard allows that, so comparing patterns is not enough.
/// Policies can contain the action only from data format 16 on.
fn grants_undo_log(statement: &Value) -> bool {
    !is_denial(statement) && as_list(&statement["Action"]).iter().any(is_undo_log_action)
}

fn is_undo_log_action(action: &Value) -> bool {
    action.as_str().is_some_and(|name| name.eq_ignore_ascii_case(READ_UNDO_LOG))
}

fn field_covers(name: &str, wide: &Value, narrow: &Value) -> bool {
    match (name, narrow.get(name), opposite_field(name).and_then(|name| narrow.get(name))) {
        (CONDITION, ..) => conditions::condition_covers(wide, &narrow[CONDITION]),
        (PRINCIPAL, Some(values), _) => values_cover(wide, values) || is_limited_to_principals(wide, narrow),
        ("Action" | "Resource", Some(values), _) => values_cover(wide, values),
        ("Action" | "Resource", _, Some(_)) => values_cover(wide, &"*".into()),
        ("NotResource", same_field, opposite_values)
            if same_field.or(opposite_values).is_some_and(|other| has_extra_variable(wide, other)) =>
        {
            false
        }
        ("NotAction" | "NotResource", Some(excluded), _) => values_cover(excluded, wide),
        (_, None, Some(values)) => list_elements(values).iter().all(|value| is_disjoint_from(value, wide)),
        (_, value, _) => value == Some(wide),
    }
}

fn opposite_field(name: &str) -> Option<&'static str> {
    FIELDS_AND_NEGATIONS
        .into_iter()
        .flat_map(|[field, other]| [(field, other), (other, field)])
        .find(|pair| pair.0 == name)
        .map(|pair| pair.1)
}

/// Whether `statement` provably allows some of the requests that the statement `withdrawn` allowed.
pub fn allows_part_of(statement: &Value, withdrawn: &Value) -> bool {
    intersect_fields(statement, withdrawn).is_some()
}

/// Returns statements that allow the requests that both arguments provably allow.
pub fn intersection(first: &Value, second: &Value) -> Vec<Value> {
    let intersect_as_account_grants = |account_grant: &Value, user_grant: &Value| {
        intersect_fields(account_grant, &as_account_grant(user_grant, account_grant)?)
    };
    [
        intersect_fields(first, second),
        intersect_as_account_grants(first, second),
        intersect_as_account_grants(second, first),
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn intersect_fields(first: &Value, other: &Value) -> Option<Value> {
    let mut extended = first.clone();
    if let Some(resources) = extended.get_mut("Resource").filter(|value| !values_cover(&other["Resource"], value)) {
        add_overlap_patterns(resources, &other["Resource"]);
    }
    if let Some(condition) = extended.get_mut(CONDITION).filter(|value| **value != other[CONDITION]) {
        *condition = conditions::with_overlap_patterns(condition, &other[CONDITION]);
    }

    let mut common_fields = Map::new();
    for (statement, other) in [(&extended, other), (other, &extended)] {
        for (name, values) in statement.as_object()? {
            if common_fields.contains_key(name) {
                continue;
            }

            let value = match (name.as_str(), other.get(name), opposite_field(name).and_then(|name| other.get(name))) {
                (CONDITION, ..) => conditions::intersection(values, &other[CONDITION])?,
                ("Action" | "Resource" | PRINCIPAL, Some(other_value), _) => common_values(values, other_value)?,
                ("NotAction" | "NotResource", Some(other_value), _) => union_values(values, other_value),
                // A statement cannot have both `Action` and `NotAction`, or both `Resource` and `NotResource`.
                ("NotAction" | "NotResource", _, Some(other_value)) if values_cover(other_value, &"*".into()) => {
                    values.clone()
                }
                ("Action" | "Resource", _, Some(excluded)) if !values_cover(values, &"*".into()) => {
                    let remaining_values: Vec<_> =
                        list_elements(values).iter().filter(|item| is_disjoint_from(item, excluded)).cloned().collect();
                    (!remaining_values.is_empty()).then_some(remaining_values)?.into()
                }
                (_, None, Some(_)) => continue,
                (_, other_value, _) => other_value.filter(|other_value| *other_value == values)?.clone(),
            };

            common_fields.insert(name.clone(), value);
        }
    }

    let mut common = Value::from(common_fields);
    if grants_undo_log(&common) && !(grants_undo_log(first) && grants_undo_log(other)) {
        let actions: Vec<_> =
            as_list(&common["Action"]).iter().filter(|action| !is_undo_log_action(action)).cloned().collect();
        common["Action"] = (!actions.is_empty()).then_some(actions)?.into();
    }
    Some(common)
}

/// Rewrites `user_grant` as a grant to the accounts in `account_grant`, with a condition on the principal's ARN.
/// Returns `None` if none of its users or roles belongs to those accounts.
///
/// This form is the common part of the two grants, because a grant to an account also requires an identity policy,
/// whereas a grant to one of its users or roles does not.
#[expect(clippy::disallowed_methods, reason = "the `json!` macro calls `unwrap`")]
fn as_account_grant(user_grant: &Value, account_grant: &Value) -> Option<Value> {
    let account_id = |arn: &str| arn.split(':').nth(4).unwrap_or(arn).to_owned();
    let is_account = |name: &&str| name.ends_with(":root") || name.bytes().all(|byte| byte.is_ascii_digit());
    let account_principals: Vec<_> = principals(&account_grant[PRINCIPAL]).filter(is_account).collect();
    let is_identity_in_accounts = |arn: &&str| {
        !is_account(arn)
            && account_principals.iter().any(|account_principal| account_id(account_principal) == account_id(arn))
    };
    let identity_arns: Vec<_> = principals(&user_grant[PRINCIPAL]).filter(is_identity_in_accounts).collect();
    if identity_arns.is_empty() {
        return None;
    }

    let mut statement = user_grant.clone();
    statement[PRINCIPAL] = json!({ "AWS": account_principals });
    statement[CONDITION] =
        conditions::intersection(&json!({ "ArnEquals": { PRINCIPAL_ARN: identity_arns } }), &user_grant[CONDITION])?;
    Some(statement)
}

/// Whether `statement` has a condition on the principal's ARN that admits only users and roles in `allowed_principals`.
fn is_limited_to_principals(allowed_principals: &Value, statement: &Value) -> bool {
    let condition_arns = as_list(&statement[CONDITION]["ArnEquals"][PRINCIPAL_ARN]);
    !condition_arns.is_empty()
        && condition_arns.iter().all(|condition_arn| principals(allowed_principals).any(|arn| condition_arn == arn))
}

/// Whether a statement may apply to an account other than `owner`.
pub fn may_apply_to_other_accounts(grant: &str, owner: AccountId) -> bool {
    let principal = &parse_grant(grant)[PRINCIPAL];
    principal == "*"
        || principal.get("CanonicalUser").is_some()
        || principals(principal).any(|name| !name.contains(&owner.to_string()))
}

fn principals(principal: &Value) -> impl Iterator<Item = &str> {
    list_elements(&principal["AWS"]).iter().filter_map(|name| name.as_str().or(name[0].as_str()))
}

/// The parts of `statement` whose actions, resources, principals or condition values do not occur in `other`.
pub fn parts_not_in(statement: &Value, other: &Value) -> Vec<Value> {
    let remaining_lists =
        LIST_FIELDS.into_iter().filter_map(|name| Some((name, values_not_in(statement.get(name)?, other.get(name)?)?)));
    let conditions = conditions::differences(&statement[CONDITION], &other[CONDITION]).map(|rest| (CONDITION, rest));

    let with_field = |(name, rest): (&str, Value)| {
        let mut part = statement.clone();
        part[name] = rest;
        part
    };
    let undo_log = (grants_undo_log(statement) && !grants_undo_log(other)).then(|| ("Action", READ_UNDO_LOG.into()));
    remaining_lists.chain(conditions).chain(undo_log).map(with_field).collect()
}

/// Removes the actions that apply to none of the statement's resources, because a bucket policy with such actions is
/// invalid. Returns `None` if no action remains.
#[expect(clippy::disallowed_methods, reason = "the `json!` macro calls `unwrap`")]
pub fn remove_inapplicable_actions(mut statement: Value, bucket: &str) -> Option<Value> {
    let Some((actions, resources)) = statement.get("Action").zip(statement.get("Resource")) else {
        return Some(statement);
    };
    let is_applicable = |action: &&Value| {
        let single_action_statement =
            json!({ "Effect": "Deny", "Principal": "*", "Action": action, "Resource": resources });
        Policy::for_bucket(
            &json!({ "Version": POLICY_LANGUAGE_VERSION, "Statement": [single_action_statement] }).to_string(),
            bucket,
        )
        .is_ok()
    };

    let applicable_actions: Vec<_> = as_list(actions).iter().filter(is_applicable).cloned().collect();
    if applicable_actions.len() < as_list(actions).len() {
        statement["Action"] = (!applicable_actions.is_empty()).then_some(applicable_actions)?.into();
    }
    Some(statement)
}
