//! `READ FROM .. FOLLOW`: shows the last messages, then new ones as they arrive. The shell repeats
//! `READ .. AFTER [..] WAIT ..` to get the new messages.

use super::output::Output;
use super::paging::{NO_LIMIT, Page};
use super::positions::{Printed, TopicEnds, list};
use super::response::{LIMITED, UNFINISHED, malformed};
use super::script::placed;
use super::{Shell, StoreError};
use ql::ast::{Read, ReadStart, Statement};
use ql::{ErrorDetails, MessagePosition, SourceWord, SourceWordKind, Span, source_words};
use std::time::Duration;

/// How long the node waits for a message before it returns an empty result.
const WAIT: Duration = Duration::from_secs(25);
/// How many stored messages are shown if the statement does not say where to begin.
const DEFAULT_LAST: u64 = 10;
/// The pause before a retry after a transient error.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The place of FOLLOW, if the script's last statement is a `READ FROM` with that clause.
pub(super) fn find(script: &str) -> Option<Span> {
    // A cheap check that rules out most scripts, so that large ones need not be split into words.
    if !script.to_ascii_uppercase().contains("FOLLOW") {
        return None;
    }
    let words = source_words(script);
    let is = |word: &SourceWord, text: &str| word.text(script).eq_ignore_ascii_case(text);
    let statement = words.split(|word| is(word, ";")).rfind(|words| !words.is_empty())?;
    let [read, from, rest @ ..] = statement else {
        return None;
    };
    let mut clauses = rest.array_windows().filter(|[before, _]| !is(before, "."));
    let [_, follow] = clauses.find(|[_, word]| word.kind == SourceWordKind::Plain && is(word, "FOLLOW"))?;
    (is(read, "READ") && is(from, "FROM")).then_some(follow.span)
}

/// The read that waits for the messages after `positions`. It moves no reader.
fn waiting(read: &Read, positions: Vec<MessagePosition>, limit: u64) -> Read {
    Read {
        consumer: None,
        start: Some(ReadStart::AfterEach(positions)),
        last: None,
        wait: Some(WAIT),
        limit: Some(limit),
        ..read.clone()
    }
}

impl Shell {
    /// Runs a script with FOLLOW at `clause`, until the output is closed. Returns [`StoreError::Interrupted`] on
    /// Ctrl-C.
    pub(super) fn follow(&mut self, script: &str, clause: Span, output: &mut Output<'_>) -> Result<(), StoreError> {
        // Spaces keep the spans of errors.
        let mut script = script.to_owned();
        script.replace_range(clause.start..clause.end, &" ".repeat(clause.end - clause.start));
        let parsed = ql::parse_parameters(self.parameters.clone()).and_then(|values| ql::parse(&script, &values));
        let mut statements = parsed.map_err(ql::ScriptError::from)?;
        let last = statements.pop().ok_or_else(malformed)?;
        let read = match last.statement {
            Statement::Read(read) if read.until.is_none() && read.limit.is_none() && read.wait.is_none() => read,
            _ => {
                return Err(StoreError::Failed(ErrorDetails {
                    span: Some(clause),
                    .."FOLLOW waits for new messages until Ctrl-C: leave out UNTIL, LIMIT and WAIT".into()
                }));
            }
        };
        self.interruptible(self.store.open_session())?;
        if !statements.is_empty() {
            self.run_in_steps(&script[..last.span.start], output)?;
        }
        output.is_following = true;
        let ends = self.execute(&TopicEnds::statement(&read.topic, read.partition, None));
        let ends = TopicEnds::parse(&ends.map_err(|error| placed(error, last.span))?)?;
        let followed = match read.consumer {
            None => self.follow_topic(read, ends, output),
            Some(_) => self.follow_as_reader(read, ends, output),
        };
        followed.map_err(StoreError::without_span)
    }

