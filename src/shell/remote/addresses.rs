//! The addresses of `--at`, and the choice of a member that responds.

use parking_lot::Mutex;
use std::sync::mpsc;
use std::time::Duration;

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
    pub(super) fn choose(&self, probe: impl Fn(&str) -> Readiness + Clone + Send + 'static) -> Result<bool, String> {
        let choice = *self.choice.lock();
        if !self.has_several() || (choice.is_made && !choice.has_failed) {
            return Ok(false);
        }
        let first = choice.index + usize::from(choice.has_failed);
        let (sender, results) = mpsc::channel();
        let mut responses = Vec::new();
        let has_ready = |responses: &[(usize, Readiness)]| matches!(responses.last(), Some((_, Ok(true))));
        for index in (first..first + self.all.len()).map(|index| index % self.all.len()) {
            let (sender, probe, address) = (sender.clone(), probe.clone(), self.all[index].clone());
            // Sending fails if another member has been chosen meanwhile.
            std::thread::spawn(move || drop(sender.send((index, probe(&address)))));
            responses.extend(results.recv_timeout(HEAD_START));
            if has_ready(&responses) {
                break;
            }
        }
        drop(sender);
        while !has_ready(&responses)
            && let Ok(response) = results.recv()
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

    fn probe(address: &str) -> Readiness {
        match address.split(':').next() {
            Some("ready") => Ok(true),
            Some("starting") => Ok(false),
            Some("frozen") => loop {
                std::thread::park();
            },
            _ => Err(format!("{address}: refused")),
        }
    }

    fn chosen(list: &str) -> Result<String, String> {
        let addresses = Addresses::new(list);
        addresses.choose(probe).map(|_| addresses.current().to_owned())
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
        addresses.choose(probe).unwrap();
        let others = |address: &str| Ok(address != "ready:1");
        addresses.choose(others).unwrap();
        assert_eq!(addresses.current(), "ready:1");
        addresses.note_failure();
        addresses.choose(others).unwrap();
        assert_eq!(addresses.current(), "starting:2");
    }
}
