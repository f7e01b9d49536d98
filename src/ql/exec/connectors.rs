//! What a connector reports in the metadata of its committed offsets:
//!
//! ```text
//!   [ "t3:" progress *( "," mark ) ] "@" tag        mark = "paused=" cause ":" seconds | "dead=" seconds
//! ```

use crate::value::Value;
use jiff::Timestamp;

/// A dead letter is reported for this many seconds. Its mark stays until a redrive, which may never come.
const DEAD_LETTER_SECONDS: i64 = 24 * 60 * 60;
const PAUSE_CAUSES: [&str; 3] = ["handler", "registry", "record"];

/// The state of a connector, over all its partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ConnectorState {
    /// The start and the cause of the oldest pause. The cause is one of `PAUSE_CAUSES`, or `other`.
    pub(super) pause: Option<(Timestamp, &'static str)>,
    /// The time of the latest dead letter, if that is recent.
    pub(super) last_dead_letter: Option<Timestamp>,
}

impl ConnectorState {
    /// `commits` has the metadata of each partition. A group without `members` is not paused: a connector that stops
    /// leaves its last marks behind.
    pub(super) fn new<'m>(commits: impl Iterator<Item = &'m str>, members: u32, now_ms: i64) -> Self {
        let time = |seconds: &str| Timestamp::from_second(seconds.parse().ok()?).ok();
        let pause = |mark: &str| {
            let (cause, since) = mark.strip_prefix("paused=")?.split_once(':')?;
            let cause = PAUSE_CAUSES.into_iter().find(|known| *known == cause);
            Some((time(since)?, cause.unwrap_or("other")))
        };
        let marks = Vec::from_iter(commits.flat_map(marks));
        let dead_letters = marks.iter().filter_map(|mark| time(mark.strip_prefix("dead=")?));
        let is_recent = |last: &Timestamp| now_ms / 1000 - last.as_second() < DEAD_LETTER_SECONDS;
        Self {
            pause: marks.iter().copied().filter_map(pause).min().filter(|_| members > 0),
            last_dead_letter: dead_letters.max().filter(is_recent),
        }
    }

    /// Its fields in a row of INFO FOR GROUPS.
    pub(super) fn fields(self) -> [(&'static str, Value); 4] {
        let time = |time: Timestamp| Value::from_millis(time.as_millisecond());
        [
            ("connector", Value::Bool(true)),
            ("last_dead_letter", self.last_dead_letter.map(time).into()),
            ("paused_by", self.pause.map(|(_, cause)| cause).into()),
            ("paused_since", self.pause.map(|(since, _)| time(since)).into()),
        ]
    }
}

fn marks(metadata: &str) -> impl Iterator<Item = &str> {
    let (progress, _) = metadata.rsplit_once('@').unwrap_or_default();
    progress.split(',').skip(1)
}

/// The metadata with which a reset replaces a connector's commit. It has no progress, which belongs to the old offset.
/// The tag keeps the group known as a connector's, and the dead letters still exist.
pub(super) fn metadata_after_reset(metadata: &str) -> Option<String> {
    let (_, tag) = metadata.rsplit_once('@')?;
    Some(match marks(metadata).find(|mark| mark.starts_with("dead=")) {
        Some(dead) => format!("t3:,{dead}@{tag}"),
        None => format!("@{tag}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMITS: [&str; 4] = [
        "t2:Dgm6cAMAA@14d4bfa896bafe01",
        "t3:Dgm6cAMAA,paused=handler:200,dead=300@14d4bfa896bafe01",
        "t3:,paused=new:100,new=1,dead=400@14d4bfa896bafe01",
        "t3:,paused=handler:x,dead=99999999999999999@14d4bfa896bafe01",
    ];

    #[test]
    fn the_oldest_pause_and_the_latest_dead_letter_count() {
        let state = |members, now| ConnectorState::new(COMMITS.into_iter(), members, now * 1000);
        let time = |seconds| Timestamp::from_second(seconds).unwrap();
        assert_eq!(state(1, 500).pause, Some((time(100), "other")));
        assert_eq!(state(0, 500).last_dead_letter, Some(time(400)));
        assert_eq!(state(0, 400 + DEAD_LETTER_SECONDS), ConnectorState::default());
    }

    #[test]
    fn a_reset_keeps_the_tag_and_the_dead_letters_but_no_progress() {
        assert_eq!(metadata_after_reset(COMMITS[0]).unwrap(), "@14d4bfa896bafe01");
        assert_eq!(
            metadata_after_reset(COMMITS[1]).unwrap(),
            "t3:,dead=300@14d4bfa896bafe01"
        );
        assert_eq!(metadata_after_reset(""), None);
    }
}
