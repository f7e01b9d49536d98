//! XGROUP: creates, moves and destroys groups, and their consumers.

use super::{StreamGroup, consumer, find_stream, name, number};
use crate::call::RespCall;
use crate::decode::Command;
use crate::errors::RespError;
use crate::id::Id;
use crate::keys::{Key, shown};
use crate::reply::Reply;
use crate::session::unknown_subcommand;
use crate::stream::StreamPartition;
use auth::topic_names::NameError;
use auth::{Action, access_rights};
use broker::queues::{Reset, WindowChange, Worker};
use cluster::catalog::{CatalogCommand, Queue, QueueKind, QueueRules, TopicSpec};
use itertools::Itertools;
use ql::ErrorKind;
use ql::exec::{check_group_name, check_writable, retry_without_leader, with_commit_timeout};
use uuid::Uuid;

pub(crate) async fn xgroup(call: &RespCall<'_>, command: &Command) -> Result<Reply, RespError> {
    let subcommand = command.argument(1).to_ascii_lowercase();
    let key = command.argument(2);
    let group = || {
        call.topic(Action::Read, key)?.ok_or(NameError::Unknown)?;
        StreamGroup::get(call, Action::Read, key, command.argument(3))
    };
    let change = match (subcommand.as_slice(), command.len()) {
        (b"create", 5..) => return create(call, command).await,
        (b"destroy", 4) => return destroy(call, command).await,
        (b"setid", 5..) => return set_id(&group()?, command).await,
        (b"createconsumer", 5) => WindowChange::AddWorker(()),
        (b"delconsumer", 5) => WindowChange::RemoveWorker(()),
        _ => return Err(unknown_subcommand("XGROUP", command.argument(1))),
    };
    Ok(Reply::Int(
        group()?.change(&consumer(command.argument(4))?, change).await?.count,
    ))
}

/// The id and the options of CREATE and SETID.
struct GroupStart {
    /// `None`: `$`.
    after: Option<Id>,
    makes_stream: bool,
}

impl GroupStart {
    fn parse(command: &Command) -> Result<Self, RespError> {
        let mut makes_stream = false;
        let mut at = 5;
        while let Some(option) = command.get(at) {
            match option.to_ascii_lowercase().as_slice() {
                b"mkstream" => makes_stream = true,
                // Ids count the entries, so the number is not needed.
                b"entriesread" => at += number(command, at + 1).map(|_| 1)?,
                _ => return Err(RespError::syntax()),
            }
            at += 1;
        }
        let id = Some(command.argument(4)).filter(|id| *id != b"$");
        Ok(Self {
            after: id.map(|id| Id::parse(id, 0)).transpose()?,
            makes_stream,
        })
    }

    /// An id beyond the end counts as the end. One from another server would otherwise skip all entries to come.
    async fn offset(&self, call: &RespCall<'_>, stream: &StreamPartition) -> Result<i64, RespError> {
        let end = stream.offsets(call).await?.high_watermark;
        Ok(self.after.map_or(end, |id| stream.ids().after(id).min(end)).0)
    }
}

/// XGROUP CREATE key group id, with or without MKSTREAM
async fn create(call: &RespCall<'_>, command: &Command) -> Result<Reply, RespError> {
    let key = command.argument(2);
    let group = name(command.argument(3))?;
    check_group_name(group)?;
    let start = GroupStart::parse(command)?;
    if start.makes_stream && call.topic(Action::Read, key)?.is_none() {
        declare(
            call,
            define_topic(call, key)?,
            format!("xgroup: MKSTREAM {}", shown(key)),
        )
        .await?;
    }
    let stream = find_stream(call, Action::Read, key, group)?.ok_or(NameError::Unknown)?;
    // Each worker sends this when it starts.
    if StreamGroup::find(call, Action::Read, key, group.as_bytes())?.is_some() {
        return Err(ErrorKind::GroupExists(group.to_owned()).into());
    }
    // The group replaces a reader of its name, whose users would skip messages.
    if has_reader(call, &stream, group).await? {
        find_stream(call, Action::AlterConfigs, key, group)?;
    }
    let mut starts = vec![0; stream.index as usize];
    starts.push(start.offset(call, &stream).await?);
    let partition = (stream.topic.partitions.len() > 1).then_some(stream.index);
    let queue = Queue {
        id: Default::default(),
        topic: stream.topic.id,
        group: group.into(),
        kind: QueueKind::Message {
            partition,
            rules: QueueRules::default(),
        },
        starts,
        account: access_rights(&call.shared.view(), &call.peer.subject())?.account(),
    };
    declare(
        call,
        CatalogCommand::DefineQueue(Box::new(queue)),
        audit_line(command, &stream),
    )
    .await?;
    Ok(Reply::Simple("OK"))
}

