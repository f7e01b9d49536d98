//! Responses and their framing.

use super::guard::InvalidFrame;
use super::old_clients::MAX_ID_CHARS;
use super::table::Api;
use bytes::{BufMut, BytesMut};
use connections::BytePermit;
use kafka_protocol::messages::ApiKey;
use kafka_protocol::protocol::Encodable;
use partition_log::Piece;

/// The initial buffer capacity for a response whose size was not computed.
pub(crate) const SMALL_RESPONSE: usize = 512;

/// The outcome of a request.
pub(crate) enum KafkaResponse {
    /// A framed response in one buffer.
    Whole(BytesMut),
    /// A framed response in several pieces, so that stored batches are sent without copying. The `BytePermit` keeps the
    /// pieces' memory reserved until it is dropped.
    Pieces(Vec<Piece>, BytePermit),
    /// A framed response after which the connection closes, and the error that causes the close.
    Last(BytesMut, RequestError),
    /// No response: the client did not want one.
    Nothing,
    /// No response, and the connection closes.
    Close(RequestError),
}

/// Why a request gets no response and its connection is closed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RequestError {
    #[error("the frame holds no request header")]
    NoHeader,
    #[error("request {key} version {version} is not supported")]
    NotServed { key: i16, version: i16 },
    #[error("can't decode {request} version {version} of client {client:?}: {invalid}")]
    Undecodable {
        client: String,
        request: &'static str,
        version: i16,
        invalid: Box<InvalidFrame>,
    },
    /// The codec can't decode a body that the guard has passed: an internal error.
    #[error("invalid request body: {0}")]
    Body(String),
    /// The codec can't encode the response: an internal error.
    #[error("can't encode the response: {0}")]
    Encoding(String),
    #[error("{0:?} from a client that has not authenticated")]
    AuthenticationRequired(ApiKey),
    #[error("the client uses a SASL mechanism other than PLAIN")]
    Mechanism,
    /// The password is wrong or could not be checked, or the client is throttled.
    #[error("authentication failed")]
    AuthenticationRefused,
    #[error("its requests may be stale")]
    Late,
    #[error("an earlier request has ended the connection")]
    AfterEnd,
    #[error("the authenticated user was dropped or has changed its password")]
    UserChanged,
    #[error(transparent)]
    CatalogLags(#[from] cluster::catalog::CatalogLags),
    #[error(transparent)]
    Unconfirmed(#[from] cluster::catalog::Unconfirmed),
    #[error(transparent)]
    AboveQuota(#[from] auth::AboveQuota),
    #[error(transparent)]
    TooManyConnections(#[from] connections::TooManyConnections),
    #[error(transparent)]
    NoMemory(#[from] connections::NoMemory),
    #[error("this member has no majority, so the client must try another one")]
    NoMajority,
    /// The authentication has expired (KIP-368).
    #[error("the session has expired without reauthentication")]
    SessionExpired,
    /// A produce with acks=0 failed. Closing makes the client refresh its metadata, as in Kafka.
    #[error("a produce with acks=0 failed")]
    Unacknowledged,
}

impl RequestError {
    /// The error for a request that the guard has refused. `client` is empty if the header has no readable client id.
    pub(crate) fn undecodable(client: &str, api: &Api, version: i16, invalid: InvalidFrame) -> Self {
        Self::Undecodable {
            client: client.chars().take(MAX_ID_CHARS).collect(),
            request: api.name(),
            version,
            invalid: Box::new(invalid),
        }
    }
}

/// Starts a response: writes a placeholder for the length, and the header.
pub(crate) fn begin(api: &Api, version: i16, correlation: i32, capacity: usize) -> BytesMut {
    let mut out = BytesMut::with_capacity(capacity.max(64));
    out.put_i32(0);
    out.put_i32(correlation);
    if api.response_header(version) >= 1 {
        out.put_u8(0);
    }
    out
}

/// Fills in the length of a response. `more` is the number of its bytes that are outside the buffer.
pub(crate) fn finish(out: &mut BytesMut, more: usize) -> Result<(), RequestError> {
    let len = i32::try_from(out.len() - 4 + more).map_err(|e| RequestError::Encoding(e.to_string()))?;
    out[..4].copy_from_slice(&len.to_be_bytes());
    Ok(())
}

pub(crate) fn encode<T: Encodable>(
    api: &Api,
    version: i16,
    correlation: i32,
    response: &T,
    capacity: usize,
) -> Result<BytesMut, RequestError> {
    let mut out = begin(api, version, correlation, capacity);
    response
        .encode(&mut out, version)
        .map_err(|e| RequestError::Encoding(e.to_string()))?;
    finish(&mut out, 0)?;
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::TABLE;
    use kafka_protocol::messages::ResponseHeader;

    #[test]
    fn the_header_is_the_codecs() {
        for api in TABLE {
            for version in api.decoded_from..=api.max {
                let mut expected = BytesMut::new();
                ResponseHeader::default()
                    .with_correlation_id(77)
                    .encode(&mut expected, api.key.response_header_version(version))
                    .unwrap();
                assert_eq!(begin(api, version, 77, 0)[4..], expected[..]);
            }
        }
    }
}
