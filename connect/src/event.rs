//! The event that a handler gets for a record: CloudEvents 1.0 in structured JSON mode.
//!
//! <https://github.com/cloudevents/spec/blob/v1.0.2/cloudevents/formats/json-format.md>

use crate::decode::Binary;
use crate::record::Record;
use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Serialize, Serializer};
use serde_json::{Value, json};
use std::sync::Arc;
use tessaridb_registry::json::JsonText;
use tessaridb_registry::{Decoded, SchemaInfo};

/// Characters that are percent-encoded: all but the unreserved ones of RFC 3986.
pub(crate) const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The beginning of the year 1, in milliseconds since 1970. CloudEvents SDKs refuse an event whose `time` attribute is
/// earlier.
const MIN_TIME_MS: i64 = -62_135_596_800_000;

/// The Kafka cluster and consumer group from which the connector reads. They are the same for all its events.
#[derive(Debug, Clone)]
pub struct EventOrigin {
    /// The Kafka cluster id, from the Metadata response.
    pub cluster: String,
    pub group: String,
}

/// A record in the form in which it is sent to the handler.
#[derive(Debug, Clone)]
pub struct Event {
    /// The event's id, such as `payments-3-1042-9f0c51e2a7b3d846`. It is unique within the cluster, and stays the same
    /// in each delivery attempt.
    pub id: String,
    /// The event's `source`, which identifies the topic: `/kafka/CLUSTER/TOPIC`.
    pub source: String,
    /// W3C trace context: the record's own, or a new one.
    pub traceparent: String,
    /// The JSON document, without a line break.
    pub body: Bytes,
    /// The value's schema.
    pub schema: Option<Arc<SchemaInfo>>,
}

impl Event {
    /// Wraps a record with its decoded key and value. An error says why the record has no event.
    pub fn new(
        record: &Record,
        key: Option<&JsonText>,
        value: Option<Decoded>,
        origin: &EventOrigin,
    ) -> Result<Self, String> {
        let id = id(record);
        let source = format!(
            "/kafka/{}/{}",
            utf8_percent_encode(&origin.cluster, ESCAPED),
            record.topic
        );
        let subject = key.and_then(subject);
        let schema = value.as_ref().and_then(|v| v.schema.clone());
        let body = Body {
            specversion: "1.0",
            kind: "io.tessaridb.kafka.record.v1",
            source: &source,
            id: &id,
            time: record
                .timestamp
                .filter(|ms| *ms >= MIN_TIME_MS)
                .and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok()),
            subject: subject.as_deref(),
            partitionkey: subject.as_deref(),
            dataschema: schema.as_ref().map(|s| s.url.as_str()),
            kafkagroup: attribute(&origin.group),
            kafkatopic: &record.topic,
            kafkapartition: record.partition,
            kafkaoffset: record.offset.to_string(),
            datacontenttype: "application/json",
            data: Data {
                headers: HeaderList(&record.headers),
                schema: schema.as_deref(),
            },
        };
        let mut body = serde_json::to_vec(&body).map_err(|e| format!("it cannot be represented as JSON: {e}"))?;
        // The key and the value are JSON text already. Append them to `data`, which is the last member.
        let [key, value] =
            [key, value.as_ref().map(|value| &value.json)].map(|json| json.map_or("null", JsonText::get));
        body.truncate(body.len() - "}}".len());
        let rest = [",\"key\":", key, ",\"value\":", value, "}}"];
        body.reserve_exact(rest.iter().map(|part| part.len()).sum());
        rest.iter().for_each(|part| body.extend_from_slice(part.as_bytes()));
        Ok(Self {
            id,
            source,
            traceparent: traceparent(record),
            body: body.into(),
            schema,
        })
    }
}