async fn has_reader(call: &RespCall<'_>, stream: &StreamPartition, name: &str) -> Result<bool, ErrorKind> {
    let broker = &call.shared.broker;
    let positions = retry_without_leader(broker, || async {
        Ok(broker.positions.of_reader(stream.topic.database, name).await?)
    });
    Ok(positions.await?.into_iter().any(|(id, _)| id.topic == stream.topic.id))
}

/// The command that declares a topic with one partition, if the caller may.
fn define_topic(call: &RespCall<'_>, key: &[u8]) -> Result<CatalogCommand, RespError> {
    call.topic(Action::Create, key)?;
    check_writable(&call.shared.broker)?;
    let view = call.shared.view();
    let names = call
        .shared
        .config
        .names
        .for_scope(&view, access_rights(&view, &call.peer.subject())?.scope());
    let path = names.parse(&view, Key::parse(key)?.name)?;
    let mut commands = view.commands_to_define(path.namespace, path.database);
    // Only the database of plain names is declared by its first use.
    commands.retain(|_| {
        names
            .plain_database()
            .is_some_and(|plain| plain.0 == path.namespace && plain.1 == path.database)
    });
    commands.push(CatalogCommand::DefineTopic {
        namespace: path.namespace.to_owned(),
        database: path.database.to_owned(),
        name: path.topic.to_owned(),
        if_not_exists: true,
        spec: TopicSpec {
            partitions: 1,
            ..TopicSpec::default()
        },
        uuid: Uuid::new_v4(),
        now_ms: call.shared.broker.now_ms(),
    });
    Ok(CatalogCommand::Batch(commands))
}

/// XGROUP DESTROY key group
async fn destroy(call: &RespCall<'_>, command: &Command) -> Result<Reply, RespError> {
    let key = command.argument(2);
    call.topic(Action::Read, key)?.ok_or(NameError::Unknown)?;
    let Some(group) = StreamGroup::find(call, Action::Delete, key, command.argument(3))? else {
        return Ok(Reply::Int(0));
    };
    if group.queue.partitions(&group.stream.topic).len() > 1 {
        return Err(RespError::invalid(
            "the group reads all partitions of the topic; remove it with DROP GROUP in TessariQL",
        ));
    }
    declare(
        call,
        CatalogCommand::drop_queues([&group.queue]),
        audit_line(command, &group.stream),
    )
    .await?;
    Ok(Reply::Int(1))
}

/// XGROUP SETID key group id
async fn set_id(group: &StreamGroup<'_>, command: &Command) -> Result<Reply, RespError> {
    let call = group.call;
    group.check_may_move(command.argument(2))?;
    let to = GroupStart::parse(command)?.offset(call, &group.stream).await?;
    let entry = call.peer.begin_audit(audit_line(command, &group.stream));
    let changed = group
        .change(&Worker::default(), WindowChange::Reset(Reset { to, keeps_held: true }))
        .await;
    entry.finish(&changed, |_| true);
    changed.map(|_| Reply::Simple("OK"))
}

fn audit_line(command: &Command, stream: &StreamPartition) -> String {
    let rest = command.from(3).take(2).map(shown).join(" ");
    format!(
        "xgroup: {} {}/{} {rest}",
        shown(command.argument(1)),
        stream.topic.full_name(),
        stream.index
    )
}

async fn declare(call: &RespCall<'_>, command: CatalogCommand, audit_line: String) -> Result<(), RespError> {
    let broker = &call.shared.broker;
    let by = access_rights(&call.shared.view(), &call.peer.subject())?.user().into();
    let command = command.on_behalf_of(Some(by));
    let entry = call.peer.begin_audit(audit_line);
    let propose = || async { Ok(with_commit_timeout(broker.declarations.declare(command.clone())).await??) };
    let declared = retry_without_leader(broker, propose).await;
    entry.finish(&declared, |error| matches!(error, ErrorKind::OutcomeUnknown(_)));
    Ok(declared.map(drop)?)
}
