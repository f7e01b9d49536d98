//! Configuration of the RESP port.

use super::decode::CommandLimits;
use auth::topic_names::TopicNames;
use connections::PortLimits;

/// Configuration of the RESP port.
#[derive(Clone)]
pub struct RespConfig {
    /// Resolves keys to topics.
    pub names: TopicNames,
    /// If set, XADD creates a missing topic, unless the database already has this many topics. With the default `None`,
    /// XADD creates no topics.
    pub auto_create_limit: Option<u32>,
    /// Size limits of a command. Default 100 MiB and 65,536 arguments.
    pub limits: CommandLimits,
    /// Limits of the port's connections and of their memory.
    pub port: PortLimits,
    /// Maximum size of the entries in a reply. XREAD returns the first entry whatever its size. Default 16 MiB.
    pub reply_bytes: usize,
    /// Maximum size of the commands between MULTI and EXEC. Default 16 MiB.
    pub transaction_bytes: usize,
    /// Maximum number of writes in flight per connection. XADDs that arrive together are one write. Default 64.
    pub pipeline: usize,
}

impl Default for RespConfig {
    fn default() -> Self {
        Self {
            names: TopicNames::default(),
            auto_create_limit: None,
            limits: CommandLimits {
                bytes: connections::DEFAULT_MAX_REQUEST_BYTES as usize,
                arguments: 65_536,
            },
            port: PortLimits::default(),
            reply_bytes: 16 << 20,
            transaction_bytes: 16 << 20,
            pipeline: connections::DEFAULT_QUEUED_REQUESTS,
        }
    }
}
