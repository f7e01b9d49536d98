//! Finds what a misspelt name was probably meant to be.

/// Names of more bytes than this are not compared, because that would take too long.
const MAX_LENGTH: usize = 64;
/// Maximum edit distance between a name and its suggestion.
const MAX_TYPOS: usize = 3;
/// The maximum number of names that are compared with a misspelled name to find a suggestion.
pub(super) const MAX_CANDIDATES: usize = 10_000;

/// The candidate with the smallest edit distance to `name`, ignoring case. `None` if that distance exceeds a third of
/// the length of `name`, or exceeds `MAX_TYPOS`.
pub fn nearest<C: AsRef<str>>(name: &str, candidates: impl IntoIterator<Item = C>) -> Option<C> {
    if name.len() > MAX_LENGTH {
        return None;
    }
    let name = name.to_lowercase();
    let letters = name.chars().count();
    let max_typos = MAX_TYPOS.min(letters / 3);
    let near = candidates.into_iter().take(MAX_CANDIDATES).filter_map(|candidate| {
        let other = candidate.as_ref().to_lowercase();
        // A typo inserts, deletes or replaces a letter, or swaps two.
        let typos =
            (other.chars().count().abs_diff(letters) <= max_typos).then(|| strsim::osa_distance(&name, &other))?;
        (typos <= max_typos).then_some((typos, candidate))
    });
    near.min_by_key(|(typos, _)| *typos).map(|(_, candidate)| candidate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_few_typos_is_recognised() {
        let names = ["orders", "payments", "payment-events", "TOPIC", "FROM", "t"];
        for (typed, meant) in [
            ("ordes", Some("orders")),
            ("Orders", Some("orders")),
            ("odrers", Some("orders")),
            ("payment_event", Some("payment-events")),
            ("form", Some("FROM")),
            ("topci", Some("TOPIC")),
            ("invoices", None),
            ("x", None),
            ("", None),
            ("customers", None),
        ] {
            assert_eq!(nearest(typed, names), meant, "{typed}");
        }
        assert_eq!(nearest(&"x".repeat(65), ["x".repeat(65)]), None);
    }
}
