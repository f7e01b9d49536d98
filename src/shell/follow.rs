//! `READ FROM .. FOLLOW`: shows the last messages, then new ones as they arrive. The shell repeats
//! `READ .. AFTER [..] WAIT ..` to get the new messages.

use super::output::Output;
use super::paging::Page;
use super::response::JsonResponse;
use super::store::JSON;
use super::{ScriptTarget, Shell, StoreError};
use ql::{SourceWord, SourceWordKind, source_words};
use std::thread;
use std::time::Duration;

/// How long the node waits for a message before it returns an empty result.
const WAIT: &str = "WAIT 25s";
/// The clause that is added if the statement does not say where to begin.
const DEFAULT_START: &str = "LAST 10";
/// The pause before a retry after a transient error.
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);

const CLAUSES: [&str; 11] = [
    "TOPIC",
    "PARTITION",
    "FOR",
    "AFTER",
    "SINCE",
    "UNTIL",
    "LAST",
    "WHERE",
    "WAIT",
    "LIMIT",
    "FOLLOW",
];

/// A script whose last statement has FOLLOW.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Follow {
    /// The script up to the first read. FOLLOW is replaced by spaces, so that error spans still match the script.
    first: String,
    /// Where that read begins in the script.
    start: usize,
    /// The `READ` statement without `FOR CONSUMER`, and without the clauses that say where to begin. The reads that
    /// wait for new messages are built from it.
    next: String,
    /// The READ that fetches messages and advances the reader's committed offsets. Set only if the statement has `FOR
    /// CONSUMER`.
    ///
    /// This READ never waits: if it did, the node could keep waiting after Ctrl-C, and advance the reader past a
    /// message that the user never sees. A separate READ without `FOR CONSUMER` does the waiting.
    take: Option<String>,
}

impl Follow {
    /// Returns `None` if the script's last statement is not a `READ .. FOLLOW`.
    pub(super) fn find(script: &str) -> Option<Result<Self, StoreError>> {
        // A cheap check that rules out most scripts, so that large ones need not be split into words.
        if !script.to_ascii_uppercase().contains("FOLLOW") {
            return None;
        }
        let words = source_words(script);
        let is_end = |word: &SourceWord| word.text(script) == ";";
        let statement = words.split(is_end).rfind(|statement| !statement.is_empty())?;
        let clauses = clauses(script, statement)?;
        let is = |clause: &[SourceWord], keywords: &[&str]| {
            let keyword = clause[0].text(script);
            keywords.iter().any(|one| one.eq_ignore_ascii_case(keyword))
        };
        let has = |keywords: &[&str]| clauses.iter().any(|clause| is(clause, keywords));
        let follow = clauses.iter().find(|clause| is(clause, &["FOLLOW"]))?[0].span;
        if has(&["UNTIL", "LIMIT", "WAIT"]) {
            let message = format!(
                "FOLLOW waits for new messages until Ctrl-C: leave out UNTIL, LIMIT and WAIT (at {}..{})",
                follow.start, follow.end
            );
            return Some(Err(StoreError::Failed(message.into())));
        }
        let end = statement.last()?.span.end;
        let has_reader = has(&["FOR"]);
        let begin = if has_reader || has(&["AFTER", "SINCE", "LAST"]) {
            String::new()
        } else {
            format!(" {DEFAULT_START}")
        };
        let blanks = " ".repeat(follow.end - follow.start);
        let first = format!(
            "{}{blanks}{}{begin}{}",
            &script[..follow.start],
            &script[follow.end..end],
            &script[end..]
        );
        let text = |words: &[SourceWord]| {
            let span = words.first().zip(words.last());
            span.map_or("", |(first, last)| &script[first.span.start..last.span.end])
        };
        let head = statement.len() - clauses.iter().map(|clause| clause.len()).sum::<usize>();
        let without = |keywords: &[&str]| {
            let kept = clauses.iter().filter(|clause| !is(clause, keywords));
            let parts = std::iter::once(&statement[..head]).chain(kept.copied());
            parts.map(text).collect::<Vec<_>>().join(" ")
        };
        Some(Ok(Self {
            first,
            start: statement[0].span.start,
            next: without(&["AFTER", "SINCE", "LAST", "TOPIC", "FOLLOW", "FOR"]),
            take: has_reader.then(|| without(&["AFTER", "SINCE", "LAST", "TOPIC", "FOLLOW"])),
        }))
    }

    /// The statement that waits for messages after these positions.
    fn continued_at(&self, positions: &str) -> String {
        // With `FOR CONSUMER`, this statement only detects that a message has arrived, so limit it to one message. A
        // separate read, `self.take`, then fetches the messages.
        let limit = if self.take.is_some() { " LIMIT 1" } else { "" };
        format!("{} AFTER {positions} {WAIT}{limit}", self.next)
    }
}

/// The clauses of a `READ FROM`, each with its keyword.
fn clauses<'w>(script: &str, statement: &'w [SourceWord]) -> Option<Vec<&'w [SourceWord]>> {
    let is = |at: usize, keyword: &str| {
        let word = statement.get(at);
        word.is_some_and(|word| word.text(script).eq_ignore_ascii_case(keyword))
    };
    if !is(0, "READ") || !is(1, "FROM") {
        return None;
    }
    let mut topic_end = 3;
    while is(topic_end, ".") {
        topic_end += 2;
    }
    let rest = statement.get(topic_end..)?;
    let begins = |word: &SourceWord| {
        let text = word.text(script);
        word.kind == SourceWordKind::Plain && CLAUSES.iter().any(|clause| clause.eq_ignore_ascii_case(text))
    };
    Some(rest.chunk_by(|_, next| !begins(next)).collect())
}

