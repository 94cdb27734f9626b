//! Rewords messages for the operator of a single server, who has no reason to know that it consists of a cell, a node,
//! a router and a control plane. The code that writes a message is shared with fleets, and need not know its reader.

/// Phrases that are too specific to be part of a tenant's name or key. Earlier entries take precedence.
const SPECIFIC_PHRASES: [(&str, &str); 17] = [
    (
        "give every control plane machine the same target and key, and every worker the same target, at the same paths",
        "check that the target is mounted or reachable, and that the server can read its key and credentials",
    ),
    ("mounted on every control plane machine and worker", "mounted"),
    ("unless their cell is lost", "unless the server's disk is lost"),
    ("into the account. If the cell is lost, write it off first", "into the account"),
    ("exists in cell standalone. If that cell is lost, write it off first", "already exists"),
    ("An account cannot span cells", "The disk may fill up first"),
    ("have them emptied, or move their accounts", "have them emptied"),
    ("any node of cell standalone", "the server"),
    (
        "Start the server or the local fleet (`bulkhead dev up`), or specify --endpoint",
        "Start the server, or see its log",
    ),
    ("lost together with the fleet", "lost together with it"),
    ("outside the fleet", "outside the server"),
    ("Cell standalone", "The server"),
    ("cell standalone", "the server"),
    ("node standalone-1", "the server"),
    ("host standalone", "the server"),
    ("control-plane-standalone", "the server"),
    ("its last snapshot of the directory", "the last snapshot of its accounts and settings"),
];

const GENERAL_PHRASES: [(&str, &str); 12] = [
    ("the account's cell", "the server"),
    ("this control plane node", "the server"),
    ("the control plane", "the server"),
    ("The control plane", "The server"),
    ("the cell", "the server"),
    ("The cell", "The server"),
    ("its cell", "the server"),
    ("their cell", "the server"),
    ("the router", "the server"),
    ("the node", "the server"),
    ("this node", "the server"),
    ("this router", "the server"),
];

/// Rewords an error, a line of the log, or a sentence of the health report.
pub fn reword(message: &str) -> String {
    replace_all(&reword_listing(message), &GENERAL_PHRASES)
}

/// Like [`reword`], for a text that may list the names and keys of tenants.
pub fn reword_listing(text: &str) -> String {
    replace_all(text, &SPECIFIC_PHRASES)
}

fn replace_all(text: &str, phrases: &[(&str, &str)]) -> String {
    phrases.iter().fold(text.to_owned(), |text, (phrase, replacement)| replace_words(&text, phrase, replacement))
}

/// Replaces `phrase` except where it is part of a longer word, an option or a path.
fn replace_words(text: &str, phrase: &str, replacement: &str) -> String {
    let continues_word = |character: char| character.is_alphanumeric() || "-_/".contains(character);
    let mut result = String::new();
    let mut copied = 0;
    for (start, _) in text.match_indices(phrase) {
        let end = start + phrase.len();
        if !text[..start].ends_with(continues_word) && !text[end..].starts_with(continues_word) {
            result.push_str(&text[copied..start]);
            result.push_str(replacement);
            copied = end;
        }
    }
    result + &text[copied..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_become_the_server_but_commands_and_keys_stay() {
        assert_eq!(reword("the node's log on host standalone"), "the server's log on the server");
        assert_eq!(
            reword_listing("Account a exists in cell standalone. If that cell is lost, write it off first.\n"),
            "Account a already exists.\n"
        );
        for text in ["bulkhead usage --cell standalone", "bulkhead cell jobs standalone", "the cells", "a/the node"] {
            assert_eq!(reword(text), text);
        }
        assert_eq!(reword_listing("object a/in the cell, in cell standalone"), "object a/in the cell, in the server");
    }
}
