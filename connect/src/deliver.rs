//! Hands events to the run: an HTTP endpoint, or a command on this machine.

mod breaker;
mod evidence;
mod exec;
mod http;
mod refusals;
mod verdict;

pub use breaker::{Breaker, Outage};
pub use evidence::{Evidence, FailureMark};
pub use refusals::{Blame, Refusals};
pub use verdict::{Failure, Verdict};

use crate::config::{ConfigError, Deliver};
use crate::event::Event;
use crate::observe::Terminal;

/// The run of a connector.
#[derive(Debug)]
pub enum Run {
    /// One POST per event.
    Http(http::HttpRun),
    /// One line per event.
    Exec(exec::ExecRun),
}

impl Run {
    /// The run that the connector file describes. A command is started at its first event, and what it prints for
    /// people goes to `terminal`, else to standard error. `concurrency` is the number of connections to keep.
    pub fn new(config: &Deliver, concurrency: usize, terminal: Option<Terminal>) -> Result<Self, ConfigError> {
        match &config.exec {
            Some(command) => Ok(Self::Exec(exec::ExecRun::new(
                command.clone(),
                config.timeout,
                terminal,
            ))),
            None => Ok(Self::Http(http::HttpRun::new(config, concurrency)?)),
        }
    }

    /// Closes the standard input of a command, and gives it some seconds to end.
    pub async fn close(&self) {
        if let Self::Exec(run) = self {
            run.close().await;
        }
    }

    /// Delivers an event once, and says what became of it. `attempt` counts from 1.
    pub async fn deliver(&self, event: &Event, attempt: u32) -> Verdict {
        match self {
            Self::Http(run) => run.deliver(event, attempt).await,
            Self::Exec(run) => run.deliver(event).await,
        }
    }
}
