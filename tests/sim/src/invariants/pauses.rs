//! While a majority is connected, each client goes on within a bound, even if the fault lasts.

use super::{Checked, check};

pub const NAME: &str = "pauses";

#[derive(Default)]
pub struct Pauses {
    /// In milliseconds.
    pub longest: u64,
}

impl Pauses {
    /// A client has a final response, `pause` after its first attempt. `most`: `None` if the plan may take the majority
    /// away.
    pub fn end(&mut self, client: &str, pause: u64, most: Option<u64>) -> Checked {
        self.longest = self.longest.max(pause);
        check(NAME, most.is_none_or(|most| pause <= most), || {
            format!("{client} has waited for {pause} ms")
        })
    }
}
