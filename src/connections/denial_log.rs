//! Deduplicates the audit lines about denied requests: one line per connection and denial, so
//! that a retrying client can't fill the log.

use parking_lot::Mutex;
use std::collections::HashSet;

/// Denials remembered per connection. Further ones are not logged.
const MAX_DENIALS: usize = 256;

/// The denials logged for one connection.
#[derive(Debug, Default)]
pub struct DenialLog {
    logged: Mutex<HashSet<(i16, String)>>,
}

impl DenialLog {
    /// Calls `log` if the denial of `request` (a request type of the port) on `what` is new.
    pub fn log_once(&self, request: i16, what: &str, log: impl FnOnce()) {
        {
            let mut known = self.logged.lock();
            if known.len() >= MAX_DENIALS || !known.insert((request, what.to_owned())) {
                return;
            }
        }
        log();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_refusal_is_logged_once_up_to_a_limit() {
        let refusals = DenialLog::default();
        let mut known = Vec::new();
        for (request, what) in [(1, "a"), (1, "a"), (0, "a"), (1, "b"), (0, "a")] {
            refusals.log_once(request, what, || known.push((request, what)));
        }
        assert_eq!(known, [(1, "a"), (0, "a"), (1, "b")]);
        let mut more = 0;
        for n in 0..2 * MAX_DENIALS {
            refusals.log_once(3, &n.to_string(), || more += 1);
        }
        assert_eq!(more, MAX_DENIALS - 3);
    }
}