impl Shell {
    /// Shows messages until the output is closed. Returns [`StoreError::Interrupted`] on Ctrl-C.
    pub(super) fn follow(&mut self, follow: &Follow, output: &mut Output<'_>) -> Result<(), StoreError> {
        if let ScriptTarget::Remote(remote) = &self.store {
            remote.open_session();
        }
        let mut first = follow.first.clone();
        // The earlier statements show their results even if the read fails. With a syntax error, nothing may run.
        let parsed = ql::parse_parameters((*self.parameters).clone()).and_then(|values| ql::parse(&first, &values));
        if parsed.is_ok_and(|statements| statements.len() > 1) {
            self.run_in_steps(&first[..follow.start], output)?;
            first.replace_range(..follow.start, &" ".repeat(follow.start));
        }
        output.is_following = true;
        // Request JSON, because only that format has the positions at which the next read continues.
        let mut response = self.execute(JSON, &first)?;
        loop {
            let unknown = || StoreError::Failed("the node sent a response that this shell does not understand".into());
            let read = JsonResponse::from_json(&response).ok_or_else(unknown)?;
            let positions = read.next.ok_or_else(unknown)?;
            let in_topic = read.topic_id.map(|id| format!(" TOPIC ID {id}")).unwrap_or_default();
            // The reads that follow get all newer messages, so only a read with LAST must be completed here.
            let mut page = Page::new(read.text, &positions, read.rest.as_deref());
            page.rest.take_if(|rest| rest.last.is_none());
            self.show_pages(page, output)?;
            if output.is_closed {
                return Ok(());
            }
            let next = follow.continued_at(&positions) + &in_topic;
            response = self.retry_read(&next, output)?;
            if let Some(take) = &follow.take {
                // A second attempt could skip the messages that the first one has taken.
                response = self
                    .within_quota(|| self.ask(JSON, &format!("{}{take}{in_topic}", self.selected.prefix())))
                    .map_err(|error| {
                        error
                            .without_span()
                            .with_advice("check whether the reader's position has moved")
                    })?;
            }
        }
    }

    /// Retries a read for as long as it fails with transient errors, such as while a member restarts.
    fn retry_read(&mut self, script: &str, output: &mut Output<'_>) -> Result<String, StoreError> {
        let mut reported = false;
        loop {
            let error = match self.execute(JSON, script) {
                Err(error @ (StoreError::Temporary(_) | StoreError::Unusable(_))) => error,
                response => return response.map_err(StoreError::without_span),
            };
            if !reported {
                output.warn(&format!("{error}; trying again"));
                reported = true;
            }
            self.interruptible(|| thread::sleep(RETRY_PAUSE))?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(script: &str) -> Option<Result<(String, String), String>> {
        let follow = Follow::find(script)?;
        Some(match follow {
            Ok(follow) => Ok((follow.first.clone(), follow.continued_at("[5, 0]"))),
            Err(error) => Err(error.to_string()),
        })
    }

    #[test]
    fn follow_becomes_a_read_and_reads_that_wait() {
        for (script, first, next) in [
            (
                "READ FROM t FOLLOW;",
                "READ FROM t        LAST 10;",
                "READ FROM t AFTER [5, 0] WAIT 25s",
            ),
            (
                "USE NAMESPACE n; read from `follow`.b.last follow after 3 partition 1",
                "USE NAMESPACE n; read from `follow`.b.last        after 3 partition 1",
                "read from `follow`.b.last partition 1 AFTER [5, 0] WAIT 25s",
            ),
            (
                "READ FROM t SINCE 1h WHERE key = 'follow' AND value CONTAINS ';' FOLLOW",
                "READ FROM t SINCE 1h WHERE key = 'follow' AND value CONTAINS ';'       ",
                "READ FROM t WHERE key = 'follow' AND value CONTAINS ';' AFTER [5, 0] WAIT 25s",
            ),
            (
                "READ FROM t FOR CONSUMER 'r' FOLLOW",
                "READ FROM t FOR CONSUMER 'r'       ",
                "READ FROM t AFTER [5, 0] WAIT 25s LIMIT 1",
            ),
        ] {
            let expected = Ok((first.to_owned(), next.to_owned()));
            assert_eq!(found(script), Some(expected), "{script}");
        }
    }

    #[test]
    fn a_reader_moves_only_in_a_read_that_does_not_wait() {
        let take = |script| Follow::find(script).unwrap().unwrap().take;
        let script = "READ FROM t FOR CONSUMER 'r' AFTER 3 WHERE key = 'a' FOLLOW";
        assert_eq!(
            take(script).as_deref(),
            Some("READ FROM t FOR CONSUMER 'r' WHERE key = 'a'")
        );
        assert_eq!(take("READ FROM t FOLLOW"), None);
    }

    #[test]
    fn other_scripts_do_not_follow() {
        for script in [
            "READ FROM follow",
            "READ FROM t FOLLOW; INFO FOR STORE",
            "CREATE follow = { a: 1 }",
            "INFO FOR TOPIC follow",
            "FOLLOW",
            "READ FROM",
        ] {
            assert_eq!(found(script), None, "{script}");
        }
        let refused = found("READ FROM t FOLLOW LIMIT 5").unwrap().unwrap_err();
        assert!(
            refused.ends_with("leave out UNTIL, LIMIT and WAIT (at 12..18)"),
            "{refused}"
        );
    }
}
