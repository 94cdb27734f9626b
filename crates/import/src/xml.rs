//! A small XML tree for documents that are edited and compared, whatever their elements are.

use crate::{Result, client::Call, limits};
use bytes::Bytes;
use http::Response;
use quick_xml::{
    Reader,
    escape::{escape, resolve_predefined_entity},
    events::Event,
};
use std::fmt;

/// An element without its attributes. It has either text or children.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Element {
    pub name: String,
    pub text: String,
    pub children: Vec<Element>,
}

impl Element {
    pub fn leaf(name: &str, text: impl Into<String>) -> Self {
        Self { name: name.to_owned(), text: text.into(), children: Vec::new() }
    }

    pub fn parent(name: &str, children: impl IntoIterator<Item = Self>) -> Self {
        Self { name: name.to_owned(), text: String::new(), children: children.into_iter().collect() }
    }

    pub fn from_response(call: &Call<'_>, response: &Response<Bytes>, root: &str) -> Result<Self> {
        let element = Self::parse(response.body()).filter(|element| element.name == root);
        element.ok_or_else(|| call.invalid_response(format!("expected a {root} document")))
    }

    pub fn parse(document: &[u8]) -> Option<Self> {
        let mut reader = Reader::from_str(std::str::from_utf8(document).ok()?);
        let mut open_elements = vec![Self::default()];
        while open_elements.len() <= limits::XML_DEPTH_MAX {
            let event = reader.read_event().ok()?;
            if let Event::Start(tag) | Event::Empty(tag) = &event {
                open_elements.push(Self::leaf(tag.local_name().as_ref(), ""));
            }

            let text = &mut open_elements.last_mut()?.text;
            match event {
                Event::Text(part) => text.push_str(&part.xml10_content()),
                Event::CData(part) => text.push_str(&part.xml10_content()),
                Event::GeneralRef(entity) => match entity.resolve_char_ref().ok()? {
                    Some(character) => text.push(character),
                    None => text.push_str(resolve_predefined_entity(&entity)?),
                },
                Event::End(_) | Event::Empty(_) => {
                    let mut element = open_elements.pop()?;
                    if !element.children.is_empty() {
                        element.text.clear();
                    }
                    open_elements.last_mut()?.children.push(element);
                }
                Event::Eof => return open_elements.pop().filter(|_| open_elements.is_empty())?.children.pop(),
                Event::Start(_) | Event::Comment(_) | Event::Decl(_) | Event::PI(_) | Event::DocType(_) => {}
            }
        }
        None
    }

    pub fn all<'e>(&'e self, name: &'e str) -> impl Iterator<Item = &'e Self> {
        self.children.iter().filter(move |child| child.name == name)
    }

    pub fn child(&self, name: &str) -> Option<&Self> {
        self.children.iter().find(|child| child.name == name)
    }

    /// The text of a child, which is empty if there is no such child.
    pub fn text_of(&self, name: &str) -> &str {
        self.child(name).map_or("", |child| &child.text)
    }

    /// Replaces all children with this name by one that has this text.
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