    fn follow_topic(&mut self, mut read: Read, mut ends: TopicEnds, output: &mut Output<'_>) -> Result<(), StoreError> {
        match (&read.start, read.last) {
            (None, None) => read.last = Some(DEFAULT_LAST),
            (Some(_), None) => read.limit = Some(NO_LIMIT),
            (_, Some(_)) => {}
        }
        while !output.is_closed {
            let mut page = Page::parse(self.retry_read(&Statement::Read(read.clone()).to_string(), output)?);
            // This also makes sure that the page is not from another topic of the same name.
            let later_ends = self.current_ends(&read, &ends, output)?;
            let next = page.rest.is_some().then(|| page.next.clone());
            // The reads that follow get all newer messages, so only a read with LAST must be completed here.
            page.rest.take_if(|rest| rest.last.is_none());
            output.printed = Printed::default();
            self.show_pages(page, output)?;
            let next = next.unwrap_or_else(|| std::mem::take(&mut output.printed).next(&read, &ends));
            read = waiting(&read, next, NO_LIMIT);
            ends = later_ends;
        }
        Ok(())
    }

    /// The read that moves the reader never waits. The node could keep waiting after Ctrl-C, and move the reader past a
    /// message that the user never sees.
    fn follow_as_reader(
        &mut self,
        mut read: Read,
        mut ends: TopicEnds,
        output: &mut Output<'_>,
    ) -> Result<(), StoreError> {
        while !output.is_closed {
            // A second attempt could skip the messages that the first one has taken.
            let take = format!("{}{}", self.selected.prefix(), Statement::Read(read.clone()));
            let response = self.within_quota(|| self.ask(&take)).map_err(|error| match error {
                StoreError::Failed(_) => error,
                error => error.with_advice("check whether the reader's position has moved"),
            })?;
            // The next read continues this one, but never goes back to the messages that LAST has not reached.
            let is_continued = |line: &&str| {
                let is_unfinished = line.starts_with(UNFINISHED) && read.last.is_none();
                is_unfinished || line.starts_with(LIMITED) || line.starts_with("-- next: ")
            };
            output.show(&String::from_iter(
                response.split_inclusive('\n').filter(|line| !is_continued(line)),
            ))?;
            if response.is_empty() {
                self.retry_read(
                    &Statement::Read(waiting(&read, list(&ends.ends), 1)).to_string(),
                    output,
                )?;
            }
            ends = self.current_ends(&read, &ends, output)?;
            read.start = None;
            read.last = None;
        }
        Ok(())
    }

    /// Fails if the topic is not the one of `earlier`.
    fn current_ends(
        &mut self,
        read: &Read,
        earlier: &TopicEnds,
        output: &mut Output<'_>,
    ) -> Result<TopicEnds, StoreError> {
        let statement = TopicEnds::statement(&read.topic, read.partition, Some(earlier.id));
        TopicEnds::parse(&self.retry_read(&statement, output)?)
    }

    /// Retries a read for as long as it fails with transient errors, such as while a member restarts.
    fn retry_read(&mut self, script: &str, output: &mut Output<'_>) -> Result<String, StoreError> {
        let mut reported = false;
        loop {
            let error = match self.execute(script) {
                Err(error @ (StoreError::Temporary(_) | StoreError::Unusable(_))) => error.without_span(),
                response => return response,
            };
            if !reported {
                output.warn(&format!("{error}; trying again"));
                reported = true;
            }
            self.pause()?;
        }
    }

    /// Waits before a retry.
    pub(super) fn pause(&self) -> Result<(), StoreError> {
        self.interruptible(async { tokio::time::sleep(RETRY_PAUSE).await })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_clause_of_the_last_read_is_taken_for_follow() {
        for (script, start) in [
            ("READ FROM t FOLLOW;", Some(12)),
            (
                "USE NAMESPACE n; read from `follow`.follow.follow follow after 3",
                Some(50),
            ),
            (
                "READ FROM t WHERE key = 'follow' AND value CONTAINS ';' FOLLOW",
                Some(56),
            ),
            ("READ FROM follow", None),
            ("READ FROM t FOLLOW; INFO FOR STORE", None),
            ("CREATE t = { follow: 1 }", None),
            ("INFO FOR TOPIC follow", None),
            ("FOLLOW", None),
        ] {
            assert_eq!(find(script).map(|span| span.start), start, "{script}");
        }
    }
}
