//! The unique ids of users and roles in the text of a policy.
//!
//! Clients name a user or a role by its ARN. A policy is stored with the pair `["ARN","ARN ID"]` instead, and otherwise as the client sent it. The id is
//! what counts. Versions that know no ids ignore the second name, and go on by the first.

use crate::principal::Principal;
use serde_json::Value;
use std::ops::Range;

/// Replaces the ARNs of users, roles and sessions of roles in a valid policy by these pairs. `id_of` has `None` for those that are known by name only.
///
/// # Errors
/// Those of `id_of`.
pub fn with_ids<E>(document: &str, mut id_of: impl FnMut(&str) -> Result<Option<String>, E>) -> Result<String, E> {
    let mut changes = Vec::new();
    for (place, name) in principals(document) {
        if matches!(Principal::parse(&name), Ok(Principal::Arn(_) | Principal::Id(_)))
            && let Some(id) = id_of(&name)?
        {
            let both = format!("{name} {id}");
            changes.push((place, Value::from([name, both]).to_string()));
        }
    }
    Ok(replaced(document, changes))
}

/// The reverse, for clients. `arn_of` gets the ARN and the id of each pair, and returns the name to show.
///
/// # Errors
/// Those of `arn_of`.
pub fn with_arns<E>(document: &str, mut arn_of: impl FnMut(&str, &str) -> Result<String, E>) -> Result<String, E> {
    let mut changes = Vec::new();
    for pair in principals(document).windows(2) {
        let [(first, arn), (second, name)] = pair else { continue };
        let is_pair = document[..first.start].ends_with('[')
            && document[first.end..second.start] == *","
            && document[second.end..].starts_with(']');
        if let Some(id) = id_behind(arn, name).filter(|_| is_pair) {
            changes.push((first.start - 1..second.end + 1, Value::from(arn_of(arn, id)?).to_string()));
        }
    }
    Ok(replaced(document, changes))
}

/// The id in the second name of a pair.
pub fn id_behind<'n>(arn: &str, name: &'n str) -> Option<&'n str> {
    name.strip_prefix(arn)?.strip_prefix(' ')
}

/// The principals of the kind `AWS` in a valid policy, with their places in its text. Nothing else in a policy has a field of this name.
fn principals(document: &str) -> Vec<(Range<usize>, String)> {
    let mut found = Vec::new();
    let mut is_principal = false;
    let mut from = 0;
    while let Some(begin) = document[from..].find('"').map(|at| from + at) {
        let mut strings = serde_json::Deserializer::from_str(&document[begin..]).into_iter::<String>();
        let Some(Ok(text)) = strings.next() else { break };
        from = begin + strings.byte_offset();
        if document[from..].trim_start().starts_with(':') {
            is_principal = text == "AWS";
        } else if is_principal {
            found.push((begin..from, text));
        }
    }
    found
}

fn replaced(document: &str, changes: Vec<(Range<usize>, String)>) -> String {
    let mut text = String::with_capacity(document.len());
    let mut done = 0;
    for (place, new) in changes {
        text.push_str(&document[done..place.start]);
        text.push_str(&new);
        done = place.end;
    }
    text.push_str(&document[done..]);
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::convert::Infallible;

    const BOB: &str = "arn:aws:iam::100000000000:user/bob";

    #[test]
    fn only_principals_change_and_come_back() {
        let sent = format!(
            r#"{{ "Statement" : [{{"Sid": "AWS", "Principal" : {{"AWS" : "{BOB}"}}, "Condition": {{"ArnLike": {{"aws:PrincipalArn": "{BOB}"}}}}}},
                {{"NotPrincipal": {{"CanonicalUser": "{BOB}", "AWS": ["100000000000", "{BOB}", "arn:aws:iam::100000000000:role/\u0022"]}}, "Sid": "\"{BOB}"}},
                {{"Principal": "*", "Resource": "{BOB}"}}]}}"#
        );
        let id_of = |arn: &str| Ok::<_, Infallible>((arn == BOB).then(|| "AIDA1".to_owned()));
        let stored = with_ids(&sent, id_of).expect("no errors");
        let pair = format!(r#"["{BOB}","{BOB} AIDA1"]"#);
        assert_eq!(stored.matches(&pair).count(), 2, "{stored}");
        assert!(stored.contains(&format!(r#"{{"AWS" : {pair}}}, "Condition""#)), "{stored}");
        assert!(stored.contains(&format!(r#"["100000000000", {pair}, "arn"#)), "{stored}");
        let arn_of = |arn: &str, id: &str| {
            assert_eq!((arn, id), (BOB, "AIDA1"));
            Ok::<_, Infallible>(arn.to_owned())
        };
        assert_eq!(with_arns(&stored, arn_of), Ok(sent));
        assert_eq!(with_arns(&stored, |_, id| Ok::<_, Infallible>(id.into())), Ok(stored.replace(&pair, r#""AIDA1""#)));
    }
}
