//! The errors of a member of 0.2.0, which have a message but no details. A released message can't be reworded, so it is
//! safe to read. Delete this module once the shell need not work with that release.

use ql::{ErrorDetails, Reason, Span};

/// The details that a later member would have sent with `error`.
pub(super) fn details(error: &str) -> ErrorDetails {
    let (message, span) = split_span(error).map_or((error, None), |(message, span)| (message, Some(span)));
    let (message, record) = split_record(message).map_or((message, None), |(message, number)| (message, Some(number)));
    let is_missing = |kind| message.starts_with(kind) && message.contains(" does not exist");
    let reason = match message {
        _ if message.contains("backticks") => Reason::Other,
        _ if message.starts_with("expected ") && record.is_none() => Reason::Syntax,
        _ if is_missing("the namespace ") => Reason::UnknownNamespace,
        _ if is_missing("the database ") => Reason::UnknownDatabase,
        _ if is_missing("the topic ") => Reason::UnknownTopic,
        _ if is_missing("the partition ") => Reason::UnknownPartition,
        _ if is_missing("the group ") => Reason::UnknownGroup,
        _ if message.starts_with("no namespace is selected") => Reason::NoDatabaseSelected,
        _ if message.starts_with("no database is selected") => Reason::NoDatabaseSelected,
        _ if message.contains("too far above its quota") => Reason::AboveQuota,
        _ if message.starts_with("this port needs TLS") => Reason::NeedsTls,
        _ => Reason::Other,
    };
    ErrorDetails {
        partly_applied: false,
        reason,
        message: message.to_owned(),
        span,
        record,
    }
}

fn split_span(error: &str) -> Option<(&str, Span)> {
    let (message, span) = error.strip_suffix(')')?.rsplit_once(" (at ")?;
    let (start, end) = span.split_once("..")?;
    let (start, end) = start.parse().ok().zip(end.parse().ok())?;
    Some((message, Span { start, end }))
}

fn split_record(error: &str) -> Option<(&str, usize)> {
    let (number, message) = error.strip_prefix("record ")?.split_once(": ")?;
    Some((message, number.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_messages_of_the_previous_release_have_their_details() {
        let error = "record 7: the partition 9 of orders does not exist (at 0..41)";
        let found = details(error);
        assert_eq!((found.reason, found.record), (Reason::UnknownPartition, Some(7)));
        assert_eq!(found.span, Some(Span { start: 0, end: 41 }));
        assert_eq!(found.to_string(), error);
        assert_eq!(details("expected FROM, found `x` (at 5..6)").reason, Reason::Syntax);
        assert_eq!(details("authentication required"), "authentication required".into());
    }
}
