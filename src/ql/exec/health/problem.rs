//! A problem as data. Programs decide by its code and its subjects, and only people read its sentences.

use crate::value::Value;
use storage::ids::RangeId;

/// The most ranges that a problem lists.
const MAX_RANGES: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(super) enum Severity {
    Critical,
    Warning,
}

/// The kind of a problem, with the critical ones first and worst first. The names are part of the response, and
/// docs/reference/health.md lists them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr, strum::EnumIter)]
#[strum(serialize_all = "snake_case")]
pub(super) enum ProblemCode {
    NoMajority,
    CatalogWithoutLeader,
    PartitionsWithoutLeader,
    RangeWithoutLeader,
    RangeLost,
    MemberUnreachable,
    MemberWithoutData,
    ReplicaDiverged,
    DiskFull,
    DiskSlow,
    DamagedSegments,
    DamagedDataDir,
    CertificateExpired,

    PartitionsUnderReplicated,
    NamespaceUnderReplicated,
    MajorityAtRisk,
    RackAtRisk,
    NoRack,
    NoSuccessor,
    NoSpaceForReplicas,
    MovesPaused,
    OperationStuck,
    RepeatedFailure,
    MemberJoining,
    MemberCatchingUp,
    MemberNotReady,
    MemberMoved,
    FlagsDiffer,
    CatalogLags,
    ClockOff,
    CertificateExpires,
    LinkBroken,
    LinkSlow,
    WritesSlow,
    DiskNearlyFull,
    DiskFilling,
    LimitNearlyReached,
    ProducersEvicted,
    MetricsLeftOut,
    RetentionDelayed,
    BackupMissing,
    BackupStopped,
    BackupLate,
    BackupDamaged,
    BackupUnrepaired,
    BackupUnreadable,
    RestoreRetrying,
    GroupBehind,
    QueueStalled,
    NameAmbiguous,
    ConnectorStopped,
    ConnectorPaused,
    ConnectorDeadLetters,
    Hidden,
    LeftOut,
}

impl ProblemCode {
    pub(super) fn severity(self) -> Severity {
        match self {
            Self::NoMajority
            | Self::CatalogWithoutLeader
            | Self::PartitionsWithoutLeader
            | Self::RangeWithoutLeader
            | Self::RangeLost
            | Self::MemberUnreachable
            | Self::MemberWithoutData
            | Self::ReplicaDiverged
            | Self::DiskFull
            | Self::DiskSlow
            | Self::DamagedSegments
            | Self::DamagedDataDir
            | Self::CertificateExpired => Severity::Critical,
            _ => Severity::Warning,
        }
    }
}

/// What a problem is mainly about.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub(super) enum Subject {
    #[display("store")]
    Store,
    #[display("backup")]
    Backup,
    #[display("partitions")]
    Partitions,
    /// The only node of a store without declared members, which has no name.
    #[display("this node")]
    ThisNode,
    #[display("member {_0}")]
    Member(String),
    #[display("rack {_0}")]
    Rack(String),
    #[display("range {_0}")]
    Range(RangeId),
    #[display("namespace {_0}")]
    Namespace(String),
    #[display("database {_0}")]
    Database(String),
    /// A topic, by its full name.
    #[display("topic {_0}")]
    Topic(String),
    #[display("group {_0}")]
    Group(String),
    #[display("queue {_0}")]
    Queue(String),
}

impl Subject {
    pub(super) fn member(name: Option<&str>) -> Self {
        name.map_or(Self::ThisNode, |name| Self::Member(name.to_owned()))
    }
}

/// One problem that INFO FOR HEALTH reports.
pub(super) struct Problem {
    pub(super) code: ProblemCode,
    pub(super) subject: Subject,
    /// Further members and ranges that it concerns, besides its subject.
    members: Vec<String>,
    ranges: Vec<RangeId>,
    pub(super) what: String,
    advice: String,
}

impl Problem {
    pub(super) fn new(code: ProblemCode, subject: Subject, what: String, advice: &str) -> Self {
        Self {
            code,
            subject,
            members: Vec::new(),
            ranges: Vec::new(),
            what,
            advice: advice.to_owned(),
        }
    }

    pub(super) fn with_members(mut self, members: impl IntoIterator<Item = String>) -> Self {
        self.members.extend(members);
        self
    }

    pub(super) fn with_ranges(mut self, ranges: &[RangeId]) -> Self {
        self.ranges.extend(ranges.iter().take(MAX_RANGES));
        self
    }
}

impl From<Problem> for Value {
    fn from(problem: Problem) -> Self {
        let mut members = Vec::from_iter(problem.members.into_iter().map(Self::from));
        let mut ranges = Vec::from_iter(problem.ranges.iter().map(|range| Self::from(range.0)));
        let mut topics = Vec::new();
        let mut groups = Vec::new();
        let mut queues = Vec::new();
        match &problem.subject {
            Subject::Member(name) => members.insert(0, name.as_str().into()),
            Subject::Range(range) => ranges.insert(0, range.0.into()),
            Subject::Topic(name) => topics.push(name.as_str().into()),
            Subject::Group(name) => groups.push(name.as_str().into()),
            Subject::Queue(name) => queues.push(name.as_str().into()),
            _ => {}
        }
        let list = |items: Vec<Self>| Self::from((!items.is_empty()).then_some(Self::Array(items)));
        Self::object([
            ("advice", problem.advice.into()),
            ("code", <&str>::from(problem.code).into()),
            ("groups", list(groups)),
            ("members", list(members)),
            ("queues", list(queues)),
            ("ranges", list(ranges)),
            ("severity", <&str>::from(problem.code.severity()).into()),
            ("subject", problem.subject.to_string().into()),
            ("topics", list(topics)),
            ("what", problem.what.into()),
        ])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strum::IntoEnumIterator;

    #[test]
    fn each_code_is_documented_under_its_severity() {
        let page = include_str!("../../../../docs/reference/health.md");
        let (critical, warnings) = page.split_once("## Warnings").unwrap();
        for code in ProblemCode::iter() {
            let part = match code.severity() {
                Severity::Critical => critical,
                Severity::Warning => warnings,
            };
            assert!(part.contains(&format!("`{}`", <&str>::from(code))), "{code:?}");
        }
    }
}
