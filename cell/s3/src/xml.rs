//! Turns errors in the XML of requests into S3 errors, and writes the XML of responses.

use super::error::{Code, Error};
use bulkhead_s3::xml::XmlError;
use std::fmt::Write as _;

pub use bulkhead_s3::xml::{Element, is_xml_char};

const NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";

impl From<XmlError> for Error {
    fn from(error: XmlError) -> Self {
        malformed_xml(&error.to_string())
    }
}

/// S3's error for a malformed document, with the reason.
pub fn malformed_xml(reason: &str) -> Error {
    Error::new(Code::MalformedXML, format!("{}: {reason}", Code::MalformedXML.message()))
}

/// The first line of every document.
pub const XML_DECLARATION: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n";

/// A document being written.
#[derive(Debug, Default)]
pub struct XmlWriter(String);

impl XmlWriter {
    /// Writes a complete document in the S3 namespace. `write` fills the outermost element.
    pub fn document(root: &str, write: impl FnOnce(&mut Self)) -> String {
        Self::document_in_namespace(root, Some(NAMESPACE), write)
    }

    /// Writes a whole document in the given namespace, or in none.
    pub fn document_in_namespace(root: &str, namespace: Option<&str>, write: impl FnOnce(&mut Self)) -> String {
        let mut xml = Self(XML_DECLARATION.to_owned());
        let attribute = namespace.map(|namespace| format!(" xmlns=\"{namespace}\"")).unwrap_or_default();
        xml.element(root, &attribute, write);
        xml.0
    }

    /// Writes a fragment of a document, for use with [`XmlWriter::raw`].
    pub fn fragment(write: impl FnOnce(&mut Self)) -> String {
        let mut xml = Self::default();
        write(&mut xml);
        xml.0
    }

    /// Appends XML that is already formatted, such as the result of [`XmlWriter::fragment`], without escaping it.
    pub fn raw(&mut self, fragment: &str) {
        self.append(&[fragment]);
    }

    /// Writes an element with `attributes`, each of which must be preceded by a space.
    pub fn element(&mut self, name: &str, attributes: &str, write: impl FnOnce(&mut Self)) {
        self.append(&["<", name, attributes, ">"]);
        write(self);
        self.append(&["</", name, ">"]);
    }

    /// Writes an element that contains other elements.
    pub fn parent_element(&mut self, name: &str, write: impl FnOnce(&mut Self)) {
        self.element(name, "", write);
    }

    /// Writes an element that contains text.
    pub fn text(&mut self, name: &str, text: &str) {
        self.parent_element(name, |xml| xml.write_escaped(text));
    }

    /// Writes an element with human-readable text. Characters that XML does not allow are replaced, so that every
    /// client can parse the document.
    pub fn sanitized_text(&mut self, name: &str, text: &str) {
        self.text(name, &text.replace(|c| !is_xml_char(c), "\u{fffd}"));
    }

    /// Writes an element with text, unless `text` is `None`.
    pub fn optional_text(&mut self, name: &str, text: Option<&str>) {
        if let Some(text) = text {
            self.text(name, text);
        }
    }

    /// Writes an element that contains a number or a boolean.
    pub fn value(&mut self, name: &str, value: impl std::fmt::Display) {
        self.parent_element(name, |xml| write!(xml.0, "{value}").expect("writing to a String cannot fail"));
    }

    fn append(&mut self, parts: &[&str]) {
        parts.iter().for_each(|part| self.0.push_str(part));
    }

