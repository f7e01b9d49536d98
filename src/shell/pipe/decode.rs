//! The lines that `tessaridb consume` has yet to write. With `--decode`, they have gaps for the keys and values that
//! name a schema. The node decodes those together, as it does for the console.

use super::client::{Repeat, StatementClient, malformed};
use super::consumer::ConsumeError;
use super::output::Field;
use crate::remote::AttemptError;
use data_encoding::HEXLOWER;
use ql::ast::TopicName;
use record::RecordView;
use serde::{Deserialize, Serialize};
use std::io::{self, Write};
use terminal::Escaping;

/// The lines are written once they and their gaps have this many bytes.
const BUFFER_BYTES: usize = 256 << 10;
/// A gap counts as at least this many bytes. That keeps a request below the node's limit of 1,000 parts.
const MIN_GAP_BYTES: usize = 512;

#[derive(Default)]
pub(super) struct Lines {
    text: Vec<u8>,
    /// Where the last line begins in `text`.
    line_start: usize,
    gap_bytes: usize,
    decoded_fields: Vec<Field>,
    request: DecodeRequest,
}

#[derive(Default, Serialize)]
struct DecodeRequest {
    namespace: String,
    database: String,
    topic: String,
    parts: Vec<Gap>,
}

#[derive(Serialize)]
struct Gap {
    is_key: bool,
    /// In hexadecimal, as is `schema_header`.
    bytes: String,
    schema_header: Option<String>,
    /// Names the gap in an error.
    #[serde(skip)]
    place: String,
    #[serde(skip)]
    line_start: usize,
    #[serde(skip)]
    at: usize,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Decoded {
    Json { json: String },
    Failed { error: String },
}

impl Lines {
    /// Fails if there are fields to decode, and the node can't do that.
    pub(super) fn new(fields: &[Field], topic: &TopicName, client: &mut StatementClient) -> Result<Self, AttemptError> {
        let mut lines = Self::default();
        if !fields.is_empty() {
            lines.decoded_fields = fields.to_vec();
            lines.request.topic.clone_from(&topic.name);
            (lines.request.namespace, lines.request.database) = match &topic.database {
                Some(database) => database.clone(),
                None => default_database(client)?,
            };
            lines.decode(client)?;
        }
        Ok(lines)
    }

    pub(super) fn begin_line(&mut self) {
        self.line_start = self.text.len();
    }

    pub(super) fn is_full(&self) -> bool {
        self.text.len() + self.gap_bytes >= BUFFER_BYTES
    }

    /// Adds a gap, if the field is to be decoded and names a schema in Confluent's way. Returns false otherwise.
    pub(super) fn add_encoded(&mut self, field: Field, partition: u32, record: &RecordView<'_>) -> bool {
        let (name, header, Some(data)) = (match field {
            _ if !self.decoded_fields.contains(&field) => return false,
            Field::Key => ("key", "__key_schema_id", record.key),
            _ => ("value", "__value_schema_id", record.value),
        }) else {
            return false;
        };
        let headers = record.headers.filter(|one| one.key == header.as_bytes());
        let schema = headers.last().and_then(|one| one.value).filter(|id| !id.is_empty());
        if schema.is_none() && !matches!(data, [0 | 1, _, _, _, _, ..]) {
            return false;
        }
        self.gap_bytes += MIN_GAP_BYTES.max(data.len() + schema.map_or(0, <[u8]>::len));
        self.request.parts.push(Gap {
            is_key: field == Field::Key,
            bytes: HEXLOWER.encode(data),
            schema_header: schema.map(|id| HEXLOWER.encode(id)),
            place: format!("the {name} at offset {} of partition {partition}", record.offset),
            line_start: self.line_start,
            at: self.text.len(),
        });
        true
    }

    /// Writes the lines to `file`, up to the first one that can't be decoded.
    pub(super) fn drain(&mut self, client: &mut StatementClient, file: &mut impl Write) -> Result<(), ConsumeError> {
        if !self.request.parts.is_empty() {
            // Not the store's error, because no commit may follow it.
            let failed =
                |error| ConsumeError::Schema(format!("the records from {}: {error}", self.request.parts[0].place));
            let results = self.decode(client).map_err(failed)?;
            let mut text = Vec::new();
            let mut copied = 0;
            let mut line = None;
            // The length of the complete lines in `text`.
            let mut complete = 0;
            for (gap, result) in self.request.parts.drain(..).zip(results) {
                if line.replace(gap.line_start) != Some(gap.line_start) {
                    complete = text.len() + gap.line_start - copied;
                }
                text.extend_from_slice(&self.text[copied..gap.at]);
                copied = gap.at;
                match result {
                    // JSON has line breaks only between its tokens.
                    Decoded::Json { json } => {
                        Escaping(&mut text).write_all(json.replace(['\r', '\n'], " ").as_bytes())?
                    }
                    Decoded::Failed { error } => {
                        file.write_all(&text[..complete])?;
                        let advice = if gap.is_key {
                            "; --decode=value leaves out the keys"
                        } else {
                            ""
                        };
                        return Err(ConsumeError::Schema(format!("{}: {error}{advice}", gap.place)));
                    }
                }
            }
            self.text.splice(..copied, text);
        }
        file.write_all(&self.text)?;
        self.text.clear();
        self.gap_bytes = 0;
        Ok(())
    }

    /// Returns one result for each gap.
    fn decode(&self, client: &mut StatementClient) -> Result<Vec<Decoded>, AttemptError> {
        #[derive(Deserialize)]
        struct Response {
            parts: Vec<Decoded>,
        }
        let body = serde_json::to_vec(&self.request).unwrap_or_default();
        let response = client.post("decode", body.into(), Repeat::UnlessRefused)?;
        match serde_json::from_slice(&response) {
            Ok(Response { parts }) if parts.len() == self.request.parts.len() => Ok(parts),
            _ => Err(malformed()),
        }
    }
}

impl Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.text.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The namespace and the database in which the user's short names are.
fn default_database(client: &mut StatementClient) -> Result<(String, String), AttemptError> {
    let store = client.info("INFO FOR STORE")?;
    let plain = store.field("kafka_plain_names").as_str();
    if let Some((namespace, database)) = plain.and_then(|plain| plain.split_once('.')) {
        return Ok((namespace.to_owned(), database.to_owned()));
    }
    let own = client.info("INFO FOR DATABASE")?;
    let text = |name| own.field(name).as_str().unwrap_or_default().to_owned();
    Ok((text("namespace"), text("name")))
}
