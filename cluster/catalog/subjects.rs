//! The subjects of client certificates, by which users can authenticate.
//!
//! A subject is a distinguished name, in the string form of RFC 2253 as Java prints it: `CN=billing,O=Shop`. Kafka's
//! principals have the same form. Two subjects are equal only if their strings are.

use super::error::CatalogError;
use super::model::User;
use super::state::CatalogState;
use std::sync::Arc;

/// The store version from which a user may have a subject, or lack a password.
const SUBJECTS_VERSION: u32 = 3;
/// The maximum length of a subject, in bytes.
const MAX_SUBJECT: usize = 1024;

/// The attribute types that have a keyword, by object identifier (RFC 2253, section 2.3).
const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("2.5.4.6", "C"),
    ("2.5.4.9", "STREET"),
    ("0.9.2342.19200300.100.1.25", "DC"),
    ("0.9.2342.19200300.100.1.1", "UID"),
];

/// Prints one attribute of a subject. `oid` is its type in dotted form, `der` is its encoded value, and `text` is that
/// value if it is a string. No value can imitate a separator or another attribute.
pub fn print_attribute(oid: &str, der: &[u8], text: Option<&str>) -> String {
    let keyword = KEYWORDS.iter().find(|(id, _)| *id == oid).map(|(_, keyword)| *keyword);
    match (keyword, text) {
        (Some(keyword), Some(text)) if !text.contains(char::is_control) => format!("{keyword}={}", escape(text)),
        _ => {
            let hex = String::from_iter(der.iter().map(|byte| format!("{byte:02x}")));
            format!("{}=#{hex}", keyword.unwrap_or(oid))
        }
    }
}

fn escape(text: &str) -> String {
    let between_spaces = text.len() - text.trim_start_matches(' ').len()..text.trim_end_matches(' ').len();
    let mut escaped = String::new();
    for (at, character) in text.char_indices() {
        if ",=+<>#;\"\\".contains(character) || !between_spaces.contains(&at) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

/// Checks that `subject` has the form in which [`print_attribute`] prints. In any other form it would match no
/// certificate.
///
/// # Errors
/// [`CatalogError::InvalidValue`], which describes the form.
pub fn check_subject(subject: &str) -> Result<(), CatalogError> {
    let mut is_escaped = false;
    let mut attributes = subject.split(|character| {
        let is_separator = !is_escaped && matches!(character, ',' | '+');
        is_escaped = !is_escaped && character == '\\';
        is_separator
    });
    if subject.len() <= MAX_SUBJECT && attributes.all(is_attribute) {
        return Ok(());
    }
    let has_hex_escape = |after: &str| after.starts_with(|first: char| first.is_ascii_hexdigit());
    let rule = if subject.split('\\').skip(1).any(has_hex_escape) {
        "letters such as ü are not escaped. OpenSSL prints them with -nameopt RFC2253,-esc_msb"
    } else {
        "no space follows a comma"
    };
    Err(CatalogError::InvalidValue(format!(
        "a subject has at most {MAX_SUBJECT} bytes, and the form of Kafka's principals without `User:`, such as \
         'CN=billing,O=Shop': {rule}. The node logs the subject of each undeclared certificate"
    )))
}

fn is_attribute(attribute: &str) -> bool {
    let Some((name, value)) = attribute.split_once('=') else {
        return false;
    };
    let is_keyword = KEYWORDS.iter().any(|(_, keyword)| *keyword == name);
    if let Some(hex) = value.strip_prefix('#') {
        let is_oid = name.split('.').all(|arc| arc.parse::<u128>().is_ok());
        return (is_keyword || is_oid) && hex.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
    }
    let text = Vec::from_iter(value.split("\\\\").map(|part| part.replace('\\', ""))).join("\\");
    is_keyword && !text.contains(char::is_control) && escape(&text) == value
}

impl CatalogState {
    /// Whether the store version allows subjects, and users without a password.
    pub fn has_subjects(&self) -> bool {
        self.store_version >= SUBJECTS_VERSION
    }

    /// The user that was declared for this subject of a certificate.
    pub fn user_with_subject(&self, subject: &str) -> Option<&Arc<User>> {
        self.users().find(|user| user.subject.as_deref() == Some(subject))
    }

    /// Checks that the user `name` may have `subject`.
    pub(super) fn check_subject_for(&self, name: &str, subject: Option<&str>) -> Result<(), CatalogError> {
        let Some(subject) = subject else { return Ok(()) };
        check_subject(subject)?;
        match self.user_with_subject(subject).filter(|other| other.name != name) {
            None => Ok(()),
            Some(other) => Err(CatalogError::InvalidValue(format!(
                "the subject {subject} belongs to the user {}",
                other.name
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_are_printed_as_by_java_and_can_be_declared() {
        for (oid, text, printed) in [
            ("2.5.4.3", "billing app", "CN=billing app"),
            ("2.5.4.3", "billing,O=Shop", r"CN=billing\,O\=Shop"),
            ("2.5.4.10", r"  #ü\+ ", r"O=\ \ \#ü\\\+\ "),
            ("2.5.4.3", "billing\0", "CN=#0c0a"),
            ("1.2.840.113549.1.9.1", "a@b", "1.2.840.113549.1.9.1=#0c0a"),
        ] {
            assert_eq!(print_attribute(oid, &[12, 10], Some(text)), printed);
            check_subject(&format!("{printed},{printed}+C=DE")).unwrap();
        }
    }

    #[test]
    fn a_subject_that_no_certificate_can_match_is_refused() {
        let long = format!("CN={}", "x".repeat(MAX_SUBJECT));
        let forms = ["", "billing", "User:CN=a", "CN=a, O=b", "/O=b/CN=a", "cn=a", "CN = a"];
        let values = ["CN=a,", "CN=a ", "CN=a=b", r"CN=\C3\BC", "emailAddress=a@b", &long];
        for subject in forms.into_iter().chain(values) {
            assert!(check_subject(subject).is_err(), "{subject}");
        }
        let refusal = check_subject(r"CN=a,O=M\C3\BCller GmbH").unwrap_err().to_string();
        assert!(refusal.contains("-esc_msb"), "{refusal}");
        check_subject("CN=a,O=Müller GmbH").unwrap();
    }
}
