//! Positions: TessariQL numbers the messages of a partition from 1, while Kafka's offsets begin at 0.

use crate::value::Value;
use partition_log::Offset;

/// The number of a message in its partition, from 1. A reader's position is the number of the last message that it has
/// read, or 0 if it has read none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, derive_more::Display)]
pub struct MessagePosition(pub u64);

impl MessagePosition {
    /// The position of the message at `offset`.
    pub fn of(offset: Offset) -> Self {
        Self::before(offset + 1)
    }

    /// The position of a reader that reads `offset` next.
    pub fn before(offset: Offset) -> Self {
        Self(offset.0.unsigned_abs())
    }

    /// The position of a reader with this committed offset. A negative offset is no position.
    pub fn of_reader(committed: Offset) -> Option<Self> {
        committed.0.try_into().ok().map(Self)
    }

    /// The offset of the message after this position.
    pub fn next_offset(self) -> Offset {
        self.0.try_into().map_or(Offset::MAX, Offset)
    }
}

impl From<MessagePosition> for Value {
    fn from(position: MessagePosition) -> Self {
        position.0.into()
    }
}
