//! Reads a result to its end. A partial response names the statement that reads the rest, and the shell runs it.
//!
//! The pages of a read with LAST arrive newest first, but are shown oldest first. The shell keeps the newest pages if
//! they are small. It only counts the others, and reads them again in order once it knows where the result begins.

use super::interrupt::Interrupts;
use super::output::Output;
use super::response::UNFINISHED;
use super::store::ParameterSources;
use super::{Shell, StoreError};
use ql::Reason;
use ql::ast::{Read, ReadStart, Statement};
use ql::exec::{DEFAULT_LIMIT, Note};
use ql::{MessagePosition, Parameters};
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// The LIMIT of a read that returns all messages.
pub(super) const NO_LIMIT: u64 = i64::MAX.unsigned_abs();
/// How many bytes of pages a read with LAST keeps.
const KEPT_BYTES: usize = 8 << 20;
/// How long a page is retried after its first transient error. That covers a failover.
const RETRY_TIME: Duration = Duration::from_secs(15);
/// How long the shell waits for a page, including the delay of a quota and the transfer over a slow link.
const PAGE_TIMEOUT: Duration = Duration::from_secs(300);

/// One response to a READ without FOR CONSUMER.
pub(super) struct Page {
    /// The messages and notes, in TessariQL.
    text: String,
    /// The field `next` of a partial response. After LAST, it has the ends of the partitions.
    pub(super) next: Vec<MessagePosition>,
    /// The read that continues a partial response.
    pub(super) rest: Option<Read>,
}

impl Page {
    /// Parses a response. If a read that changes nothing continues it, removes the notes that say so.
    pub(super) fn parse(mut text: String) -> Self {
        let lines = text.split_inclusive('\n').rev();
        let notes = lines.take_while(|line| line.starts_with("-- "));
        let start = text.len() - notes.map(str::len).sum::<usize>();
        let notes = text.split_off(start);
        let field = |name: &str| notes.lines().find_map(|line| line.strip_prefix(name));
        let next: Vec<u64> = serde_json::from_str(field("-- next: ").unwrap_or_default()).unwrap_or_default();
        let rest =
            field("-- rest: ").and_then(
                |rest| match ql::parse(rest, &Parameters::new()).ok()?.pop()?.statement {
                    Statement::Read(read) if read.consumer.is_none() => Some(read),
                    _ => None,
                },
            );
        let is_about_rest = |line: &str| {
            [UNFINISHED, "-- next: ", "-- rest: "]
                .iter()
                .any(|name| line.starts_with(name))
        };
        text.extend(
            notes
                .split_inclusive('\n')
                .filter(|line| rest.is_none() || !is_about_rest(line)),
        );
        let next = next.into_iter().map(MessagePosition).collect();
        Self { text, next, rest }
    }
}

fn message_count(text: &str) -> u64 {
    text.lines().filter(|line| !line.starts_with("-- ")).count() as u64
}

/// The most messages that a continued read has yet to examine.
fn messages_left(rest: &Read) -> u64 {
    let (Some(ReadStart::AfterEach(after)), Some(until)) = (&rest.start, &rest.until) else {
        return 0;
    };
    let ranges = after
        .iter()
        .zip(until)
        .map(|(after, until)| until.0.saturating_sub(after.0));
    let limit = rest.last.or(rest.limit).filter(|_| rest.filter.is_none());
    ranges.fold(0, u64::saturating_add).min(limit.unwrap_or(u64::MAX))
}

impl Shell {
    /// Shows `response`, which is the first page of `read`, and all further pages.
    pub(super) fn read_to_end(&self, read: &Read, response: String, output: &mut Output<'_>) -> Result<(), StoreError> {
        output.lacks_messages = false;
        let mut result = self.complete(read, Page::parse(response), output);
        if result.is_ok() && output.lacks_messages {
            result = Err(StoreError::Failed(
                "messages were deleted during the read, or are too large".into(),
            ));
        }
        result.map_err(|error| match error {
            StoreError::Interrupted => StoreError::Failed("stopped; the result is incomplete".into()),
            error => error.without_span().with_advice("the result is incomplete"),
        })
    }