/// The event's `id`: topic, partition, offset and the record's checksum.
///
/// An offset can get another record: when its topic is created again or restored, or its log is truncated. The checksum
/// tells these records apart. The topic's id would not: a restore keeps it, and a fetched record does not come with it.
pub fn id(record: &Record) -> String {
    let Record {
        topic,
        partition,
        offset,
        ..
    } = record;
    match &record.event_id {
        Some(id) => id.to_string(),
        None => format!("{topic}-{partition}-{offset}-{:016x}", record.checksum()),
    }
}

/// Converts a decoded key into the text of the event's `subject`.
pub(crate) fn subject(key: &JsonText) -> Option<String> {
    let text = Binary::from_json(key.get()).map_or_else(|| serde_json::from_str(key.get()), |binary| Ok(binary.base64));
    attribute(&text.unwrap_or_else(|_| key.get().to_owned()))
}

/// Escapes `text` for an event attribute. `None` if it is empty. Control characters and noncharacters are
/// percent-encoded, because CloudEvents forbids them. Blank text is encoded too, because some SDKs treat it as empty.
fn attribute(text: &str) -> Option<String> {
    let is_blank = text.trim().is_empty();
    let mut value = String::with_capacity(text.len());
    for c in text.chars() {
        let is_noncharacter = matches!(c, '\u{fdd0}'..='\u{fdef}') || (u32::from(c) & 0xffff) >= 0xfffe;
        if is_blank || is_noncharacter || c.is_control() {
            value.extend(utf8_percent_encode(c.encode_utf8(&mut [0; 4]), ESCAPED));
        } else {
            value.push(c);
        }
    }
    (!value.is_empty()).then_some(value)
}

/// The record's trace context if it has a valid one, and otherwise a new context with the sampled flag off.
/// <https://www.w3.org/TR/trace-context/#traceparent-header>
fn traceparent(record: &Record) -> String {
    let valid = |text: &&str| {
        let parts: Vec<&str> = text.split('-').collect();
        let hex = |part: &str, len: usize| part.len() == len && part.bytes().all(|b| b.is_ascii_hexdigit());
        text.is_ascii()
            && matches!(parts.as_slice(), [version, trace, span, flags]
                if hex(version, 2) && hex(trace, 32) && hex(span, 16) && hex(flags, 2))
    };
    record.header("traceparent").filter(valid).map_or_else(
        || format!("00-{:032x}-{:016x}-00", rand::random::<u128>(), rand::random::<u64>()),
        str::to_owned,
    )
}

#[derive(Serialize)]
struct Body<'a> {
    specversion: &'static str,
    #[serde(rename = "type")]
    kind: &'static str,
    source: &'a str,
    id: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    time: Option<jiff::Timestamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    subject: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    partitionkey: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    dataschema: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    kafkagroup: Option<String>,
    kafkatopic: &'a str,
    kafkapartition: i32,
    /// The record's offset. It is a string, because CloudEvents integers have only 32 bits.
    kafkaoffset: String,
    datacontenttype: &'static str,
    data: Data<'a>,
}

#[derive(Serialize)]
struct Data<'a> {
    headers: HeaderList<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    schema: Option<&'a SchemaInfo>,
}

/// Serializes headers as a list of pairs, because Kafka allows repeated names. Values that are not UTF-8 become base64.
pub(crate) struct HeaderList<'a>(pub &'a [(String, Option<Vec<u8>>)]);

