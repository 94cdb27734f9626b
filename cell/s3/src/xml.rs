//! Parses the XML of requests into a small tree, and writes the XML of responses.

use super::error::{Code, Error};
use bulkhead_cell_limits::{DOCUMENT_DEPTH_MAX, DOCUMENT_ELEMENTS_MAX};
use quick_xml::{Reader, escape::resolve_predefined_entity, events::Event};
use std::fmt::Write as _;

const NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";

/// An element of a request's document.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Element {
    /// Without its namespace.
    pub name: String,
    /// Its own text, without that of its children.
    pub text: String,
    pub children: Vec<Element>,
}

impl Element {
    /// Reads a document whose outermost element is `root`.
    ///
    /// # Errors
    /// `MalformedXML`, also for characters that XML does not allow, as in S3: what is kept of them could not be read again.
    pub fn parse(document: &[u8], root: &str) -> Result<Self, Error> {
        let unexpected = || malformed("not the expected document");
        let text = std::str::from_utf8(document).map_err(|_| unexpected())?;
        let mut forbidden = text.chars().find(|c| !is_allowed(*c));
        let found = if forbidden.is_none() { Self::read(text, &mut forbidden) } else { None };
        match forbidden {
            Some(character) => Err(malformed(&format!(
                "it contains the character U+{:04X}, which XML 1.0 does not allow. A key with this character can be specified only in a URL",
                u32::from(character)
            ))),
            None => found.filter(|found| found.name == root).ok_or_else(unexpected),
        }
    }

    /// `None` if the document is malformed. A reference to a character that XML does not allow is left in `forbidden`.
    fn read(document: &str, forbidden: &mut Option<char>) -> Option<Self> {
        let mut reader = Reader::from_str(document);
        let mut open = vec![Self::default()];
        let mut count = 0;
        loop {
            let event = reader.read_event().ok()?;
            if let Event::Start(tag) | Event::Empty(tag) = &event {
                count += 1;
                if count > DOCUMENT_ELEMENTS_MAX || open.len() > DOCUMENT_DEPTH_MAX {
                    return None;
                }
                open.push(Self { name: tag.local_name().as_ref().to_owned(), ..Self::default() });
            }
            let text = &mut open.last_mut()?.text;
            match event {
                Event::Text(part) => text.push_str(&part.xml10_content()),
                Event::CData(part) => text.push_str(&part.xml10_content()),
                Event::GeneralRef(entity) => match entity.resolve_char_ref().ok()? {
                    Some(character) if !is_allowed(character) => {
                        *forbidden = Some(character);
                        return None;
                    }
                    Some(character) => text.push(character),
                    None => text.push_str(resolve_predefined_entity(&entity)?),
                },
                Event::End(_) | Event::Empty(_) => {
                    let closed = open.pop()?;
                    open.last_mut()?.children.push(closed);
                }
                // Only the artificial element around the document may still be open.
                Event::Eof => return open.pop().filter(|_| open.is_empty())?.children.pop(),
                Event::Start(_) | Event::Comment(_) | Event::Decl(_) | Event::PI(_) | Event::DocType(_) => {}
            }
        }
    }

    /// The text of the child of this name.
    ///
    /// # Errors
    /// `MalformedXML` when there are two.
    pub fn get(&self, name: &str) -> Result<Option<&str>, Error> {
        let mut named = self.all(name);
        match (named.next(), named.next()) {
            (found, None) => Ok(found.map(|child| child.text.as_str())),
            (_, Some(_)) => Err(malformed(&format!("{name} is repeated"))),
        }
    }

    /// All children of this name.
    pub fn all(&self, name: &str) -> impl Iterator<Item = &Self> {
        self.children.iter().filter(move |child| child.name == name)
    }

    /// # Errors
    /// `MalformedXML` when there is a child of another name, which would otherwise be ignored.
    pub fn has_only(&self, names: &[&str]) -> Result<(), Error> {
        match self.children.iter().find(|child| !names.contains(&child.name.as_str())) {
            None => Ok(()),
            Some(unknown) => Err(malformed(&format!("{} must not contain the element {}", self.name, unknown.name))),
        }
    }
}

/// Whether XML 1.0 allows this character, be it as such or by a reference to it.
pub fn is_allowed(character: char) -> bool {
    !matches!(character, '\0'..='\u{8}' | '\u{b}' | '\u{c}' | '\u{e}'..='\u{1f}' | '\u{fffe}' | '\u{ffff}')
}

/// S3's error for a malformed document, with the reason.
pub fn malformed(why: &str) -> Error {
    Error::new(Code::MalformedXML, format!("{}: {why}", Code::MalformedXML.message()))
}

/// The first line of every document.
pub const DECLARATION: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n";

/// A document being written.
#[derive(Debug, Default)]
pub struct Xml(String);

impl Xml {
    /// A whole document. `write` fills the outermost element.
    pub fn document(root: &str, write: impl FnOnce(&mut Self)) -> String {
        Self::in_namespace(root, Some(NAMESPACE), write)
    }

    /// The same in another namespace, or in none.
    pub fn in_namespace(root: &str, namespace: Option<&str>, write: impl FnOnce(&mut Self)) -> String {
        let mut xml = Self(DECLARATION.to_owned());
        let attribute = namespace.map(|namespace| format!(" xmlns=\"{namespace}\"")).unwrap_or_default();
        xml.element(root, &attribute, write);
        xml.0
    }

