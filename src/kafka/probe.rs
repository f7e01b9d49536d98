//! Decodes a frame as a connection does, up to the handler call. For tests and fuzzing.

mod generate;

pub use generate::{Filling, largest_frames};

use super::dispatch::decode_body;
use super::guard::{Head, check, header_rest};
use super::response::RequestError;
use super::table::Api;
use bytes::Bytes;
use kafka_protocol::messages::RequestKind;

/// A request as passed to its handler.
#[derive(Debug)]
pub struct DecodedFrame {
    pub api: &'static Api,
    pub version: i16,
    /// Upper bound in bytes on the memory of the decoded request, as estimated by `guard.rs`. The frame itself does not
    /// count.
    pub memory: usize,
    pub request: RequestKind,
}

/// Decodes a frame, which must not include its length prefix.
///
/// # Errors
/// The reason for which the connection would be closed.
///
/// # Panics
/// The codec refuses a body that the guard has passed.
pub fn decode_frame(frame: Bytes) -> Result<DecodedFrame, String> {
    read(frame).map_err(|refusal| refusal.to_string())
}

fn read(frame: Bytes) -> Result<DecodedFrame, RequestError> {
    let head = Head::read(&frame).ok_or(RequestError::NoHeader)?;
    let api = Api::of(head.key)
        .filter(|api| api.decodes(head.version))
        .ok_or(RequestError::NotServed {
            key: head.key,
            version: head.version,
        })?;
    let undecodable = |invalid| RequestError::undecodable("", api, head.version, invalid);
    let (_, body) = header_rest(api, head.version, &frame).map_err(undecodable)?;
    let body = frame.slice(body..);
    let checked = check(api, head.version, &body).map_err(undecodable)?;
    let body = checked.body(api, head.version, body);
    let request = decode_body(body, |body| RequestKind::decode(api.key, body, head.version));
    Ok(DecodedFrame {
        api,
        version: head.version,
        memory: checked.memory,
        request: request.expect("the codec decodes all that the guard passes"),
    })
}