    /// Writes escaped text. Carriage returns are escaped because parsers would turn them into line feeds. Line feeds
    /// are escaped because some clients drop text that consists only of them. XML does not allow the other control
    /// characters, but S3 writes them in keys as character references. Clients that use such keys request
    /// `encoding-type=url`.
    pub fn write_escaped(&mut self, text: &str) {
        let mut rest = text;
        while let Some(offset) = rest.find(|c: char| matches!(c, '&' | '<' | '>') || (c < ' ' && c != '\t')) {
            let (plain, from_special_character) = rest.split_at(offset);
            self.0.push_str(plain);
            match from_special_character.as_bytes()[0] {
                b'&' => self.0.push_str("&amp;"),
                b'<' => self.0.push_str("&lt;"),
                b'>' => self.0.push_str("&gt;"),
                control => write!(self.0, "&#x{control:x};").expect("writing to a String cannot fail"),
            }

            rest = &from_special_character[1..];
        }

        self.0.push_str(rest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_s3::xml::REQUEST_ELEMENTS_MAX;

    #[test]
    fn entities_and_cdata_are_decoded() {
        let text = "<?xml version='1.0'?><!-- a --><s:Delete xmlns:s=\"x\">\n \
            <Object><Key>&#128512;&amp;<![CDATA[<b>]]>&#13;</Key></Object><Quiet/></s:Delete>\n";
        let parsed = Element::parse(text.as_bytes(), "Delete").expect("well formed");
        assert_eq!(parsed.children[0].child_text("Key").expect("there is one Key element"), Some("😀&<b>\r"));
        assert_eq!(parsed.child_text("Quiet").expect("there is one Quiet element"), Some(""));
        assert!(
            parsed.reject_unknown_children(&["Object", "Quiet"]).is_ok()
                && parsed.reject_unknown_children(&["Object"]).is_err()
        );
    }

    #[test]
    fn invalid_documents_are_malformed() {
        let too_deep = format!("{}{}", "<Delete>".repeat(100), "</Delete>".repeat(100));
        let too_wide = format!("<Delete>{}</Delete>", "<a/>".repeat(REQUEST_ELEMENTS_MAX));
        for text in
            ["", "text", "<Delete>", "<Delete></Other>", "<Other/>", "<Delete>&x;</Delete>", &too_deep, &too_wide]
        {
            let error = Element::parse(text.as_bytes(), "Delete").expect_err("the document is invalid");
            assert_eq!(Error::from(error).code, Code::MalformedXML, "{}", &text[..text.len().min(40)]);
        }

        let repeated = Element::parse(b"<Delete><Key>a</Key><Key>b</Key></Delete>", "Delete").expect("well formed");
        assert!(repeated.child_text("Key").is_err());
    }

    #[test]
    fn forbidden_characters_are_reported_by_code_point() {
        for (text, code_point) in
            [("a\u{1}", "U+0001"), ("&#x1f;", "U+001F"), ("\0", "U+0000"), ("&#11;", "U+000B"), ("\u{ffff}", "U+FFFF")]
        {
            let error = Element::parse(format!("<Delete>{text}</Delete>").as_bytes(), "Delete")
                .expect_err("the document has a forbidden character");
            let error = Error::from(error);
            assert!(
                error.code == Code::MalformedXML && error.message.contains(code_point),
                "{text:?}: {}",
                error.message
            );
        }

        let document = XmlWriter::document("Error", |xml| xml.sanitized_text("Message", "no \u{1} <a>\n"));
        assert!(document.contains("<Message>no \u{fffd} &lt;a&gt;&#xa;</Message>"), "{document}");
    }

    #[test]
    fn written_text_round_trips() {
        let key = "a&b <c> \"d\" é \r\n\t\u{1}";
        let document = XmlWriter::document("Result", |xml| {
            xml.text("Key", key);
            xml.parent_element("Contents", |xml| xml.value("Size", 5));
        });

        assert!(
            document.contains("&#xd;&#xa;\t&#x1;") && document.contains("<Contents><Size>5</Size></Contents></Result>")
        );

        // Remove the key's last character before parsing, because XML 1.0 does not allow it.
        let parsed = Element::parse(document.replace("&#x1;", "").as_bytes(), "Result").expect("well formed");
        assert_eq!(parsed.child_text("Key").expect("there is one Key element"), Some(&key[..key.len() - 1]));
    }
}
