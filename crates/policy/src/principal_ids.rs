//! Adds the unique ids of users and roles to the text of a policy, and removes them again.
//!
//! Clients specify a user or a role by its ARN. In the stored policy, that ARN is replaced by the pair
//! `["ARN","ARN ID"]`, and the rest of the text is unchanged. Evaluation uses the id, so a user that is deleted and
//! recreated with the same name does not inherit access. Builds that do not support ids ignore the second entry and use
//! the first.

use crate::principal::Principal;
use serde_json::Value;
use std::ops::Range;

/// Replaces the ARNs of users, roles and role sessions in a valid policy with pairs of ARN and id. `lookup_id` returns
/// `None` for principals whose id is unknown.
///
/// # Errors
/// Returns any error from `lookup_id`.
pub fn add_principal_ids<E>(
    document: &str,
    mut lookup_id: impl FnMut(&str) -> Result<Option<String>, E>,
) -> Result<String, E> {
    let mut replacements = Vec::new();
    for (range, name) in find_aws_principals(document) {
        if matches!(Principal::parse(&name), Ok(Principal::Arn(_) | Principal::Id(_)))
            && let Some(id) = lookup_id(&name)?
        {
            let arn_with_id = format!("{name} {id}");
            replacements.push((range, Value::from([name, arn_with_id]).to_string()));
        }
    }

    Ok(apply_replacements(document, replacements))
}

/// Reverses [`add_principal_ids`] before a policy is returned to a client. `display_name` receives the ARN and the id
/// of each pair, and returns the name to display.
///
/// # Errors
/// Returns any error from `display_name`.
pub fn strip_principal_ids<E>(
    document: &str,
    mut display_name: impl FnMut(&str, &str) -> Result<String, E>,
) -> Result<String, E> {
    let mut replacements = Vec::new();
    for pair in find_aws_principals(document).windows(2) {
        let [(first_range, arn), (second_range, arn_with_id)] = pair else { continue };
        let is_pair = document[..first_range.start].ends_with('[')
            && document[first_range.end..second_range.start] == *","
            && document[second_range.end..].starts_with(']');
        if let Some(id) = id_from_pair(arn, arn_with_id).filter(|_| is_pair) {
            replacements
                .push((first_range.start - 1..second_range.end + 1, Value::from(display_name(arn, id)?).to_string()));
        }
    }

    Ok(apply_replacements(document, replacements))
}

/// Extracts the id from `arn_with_id`, the second entry of a pair `["ARN","ARN ID"]`.
pub fn id_from_pair<'n>(arn: &str, arn_with_id: &'n str) -> Option<&'n str> {
    arn_with_id.strip_prefix(arn)?.strip_prefix(' ')
}

/// Finds the principals of type `AWS` in a valid policy, with their byte ranges in its text. It is enough to search for
/// the field name `AWS`, because no other field in a policy has that name.
fn find_aws_principals(document: &str) -> Vec<(Range<usize>, String)> {
    let mut principals = Vec::new();
    let mut in_aws_field = false;
    let mut cursor = 0;
    while let Some(start) = document[cursor..].find('"').map(|offset| cursor + offset) {
        let mut strings = serde_json::Deserializer::from_str(&document[start..]).into_iter::<String>();
        let Some(Ok(text)) = strings.next() else { break };
        cursor = start + strings.byte_offset();
        if document[cursor..].trim_start().starts_with(':') {
            in_aws_field = text == "AWS";
        } else if in_aws_field {
            principals.push((start..cursor, text));
        }
    }

    principals
}

fn apply_replacements(document: &str, replacements: Vec<(Range<usize>, String)>) -> String {
    let mut text = String::with_capacity(document.len());
    let mut copied_to = 0;
    for (range, new) in replacements {
        text.push_str(&document[copied_to..range.start]);
        text.push_str(&new);
        copied_to = range.end;
    }

    text.push_str(&document[copied_to..]);
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::convert::Infallible;

    const BOB: &str = "arn:aws:iam::100000000000:user/bob";

    #[test]
    fn only_principals_are_rewritten_and_round_trip() {
        let original = format!(
            r#"{{ "Statement" : [{{"Sid": "AWS", "Principal" : {{"AWS" : "{BOB}"}}, "Condition": {{"ArnLike": {{"aws:PrincipalArn": "{BOB}"}}}}}},
                {{"NotPrincipal": {{"CanonicalUser": "{BOB}", "AWS": ["100000000000", "{BOB}", "arn:aws:iam::100000000000:role/\u0022"]}}, "Sid": "\"{BOB}"}},
                {{"Principal": "*", "Resource": "{BOB}"}}]}}"#
        );

        let lookup_id = |arn: &str| Ok::<_, Infallible>((arn == BOB).then(|| "AIDA1".to_owned()));
        let stored = add_principal_ids(&original, lookup_id).expect("no errors");
        let pair = format!(r#"["{BOB}","{BOB} AIDA1"]"#);
        assert_eq!(stored.matches(&pair).count(), 2, "{stored}");
        assert!(stored.contains(&format!(r#"{{"AWS" : {pair}}}, "Condition""#)), "{stored}");
        assert!(stored.contains(&format!(r#"["100000000000", {pair}, "arn"#)), "{stored}");

        let display_name = |arn: &str, id: &str| {
            assert_eq!((arn, id), (BOB, "AIDA1"));
            Ok::<_, Infallible>(arn.to_owned())
        };

        assert_eq!(strip_principal_ids(&stored, display_name), Ok(original));
        assert_eq!(
            strip_principal_ids(&stored, |_, id| Ok::<_, Infallible>(id.into())),
            Ok(stored.replace(&pair, r#""AIDA1""#))
        );
    }
}
