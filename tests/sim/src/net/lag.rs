//! Lets single ranges of a member fall behind, while its other calls go through.

use super::calls::Event;
use crate::plan::disasters::Lag;
use prost::Message;
use storage::ids::RangeId;

/// The first field of `AppendRequest` and of `SnapshotRequest`.
#[derive(Message)]
struct RangeRequest {
    #[prost(uint32, tag = "1")]
    range: u32,
}

/// Whether `event`, which belongs to a call of the method `path`, carries entries that the member must miss.
pub fn withholds(lag: Lag, path: &str, event: &Event) -> bool {
    let Event::RequestPiece { piece: Some(piece), .. } = event else {
        return false;
    };
    let replicates = path.ends_with("/AppendStream") || path.ends_with("/Snapshot");
    let range = piece.data_ref().filter(|_| replicates).and_then(|data| range_of(data));
    range.is_some_and(|range| lag.includes(range))
}

/// Reads the first gRPC message: a flag, a length of four bytes, and the request.
fn range_of(data: &[u8]) -> Option<RangeId> {
    let (length, rest) = data.get(1..)?.split_first_chunk()?;
    let request = RangeRequest::decode(rest.get(..u32::from_be_bytes(*length) as usize)?).ok()?;
    Some(RangeId(request.range))
}
