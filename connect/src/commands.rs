//! The commands that run to an end: what they print, and which error they end with.

use crate::check::{self, Finding, Needs};
use crate::config::ConnectorConfig;
use crate::connector::{ConnectError, stop_signal};
use crate::engine::EngineError;
use crate::produce::publish_input;
use crate::redrive::{self, RedriveError};
use std::sync::Arc;

/// `connect check`: prints a line for each thing that the connector needs.
pub async fn check(config: &ConnectorConfig) -> Result<(), ConnectError> {
    config.kafka.verify()?;
    let (mut denied, mut failed) = (0, 0);
    let commands = check::check(config, |probe| {
        println!("{probe}");
        match probe.finding {
            Finding::Fine(_) => {}
            Finding::Denied(_) => denied += 1,
            Finding::Failed(_) => failed += 1,
        }
    });
    let commands = commands.await;
    if !commands.is_empty() {
        println!("{}", check::advice(&commands));
    }
    match (denied, failed) {
        (0, 0) => Ok(()),
        (0, _) => Err(ConnectError::Incomplete("see the lines that begin with failed".into())),
        _ => Err(EngineError::Denied("see the lines that begin with denied".into()).into()),
    }
}

/// `connect produce`: publishes the records of standard input to `topic`.
pub async fn produce(config: &ConnectorConfig, topic: String, quiet: bool) -> Result<(), ConnectError> {
    config.kafka.verify()?;
    let summary = publish_input(config, topic.clone(), quiet, stop_signal()).await?;
    let text = match summary.failed {
        0 => format!("{} records published to {topic}", summary.published),
        failed => format!("{} records published to {topic}, {failed} failed", summary.published),
    };
    match (summary.interrupted, summary.failed) {
        (true, _) => Err(ConnectError::Interrupted(text)),
        (false, 0) => {
            tracing::info!("{text}");
            Ok(())
        }
        (false, _) if summary.denied => {
            let mut needs = Needs::default();
            needs.writes(&topic);
            Err(check::explain(&config.kafka, needs, EngineError::Denied(text))
                .await
                .into())
        }
        (false, _) => Err(ConnectError::Incomplete(text)),
    }
}

/// `connect redrive`: copies dead letters back to their topics, or lists them.
pub async fn redrive(config: ConnectorConfig, dry_run: bool) -> Result<(), ConnectError> {
    config.kafka.verify()?;
    let config = Arc::new(config);
    let signal = tokio::spawn(stop_signal());
    let work = config.clone();
    let copying = tokio::task::spawn_blocking(move || {
        let list = |letter: &crate::record::Record, origin: &crate::dead_letter::DeadLetterOrigin| {
            if dry_run {
                let key = letter.key.as_deref().unwrap_or_default();
                println!(
                    "{}-{}-{}  key {}  {}",
                    origin.topic,
                    origin.partition,
                    origin.offset,
                    crate::decode::text_or_binary(key),
                    origin.reason
                );
            }
        };
        redrive::redrive(&work, dry_run, list, || signal.is_finished())
    });
    let result = copying
        .await
        .unwrap_or_else(|_| Err(EngineError::Client("copying failed".into()).into()));
    let summary = match result {
        Ok(summary) => summary,
        Err(RedriveError::Config(e)) => return Err(e.into()),
        Err(RedriveError::Engine(e)) => return Err(check::explain(&config.kafka, needs(&config), e).await.into()),
        Err(e @ RedriveError::Copy { .. }) => return Err(ConnectError::Incomplete(e.to_string())),
    };
    let done = if dry_run { "to copy back" } else { "copied back" };
    let mut text = format!("{} dead letters {done}", summary.copied);
    if summary.skipped > 0 {
        text += &format!(", {} skipped: they are not of this connector", summary.skipped);
    }
    if summary.interrupted {
        return Err(ConnectError::Interrupted(text));
    }
    println!("{text}");
    Ok(())
}

/// What `connect redrive` needs.
fn needs(config: &ConnectorConfig) -> Needs {
    let mut needs = Needs::default();
    if let Some(topic) = config.deliver.as_ref().and_then(|d| d.dead_letter.as_ref()) {
        needs.reads(topic);
    }
    if let Some(source) = &config.source {
        source.topics.iter().for_each(|t| needs.writes(t));
    }
    needs.joins(redrive::group(config));
    needs
}
