//! What a connector reports about itself in the metadata of its commits. A tessaridb store shows it in its health.

use std::fmt;

/// The marks of one partition. Times are in seconds since 1970.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Marks {
    /// Why the partition's records are not being delivered, and since when.
    pub paused: Option<(Pause, u32)>,
    /// When a record of the partition last became a dead letter.
    pub dead_letter: Option<u32>,
}

/// What a paused partition waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub enum Pause {
    /// The handler accepts no records.
    Handler,
    /// The Schema Registry supplies no usable schema.
    Registry,
    /// The partition has lag, and finishes no record.
    Record,
}

const DEAD_LETTER: &str = ",dead=";

impl Marks {
    /// The maximum length of the text form.
    pub(super) const LENGTH: usize = ",paused=registry:4294967295,dead=4294967295".len();

    /// The marks that a partition's next owner takes over from `text`, the metadata before its topic tag.
    pub(super) fn inherited(text: &str) -> Self {
        Self {
            paused: None,
            dead_letter: text.split_once(DEAD_LETTER).and_then(|(_, time)| time.parse().ok()),
        }
    }

    /// Returns a commit's metadata without its mark of dead letters. `None` if it has no such mark.
    pub fn without_dead_letter(metadata: &str) -> Option<String> {
        let (before, rest) = metadata.split_once(DEAD_LETTER)?;
        Some(before.to_owned() + rest.trim_start_matches(|c: char| c.is_ascii_digit()))
    }

    /// The present time, for a mark.
    pub fn now() -> u32 {
        u32::try_from(jiff::Timestamp::now().as_second()).unwrap_or(0)
    }
}

impl fmt::Display for Marks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some((cause, since)) = self.paused {
            write!(f, ",paused={cause}:{since}")?;
        }
        self.dead_letter.map_or(Ok(()), |time| write!(f, "{DEAD_LETTER}{time}"))
    }
}