    /// A part of a document, for [`Xml::raw`].
    pub fn fragment(write: impl FnOnce(&mut Self)) -> String {
        let mut xml = Self::default();
        write(&mut xml);
        xml.0
    }

    /// Adds XML that was written before.
    pub fn raw(&mut self, fragment: &str) {
        self.put(&[fragment]);
    }

    /// An element with `attributes`, each with a space in front of it.
    pub fn element(&mut self, name: &str, attributes: &str, write: impl FnOnce(&mut Self)) {
        self.put(&["<", name, attributes, ">"]);
        write(self);
        self.put(&["</", name, ">"]);
    }

    /// An element with other elements in it.
    pub fn group(&mut self, name: &str, write: impl FnOnce(&mut Self)) {
        self.element(name, "", write);
    }

    /// An element with text in it.
    pub fn text(&mut self, name: &str, text: &str) {
        self.group(name, |xml| xml.escape(text));
    }

    /// The same for people: characters that XML does not allow are replaced, so that every client can read the document.
    pub fn readable(&mut self, name: &str, text: &str) {
        self.text(name, &text.replace(|c| !is_allowed(c), "\u{fffd}"));
    }

    /// The same, unless `text` is `None`.
    pub fn maybe(&mut self, name: &str, text: Option<&str>) {
        if let Some(text) = text {
            self.text(name, text);
        }
    }

    /// An element with a number or a boolean in it.
    pub fn value(&mut self, name: &str, value: impl std::fmt::Display) {
        self.group(name, |xml| write!(xml.0, "{value}").expect("a string takes everything"));
    }

    fn put(&mut self, parts: &[&str]) {
        parts.iter().for_each(|part| self.0.push_str(part));
    }

    /// Writes text, escaped. Carriage returns are escaped because parsers would turn them into line feeds, and line feeds because some clients drop a
    /// text that has nothing else. XML does not allow the other control characters, but S3 writes keys with them like this; clients that have such keys
    /// ask for `encoding-type=url`.
    pub fn escape(&mut self, text: &str) {
        let mut rest = text;
        while let Some(at) = rest.find(|c: char| matches!(c, '&' | '<' | '>') || (c < ' ' && c != '\t')) {
            let (plain, special) = rest.split_at(at);
            self.0.push_str(plain);
            match special.as_bytes()[0] {
                b'&' => self.0.push_str("&amp;"),
                b'<' => self.0.push_str("&lt;"),
                b'>' => self.0.push_str("&gt;"),
                control => write!(self.0, "&#x{control:x};").expect("a string takes everything"),
            }
            rest = &special[1..];
        }
        self.0.push_str(rest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_document_is_read_with_its_references() {
        let text = "<?xml version='1.0'?><!-- a --><s:Delete xmlns:s=\"x\">\n <Object><Key>&#128512;&amp;<![CDATA[<b>]]>&#13;</Key></Object><Quiet/></s:Delete>\n";
        let read = Element::parse(text.as_bytes(), "Delete").expect("well formed");
        assert_eq!(read.children[0].get("Key").expect("one"), Some("😀&<b>\r"));
        assert_eq!(read.get("Quiet").expect("one"), Some(""));
        assert!(read.has_only(&["Object", "Quiet"]).is_ok() && read.has_only(&["Object"]).is_err());
    }

    #[test]
    fn what_is_no_document_is_malformed() {
        let deep = format!("{}{}", "<Delete>".repeat(100), "</Delete>".repeat(100));
        let wide = format!("<Delete>{}</Delete>", "<a/>".repeat(DOCUMENT_ELEMENTS_MAX));
        for text in ["", "text", "<Delete>", "<Delete></Other>", "<Other/>", "<Delete>&x;</Delete>", &deep, &wide] {
            let error = Element::parse(text.as_bytes(), "Delete").expect_err("refused");
            assert_eq!(error.code, Code::MalformedXML, "{}", &text[..text.len().min(40)]);
        }
        let twice = Element::parse(b"<Delete><Key>a</Key><Key>b</Key></Delete>", "Delete").expect("well formed");
        assert!(twice.get("Key").is_err());
    }

    #[test]
    fn characters_that_xml_does_not_allow_are_refused_by_name() {
        for (text, named) in
            [("a\u{1}", "U+0001"), ("&#x1f;", "U+001F"), ("\0", "U+0000"), ("&#11;", "U+000B"), ("\u{ffff}", "U+FFFF")]
        {
            let error = Element::parse(format!("<Delete>{text}</Delete>").as_bytes(), "Delete").expect_err("refused");
            assert!(error.code == Code::MalformedXML && error.message.contains(named), "{text:?}: {}", error.message);
        }
        let written = Xml::document("Error", |xml| xml.readable("Message", "no \u{1} <a>\n"));
        assert!(written.contains("<Message>no \u{fffd} &lt;a&gt;&#xa;</Message>"), "{written}");
    }

    #[test]
    fn what_is_written_is_read_as_it_was() {
        let key = "a&b <c> \"d\" é \r\n\t\u{1}";
        let written = Xml::document("Result", |xml| {
            xml.text("Key", key);
            xml.group("Contents", |xml| xml.value("Size", 5));
        });
        assert!(
            written.contains("&#xd;&#xa;\t&#x1;") && written.contains("<Contents><Size>5</Size></Contents></Result>")
        );
        // XML 1.0 does not allow the last character.
        let read = Element::parse(written.replace("&#x1;", "").as_bytes(), "Result").expect("well formed");
        assert_eq!(read.get("Key").expect("one"), Some(&key[..key.len() - 1]));
    }
}
