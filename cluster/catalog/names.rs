//! Names of declared objects: allowed characters and length.

use super::error::{CatalogError, ObjectKind};

/// The maximum length of a name, in bytes.
pub const MAX_NAME: usize = 200;
/// The maximum length of a topic's name in bytes, as in Kafka.
pub const MAX_TOPIC_NAME: usize = 249;
/// The maximum length of a consumer group's id, in bytes.
pub const MAX_GROUP_ID: usize = 1024;

impl ObjectKind {
    /// Whether names of this kind may contain the character. Characters that serve as separators are excluded: `/` and
    /// `:` in all names, and `.` in all but the names of topics and users.
    pub fn allows(self, character: char) -> bool {
        match character {
            '_' | '-' => true,
            // User names need `.` and `@`: service accounts often have names like `team.service`, and people use their
            // mail addresses.
            '.' => matches!(self, Self::User | Self::Topic),
            '@' => self == Self::User,
            other => other.is_ascii_alphanumeric(),
        }
    }
}

/// Checks a name that is to be declared or looked up. It must have 1 to [`MAX_NAME`] bytes, and only characters that
/// its kind allows. A topic may have every name that Kafka allows.
///
/// # Errors
/// [`CatalogError::BadName`], with the name.
pub fn check_name(kind: ObjectKind, name: &str) -> Result<(), CatalogError> {
    let fits = match kind {
        ObjectKind::Topic => name.len() <= MAX_TOPIC_NAME && !matches!(name, "." | ".."),
        _ => name.len() <= MAX_NAME,
    };
    if fits && !name.is_empty() && name.chars().all(|character| kind.allows(character)) {
        return Ok(());
    }
    Err(CatalogError::BadName {
        name: name.chars().take(MAX_NAME).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_have_letters_digits_underscores_and_hyphens() {
        let long = "x".repeat(MAX_NAME);
        for name in ["orders", "payment-events", "2026", "-", "_", "a--b", "FROM", &long] {
            for kind in [
                ObjectKind::Namespace,
                ObjectKind::Database,
                ObjectKind::Topic,
                ObjectKind::Replica,
                ObjectKind::User,
            ] {
                assert_eq!(check_name(kind, name), Ok(()), "{kind} {name}");
            }
        }
        let longer = "x".repeat(MAX_TOPIC_NAME + 1);
        for name in ["", "a b", "a/b", "a:b", "a`b", "a\0", "\u{e4}", "a\n", &longer] {
            for kind in [ObjectKind::Topic, ObjectKind::User] {
                assert!(check_name(kind, name).is_err(), "{kind} {name:?}");
            }
        }
    }

    #[test]
    fn names_of_users_also_have_dots_and_at_signs() {
        for name in ["team.service", "ada@example.com"] {
            assert_eq!(check_name(ObjectKind::User, name), Ok(()), "{name}");
            assert!(check_name(ObjectKind::Database, name).is_err(), "{name}");
        }
    }

    #[test]
    fn topics_have_the_names_that_kafka_allows() {
        for name in ["orders.v1", "...", &"x".repeat(MAX_TOPIC_NAME)] {
            assert_eq!(check_name(ObjectKind::Topic, name), Ok(()), "{name}");
        }
        for name in [".", "..", "a@b"] {
            assert!(check_name(ObjectKind::Topic, name).is_err(), "{name}");
        }
    }
}
