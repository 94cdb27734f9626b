//! A small XML tree, for the documents of requests and for documents that are edited and compared.

use quick_xml::{
    Reader,
    escape::{escape, resolve_predefined_entity},
    events::Event,
};
use std::fmt;

/// Elements of a request's document. This is more than 10,000 parts with number, ETag and checksum need.
pub const REQUEST_ELEMENTS_MAX: usize = 64 << 10;
/// Nesting depth of a document.
pub const DEPTH_MAX: usize = 16;

/// An element without its attributes.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Element {
    /// The element's name without its namespace prefix.
    pub name: String,
    /// The element's own text, excluding that of its children.
    pub text: String,
    pub children: Vec<Element>,
}

/// The reason for S3's error `MalformedXML`.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum XmlError {
    #[error("not the expected document")]
    UnexpectedDocument,
    #[error(
        "it contains the character U+{:04X}, which XML 1.0 does not allow. A key with this character can be specified \
         only in a URL",
        u32::from(*.0)
    )]
    ForbiddenCharacter(char),
    #[error("{0} is repeated")]
    RepeatedChild(String),
    #[error("{parent} must not contain the element {child}")]
    UnknownChild { parent: String, child: String },
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum DocumentKind {
    Request,
    Response,
}

impl Element {
    pub fn leaf(name: &str, text: impl Into<String>) -> Self {
        Self { name: name.to_owned(), text: text.into(), children: Vec::new() }
    }

    pub fn parent(name: &str, children: impl IntoIterator<Item = Self>) -> Self {
        Self { name: name.to_owned(), text: String::new(), children: children.into_iter().collect() }
    }

    /// Parses the document of a request, whose outermost element must be `root`.
    ///
    /// # Errors
    /// Fails if the document is not valid or exceeds a limit. As in S3, characters that XML does not allow are invalid,
    /// because a stored value with such characters could not be read back.
    pub fn parse(document: &[u8], root: &str) -> Result<Self, XmlError> {
        let text = std::str::from_utf8(document).map_err(|_| XmlError::UnexpectedDocument)?;
        if let Some(character) = text.chars().find(|c| !is_xml_char(*c)) {
            return Err(XmlError::ForbiddenCharacter(character));
        }

        let element = Self::parse_tree(text, DocumentKind::Request)?;
        if element.name == root { Ok(element) } else { Err(XmlError::UnexpectedDocument) }
    }

    /// Parses the document of a response, or returns `None` if it is malformed or nested too deeply. It may have any
    /// characters and any number of elements, so the caller must limit its size. An element with children gets no text.
    pub fn parse_response(document: &[u8]) -> Option<Self> {
        Self::parse_tree(std::str::from_utf8(document).ok()?, DocumentKind::Response).ok()
    }

    fn parse_tree(document: &str, kind: DocumentKind) -> Result<Self, XmlError> {
        const MALFORMED: XmlError = XmlError::UnexpectedDocument;

        let is_request = kind == DocumentKind::Request;
        let mut reader = Reader::from_str(document);
        let mut open_elements = vec![Self::default()];
        let mut element_count = 0;
        loop {
            let event = reader.read_event().map_err(|_| MALFORMED)?;
            if let Event::Start(tag) | Event::Empty(tag) = &event {
                element_count += 1;
                if (is_request && element_count > REQUEST_ELEMENTS_MAX) || open_elements.len() > DEPTH_MAX {
                    return Err(MALFORMED);
                }
                open_elements.push(Self::leaf(tag.local_name().as_ref(), ""));
            }

            let text = &mut open_elements.last_mut().ok_or(MALFORMED)?.text;
            match event {
                Event::Text(part) => text.push_str(&part.xml10_content()),
                Event::CData(part) => text.push_str(&part.xml10_content()),
                Event::GeneralRef(entity) => match entity.resolve_char_ref().map_err(|_| MALFORMED)? {
                    Some(character) if is_request && !is_xml_char(character) => {
                        return Err(XmlError::ForbiddenCharacter(character));
                    }
                    Some(character) => text.push(character),
                    None => text.push_str(resolve_predefined_entity(&entity).ok_or(MALFORMED)?),
                },
                Event::End(_) | Event::Empty(_) => {
                    let mut closed_element = open_elements.pop().ok_or(MALFORMED)?;
                    if !is_request && !closed_element.children.is_empty() {
                        closed_element.text.clear();
                    }
                    open_elements.last_mut().ok_or(MALFORMED)?.children.push(closed_element);
                }
                Event::Eof => {
                    // In a well-formed document, only the placeholder element that wraps the root is still open here.
                    let placeholder = open_elements.pop().filter(|_| open_elements.is_empty());
                    return placeholder.and_then(|mut placeholder| placeholder.children.pop()).ok_or(MALFORMED);
                }
                Event::Start(_) | Event::Comment(_) | Event::Decl(_) | Event::PI(_) | Event::DocType(_) => {}
            }
        }
    }

