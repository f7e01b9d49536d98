//! What one delivery sends: an event, or an array of events in the batch format of CloudEvents.
//!
//! <https://github.com/cloudevents/spec/blob/v1.0.2/cloudevents/formats/json-format.md#4-json-batch-format>

use crate::event::Event;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use ring::digest::{Context, SHA256};

/// The content of one delivery.
#[derive(Debug, Clone)]
pub struct Payload {
    /// The id of the first event. A command responds with it.
    pub id: String,
    /// Equal for two deliveries if and only if they have the same events.
    pub idempotency_key: String,
    /// The trace context of the first event.
    pub traceparent: String,
    pub content_type: &'static str,
    /// The JSON document, without a line break.
    pub body: Bytes,
}

impl From<Event> for Payload {
    fn from(event: Event) -> Self {
        Self {
            idempotency_key: format!("{}#{}", event.source, event.id),
            id: event.id,
            traceparent: event.traceparent,
            content_type: "application/cloudevents+json",
            body: event.body,
        }
    }
}

/// Collects the events of one delivery.
pub struct PayloadBuilder {
    first: Option<Payload>,
    /// `None` if events are delivered singly, and not in an array.
    array: Option<EventArray>,
}

struct EventArray {
    /// The array without its closing bracket.
    json: Vec<u8>,
    max_bytes: usize,
    /// The hash of the events' ids.
    ids: Context,
}

impl PayloadBuilder {
    /// Begins an array of at most `max_bytes`, or with `None` a single event.
    pub fn new(max_bytes: Option<usize>) -> Self {
        let array = max_bytes.map(|max_bytes| EventArray {
            json: Vec::new(),
            max_bytes,
            ids: Context::new(&SHA256),
        });
        Self { first: None, array }
    }

    /// Adds an event. Returns false if it does not fit. The first event always fits.
    pub fn push(&mut self, event: Event) -> bool {
        let is_first = self.first.is_none();
        match &mut self.array {
            Some(array) if is_first || array.json.len() + event.body.len() + ",]".len() <= array.max_bytes => {
                array.json.push(if is_first { b'[' } else { b',' });
                array.json.extend_from_slice(&event.body);
                array.ids.update(event.id.as_bytes());
            }
            None if is_first => {}
            _ => return false,
        }
        self.first.get_or_insert_with(|| event.into());
        true
    }

    /// `None` if there is no event.
    pub fn finish(self) -> Option<Payload> {
        let first = self.first?;
        let Some(mut array) = self.array else {
            return Some(first);
        };
        array.json.push(b']');
        let ids = URL_SAFE_NO_PAD.encode(&array.ids.finish().as_ref()[..15]);
        Some(Payload {
            idempotency_key: format!("{}+{ids}", first.idempotency_key),
            content_type: "application/cloudevents-batch+json",
            body: array.json.into_boxed_slice().into(),
            ..first
        })
    }
}