    fn complete(&self, read: &Read, first: Page, output: &mut Output<'_>) -> Result<(), StoreError> {
        let Some(rest) = first.rest.clone() else {
            return self.show_pages(first, output).map(drop);
        };
        let ends = if read.last.is_some() {
            Some(first.next.clone())
        } else {
            rest.until.clone()
        };
        let count = self.show_pages(first, output)?;
        if count == 0 && read.wait.is_some() {
            // No stored message matches, so the wait begins now.
            let waiting = Read {
                start: ends.map(ReadStart::AfterEach),
                until: None,
                wait: read.wait,
                ..rest
            };
            output.progress("waiting for a message");
            self.show_pages(self.fetch(&waiting)?, output)?;
        } else if count == DEFAULT_LIMIT && read.last.or(read.limit).is_none() {
            output.show(&format!("-- {}", Note::Limited))?;
        }
        Ok(())
    }

    /// Shows the messages of `first` and of all further pages, oldest first. Returns their number.
    pub(super) fn show_pages(&self, first: Page, output: &mut Output<'_>) -> Result<u64, StoreError> {
        let count = if first.rest.as_ref().is_some_and(|rest| rest.last.is_some()) {
            self.show_newest(first, output)?
        } else {
            self.show_oldest(first, output)?
        };
        output.end_result()?;
        Ok(count)
    }

    fn show_oldest(&self, mut page: Page, output: &mut Output<'_>) -> Result<u64, StoreError> {
        let mut count = 0;
        loop {
            count += message_count(&page.text);
            self.show_text(page.text, output)?;
            match page.rest {
                Some(rest) if !output.is_closed => page = self.next_page(&rest, count, output)?,
                _ => return Ok(count),
            }
        }
    }

    fn show_newest(&self, mut page: Page, output: &mut Output<'_>) -> Result<u64, StoreError> {
        let mut count = 0;
        let mut kept = String::new();
        // The positions after which the kept messages begin.
        let mut kept_after = Some(page.next.clone());
        let mut skipped = 0;
        let mut read_skipped = None;
        while let Some(rest) = page.rest {
            let messages = message_count(&page.text);
            count += messages;
            if skipped == 0 && kept.len() + page.text.len() <= KEPT_BYTES {
                kept.insert_str(0, &page.text);
                kept_after = rest.until.clone();
            } else if messages > 0 {
                skipped += messages;
                read_skipped = Some(Read {
                    start: rest.until.clone().map(ReadStart::AfterEach),
                    until: kept_after.clone(),
                    last: None,
                    limit: Some(skipped),
                    ..rest.clone()
                });
            }
            drop(page.text);
            page = self.next_page(&rest, count, output)?;
        }
        count += message_count(&page.text);
        page.rest = read_skipped;
        self.show_oldest(page, output)?;
        self.show_text(kept, output)?;
        Ok(count)
    }

    /// Shows the text of a page, and frees it.
    fn show_text(&self, text: String, output: &mut Output<'_>) -> Result<(), StoreError> {
        for line in text.lines() {
            if self.interrupts.as_ref().is_some_and(Interrupts::is_pressed) {
                return Err(StoreError::Interrupted);
            }
            output.line(line)?;
        }
        output.flush()
    }

    fn next_page(&self, rest: &Read, count: u64, output: &mut Output<'_>) -> Result<Page, StoreError> {
        output.progress(&format!(
            "{count} messages so far, up to {} left to read",
            messages_left(rest)
        ));
        self.fetch(rest)
    }

    /// Runs a read that changes nothing, and retries it after transient errors.
    fn fetch(&self, read: &Read) -> Result<Page, StoreError> {
        let mut failed_at = None;
        loop {
            let script = Statement::Read(read.clone()).to_string();
            let request = async {
                self.store.open_session().await;
                self.store.execute(&script, &ParameterSources::new()).await
            };
            let Ok(response) = self.interruptible(async { timeout(PAGE_TIMEOUT, request).await })? else {
                return Err(StoreError::Unusable(format!(
                    "{}: no response in time",
                    self.store.name()
                )));
            };
            match response {
                Ok(text) => return Ok(Page::parse(text)),
                Err(error @ (StoreError::Failed(_) | StoreError::NotAuthenticated(_))) => return Err(error),
                // One page can exceed a small quota by minutes. The refusals end once that time has passed.
                Err(error) if error.reason() == Reason::AboveQuota => failed_at = None,
                Err(error) => {
                    if failed_at.get_or_insert_with(Instant::now).elapsed() >= RETRY_TIME {
                        return Err(error);
                    }
                }
            }
            self.pause()?;
        }
    }

    /// Repeats `request` while a quota refuses it. The refusals end once the quota covers the earlier responses.
    pub(super) fn within_quota(&self, request: impl Fn() -> Result<String, StoreError>) -> Result<String, StoreError> {
        loop {
            match request() {
                Err(error) if error.reason() == Reason::AboveQuota => {}
                response => return response,
            }
            self.pause()?;
        }
    }
}
