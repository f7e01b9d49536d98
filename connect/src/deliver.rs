//! Delivers events to the user's handler: an HTTP endpoint, or a command on this machine.

mod breaker;
mod evidence;
mod exec;
mod gate;
mod http;
mod payload;
mod refusals;
mod splits;
mod verdict;

pub use breaker::{Breaker, Outage};
pub use evidence::{Evidence, FailureMark};
pub use gate::Gate;
pub use payload::{Payload, PayloadBuilder};
pub use refusals::{Blame, Refusals};
pub use splits::Splits;
pub use verdict::{Failure, Verdict};

use crate::config::{ConfigError, Deliver};
use crate::observe::Terminal;

/// The user's handler, which receives the events. The connector's output and many names in this crate call it the
/// "run".
#[derive(Debug)]
pub enum Run {
    /// One POST per delivery.
    Http(http::HttpRun),
    /// A local command, which gets each delivery as one line on its standard input.
    Exec(exec::ExecRun),
}

impl Run {
    /// Creates the handler that the connector file describes. If the handler is a command, it is started at the first
    /// event, and its standard error goes to `terminal` if given. For an HTTP handler, `concurrency` is the number of
    /// connections to keep open.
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

    /// If the handler is a command, closes its standard input and waits a few seconds for it to exit.
    pub async fn close(&self) {
        if let Self::Exec(run) = self {
            run.close().await;
        }
    }

    /// Makes one attempt to deliver an event or a batch, and returns the outcome. `attempt` counts from 1.
    pub async fn deliver(&self, payload: &Payload, attempt: u32, gate: &Gate) -> Verdict {
        match self {
            Self::Http(run) => {
                gate.pass().await;
                run.deliver(payload, attempt).await
            }
            Self::Exec(run) => run.deliver(payload, gate).await,
        }
    }
}
