//! The addresses of `--at`, and the choice of a member that responds.

use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::timeout;

/// How long a member may take to respond before the next one is asked, too.
const HEAD_START: Duration = Duration::from_millis(250);

/// How a member has responded to the question whether it is ready. An error says why it has not.
pub(super) type Readiness = Result<bool, String>;

pub(super) struct Addresses {
    all: Vec<String>,
    choice: Mutex<Choice>,
}

#[derive(Clone, Copy, Default)]
struct Choice {
    index: usize,
    is_made: bool,
    /// Whether the member at `index` has failed, so that it is asked last.
    has_failed: bool,
}

impl Addresses {
    /// `list` has one or more addresses, separated by commas.
    pub(super) fn new(list: &str) -> Self {
        Self {
            all: list.split(',').map(str::to_owned).collect(),
            choice: Mutex::default(),
        }
    }

    pub(super) fn has_several(&self) -> bool {
        self.all.len() > 1
    }

    /// The address to which requests go.
    pub(super) fn current(&self) -> &str {
        &self.all[self.choice.lock().index]
    }

    /// Makes the next request choose again.
    pub(super) fn note_failure(&self) {
        self.choice.lock().has_failed = true;
    }

    /// Chooses a member, unless one is chosen and has not failed. Prefers the first that is ready. Otherwise takes one
    /// that responds at all, because it can say what is wrong with the store. `probe` must end by itself. Returns
    /// whether a member has just said that it is ready.
    ///
    /// # Errors
    /// No member responds. The text has the cause for each.
    pub(super) async fn choose(&self, probe: impl AsyncFn(&str) -> Readiness) -> Result<bool, String> {
        let choice = *self.choice.lock();
        if !self.has_several() || (choice.is_made && !choice.has_failed) {
            return Ok(false);
        }
        let first = choice.index + usize::from(choice.has_failed);
        let probe = &probe;
        let mut results = FuturesUnordered::new();
        let mut responses = Vec::new();
        let has_ready = |responses: &[(usize, Readiness)]| matches!(responses.last(), Some((_, Ok(true))));
        for index in (first..first + self.all.len()).map(|index| index % self.all.len()) {
            results.push(async move { (index, probe(&self.all[index]).await) });
            responses.extend(timeout(HEAD_START, results.next()).await.ok().flatten());
            if has_ready(&responses) {
                break;
            }
        }
        while !has_ready(&responses)
            && let Some(response) = results.next().await
        {
            responses.push(response);
        }
        responses.sort_by_key(|(index, readiness)| (*readiness != Ok(true), readiness.is_err(), *index));
        if let Some(&(index, Ok(is_ready))) = responses.first() {
            *self.choice.lock() = Choice {
                index,
                is_made: true,
                has_failed: false,
            };
            return Ok(is_ready);
        }
        let causes = Vec::from_iter(responses.into_iter().filter_map(|(_, readiness)| readiness.err()));
        Err(format!("no member responds: {}", causes.join(" | ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::interrupt::block_on;

    async fn probe(address: &str) -> Readiness {
        match address.split(':').next() {
            Some("ready") => Ok(true),
            Some("starting") => Ok(false),
            Some("frozen") => std::future::pending().await,
            _ => Err(format!("{address}: refused")),
        }
    }

    fn chosen(list: &str) -> Result<String, String> {
        let addresses = Addresses::new(list);
        block_on(addresses.choose(probe)).map(|_| addresses.current().to_owned())
    }

    #[test]
    fn a_ready_member_is_preferred_to_one_that_only_responds() {
        assert_eq!(chosen("down:1,frozen:2,starting:3,ready:4").unwrap(), "ready:4");
        assert_eq!(chosen("down:1,starting:2").unwrap(), "starting:2");
    }

    #[test]
    fn an_error_names_the_cause_for_each_member() {
        let expected = "no member responds: down:1: refused | down:2: refused";
        assert_eq!(chosen("down:1,down:2").unwrap_err(), expected);
    }

    #[test]
    fn a_member_is_kept_until_it_fails() {
        let addresses = Addresses::new("ready:1,starting:2");
        block_on(addresses.choose(probe)).unwrap();
        let others = async |address: &str| Ok(address != "ready:1");
        block_on(addresses.choose(others)).unwrap();
        assert_eq!(addresses.current(), "ready:1");
        addresses.note_failure();
        block_on(addresses.choose(others)).unwrap();
        assert_eq!(addresses.current(), "starting:2");
    }
}
