//! Writes one dead letter back to its source topic.

use crate::dead_letter::{TIMESTAMP_HEADER, header};
use crate::produce::{FittingPublisher, OutgoingRecord, PublishError, Receipt};
use crate::record::Record;
use tokio::runtime::Handle;

/// A dead letter that is being written back to its source topic. The outcome of the write is not known yet. The methods
/// block the thread.
pub(super) struct PendingCopy<'a> {
    pub topic: String,
    publisher: &'a FittingPublisher,
    copy: OutgoingRecord,
    /// The number of headers before the redrive added its timestamp header. If the record is too large for its topic,
    /// it is sent again with only these headers.
    own_headers: usize,
    submitted: Result<Receipt, PublishError>,
}

impl<'a> PendingCopy<'a> {
    /// Submits `record` to `publisher`, with the current time as its timestamp. With the original timestamp, retention
    /// could delete the new record before it is read.
    pub fn submit(publisher: &'a FittingPublisher, topic: String, partition: Option<i32>, mut record: Record) -> Self {
        let own_headers = record.headers.len();
        // Keep the original timestamp in a header, unless an earlier redrive has already added that header.
        if record.header(TIMESTAMP_HEADER).is_none() {
            record
                .headers
                .extend(record.timestamp.map(|time| header(TIMESTAMP_HEADER, time)));
        }
        let copy = OutgoingRecord {
            key: record.key,
            value: record.value,
            headers: record.headers,
            partition,
            timestamp: None,
        };
        let submitted = Handle::current().block_on(publisher.submit(&topic, &copy));
        Self {
            topic,
            publisher,
            copy,
            own_headers,
            submitted,
        }
    }

    /// Waits until the dead letter's copy is stored in its source topic.
    pub fn wait(mut self) -> Result<(), PublishError> {
        let runtime = Handle::current();
        let topic = &self.topic;
        match runtime.block_on(self.publisher.complete(topic, &self.copy, self.submitted)) {
            Err(PublishError::TooLarge(_)) if self.copy.headers.len() > self.own_headers => {
                tracing::warn!("a copy is too large for {topic}; trying it without the header {TIMESTAMP_HEADER}");
                self.copy.headers.truncate(self.own_headers);
                runtime.block_on(self.publisher.store(topic, &self.copy))
            }
            outcome => outcome,
        }
    }
}