impl Serialize for HeaderList<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let shown = |bytes: &[u8]| str::from_utf8(bytes).map_or_else(|_| json!(Binary::new(bytes)), Value::from);
        serializer.collect_seq(self.0.iter().map(|(name, value)| (name, value.as_deref().map(shown))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Format;
    use crate::decode::Decoder;
    use serde_json::{Value, json};
    use tessaridb_registry::DecodeError;
    use tessaridb_registry::Part;

    fn record() -> Record {
        Record {
            topic: "payments".into(),
            partition: 3,
            offset: 1042,
            timestamp: Some(1_764_417_600_123),
            key: Some(Bytes::from_static(b"acct-17")),
            value: Some(Bytes::from_static(br#"{"amount":"12.30"}"#)),
            headers: vec![
                ("trace".into(), Some(b"x".to_vec())),
                ("bin".into(), Some(vec![0, 1, 0xff])),
                ("no".into(), None),
            ],
            event_id: None,
        }
    }

    async fn event(record: &Record) -> Result<Event, DecodeError> {
        let decoder = Decoder::new(Format::Auto, Format::Json, None);
        let key = decoder.decode(record, Part::Key).await?.map(|key| key.json);
        let origin = EventOrigin {
            cluster: "c1".into(),
            group: "g".into(),
        };
        Event::new(
            record,
            key.as_ref(),
            decoder.decode(record, Part::Value).await?,
            &origin,
        )
        .map_err(DecodeError::Record)
    }

    #[tokio::test]
    async fn a_record_becomes_a_cloud_event() {
        let body: Value = serde_json::from_slice(&event(&record()).await.unwrap().body).unwrap();
        assert_eq!(
            body,
            json!({
                "specversion": "1.0", "type": "io.tessaridb.kafka.record.v1",
                "source": "/kafka/c1/payments", "id": id(&record()), "time": "2025-11-29T12:00:00.123Z",
                "subject": "acct-17", "partitionkey": "acct-17",
                "kafkagroup": "g", "kafkatopic": "payments", "kafkapartition": 3, "kafkaoffset": "1042",
                "datacontenttype": "application/json",
                "data": {
                    "key": "acct-17", "value": {"amount": "12.30"},
                    "headers": [["trace", "x"], ["bin", {"base64": "AAH/"}], ["no", null]],
                },
            })
        );
    }

    #[tokio::test]
    async fn plain_json_keeps_all_digits_and_stays_on_one_line() {
        let value = Some(Bytes::from_static(b"[12345678901234567.89,\n1.10]\n"));
        let body = event(&Record { value, ..record() }).await.unwrap().body;
        let body = String::from_utf8_lossy(&body);
        assert!(body.contains(r#""value":[12345678901234567.89, 1.10]}}"#), "{body}");
    }

    #[tokio::test]
    async fn no_key_of_a_json_object_is_reserved() {
        let json = r#"{"$serde_json::private::RawValue":[{"$serde_json::private::RawValue":"1"}]}"#;
        let value = Some(Bytes::from_static(json.as_bytes()));
        let body = event(&Record { value, ..record() }).await.unwrap().body;
        assert_eq!(json_tree::parse(body).unwrap()["data"]["value"].to_string(), json);
    }

    #[test]
    fn another_record_at_the_same_offset_has_another_id() {
        let others = [
            Record {
                timestamp: Some(1),
                ..record()
            },
            Record { key: None, ..record() },
            Record {
                value: None,
                ..record()
            },
            Record {
                headers: Vec::new(),
                ..record()
            },
        ];
        assert!(id(&record()).starts_with("payments-3-1042-"));
        assert!(others.iter().all(|other| id(other) != id(&record())));
    }

    #[tokio::test]
    async fn a_tombstone_has_a_null_value() {
        let record = Record {
            value: None,
            key: None,
            ..record()
        };
        let body: Value = serde_json::from_slice(&event(&record).await.unwrap().body).unwrap();
        assert_eq!(
            (&body["data"]["value"], &body["data"]["key"], body.get("subject")),
            (&Value::Null, &Value::Null, None)
        );
    }

    #[tokio::test]
    async fn the_records_own_trace_goes_on() {
        let own = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        let mut record = record();
        record.headers.push(("traceparent".into(), Some(own.into())));
        assert_eq!(event(&record).await.unwrap().traceparent, own);
        record.headers.last_mut().unwrap().1 = Some(b"00-zz".to_vec());
        assert_eq!(event(&record).await.unwrap().traceparent.len(), own.len());
    }
}