    /// All children of this name.
    pub fn children_named(&self, name: &str) -> impl Iterator<Item = &Self> {
        self.children.iter().filter(move |child| child.name == name)
    }

    /// The first child of this name.
    pub fn child(&self, name: &str) -> Option<&Self> {
        self.children.iter().find(|child| child.name == name)
    }

    /// The text of the first child of this name, which is empty if there is no such child.
    pub fn text_of(&self, name: &str) -> &str {
        self.child(name).map_or("", |child| &child.text)
    }

    /// Returns the text of the only child of this name.
    ///
    /// # Errors
    /// Fails if there is more than one such child.
    pub fn child_text(&self, name: &str) -> Result<Option<&str>, XmlError> {
        let mut matches = self.children_named(name);
        match (matches.next(), matches.next()) {
            (element, None) => Ok(element.map(|child| child.text.as_str())),
            (_, Some(_)) => Err(XmlError::RepeatedChild(name.to_owned())),
        }
    }

    /// # Errors
    /// Fails if a child's name is not in `names`, because that child would otherwise be ignored.
    pub fn reject_unknown_children(&self, names: &[&str]) -> Result<(), XmlError> {
        match self.children.iter().find(|child| !names.contains(&child.name.as_str())) {
            None => Ok(()),
            Some(child) => Err(XmlError::UnknownChild { parent: self.name.clone(), child: child.name.clone() }),
        }
    }

    /// Replaces all children of this name by one that has this text.
    pub fn set(&mut self, name: &str, text: impl Into<String>) {
        self.children.retain(|child| child.name != name);
        self.children.push(Self::leaf(name, text));
    }
}

impl fmt::Display for Element {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "<{}>{}", self.name, escape(&self.text))?;
        self.children.iter().try_for_each(|child| child.fmt(f))?;
        write!(f, "</{}>", self.name)
    }
}

/// Whether XML 1.0 allows this character, either literally or as a character reference.
pub fn is_xml_char(character: char) -> bool {
    !matches!(character, '\0'..='\u{8}' | '\u{b}' | '\u{c}' | '\u{e}'..='\u{1f}' | '\u{fffe}' | '\u{ffff}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn depth_is_limited_in_requests_and_responses() {
        for (depth, is_valid) in [(DEPTH_MAX, true), (DEPTH_MAX + 1, false)] {
            let document = "<a>".repeat(depth) + &"</a>".repeat(depth);
            assert_eq!(Element::parse(document.as_bytes(), "a").is_ok(), is_valid);
            assert_eq!(Element::parse_response(document.as_bytes()).is_some(), is_valid);
        }
    }

    #[test]
    fn response_may_have_control_characters_and_many_elements() {
        let document = format!("<a>\n{}</a>", "<b>&#1;</b>".repeat(REQUEST_ELEMENTS_MAX));
        let expected = Element::parent("a", vec![Element::leaf("b", "\u{1}"); REQUEST_ELEMENTS_MAX]);

        assert!(Element::parse_response(document.as_bytes()) == Some(expected));
    }
}
