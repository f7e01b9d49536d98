//! Appends that share an entry.

use super::*;

#[test]
fn a_merged_entry_has_the_effect_of_one_entry_for_each_command() {
    let [a, b] = [partition(1, 0), partition(1, 1)];
    let commands = [
        append(5, vec![(a, batch(Some((7, 0, 0)), 3)), (b, batch(None, 1))]),
        // A retry, a gap in the sequence, and a later time.
        append(6, vec![(a, batch(Some((7, 0, 0)), 3))]),
        append(6, vec![(a, batch(Some((7, 0, 9)), 1))]),
        append(9, vec![(b, batch(None, 2))]),
        // The producer has expired by the time of this command only.
        append(2 * DAY_MS, vec![(a, batch(Some((7, 0, 20)), 1))]),
    ];
    let mut apart = node();
    let expected = commands.clone().map(|command| apart.apply(1, 1, command));

    let mut together = node();
    let merger = together.machine.merger().unwrap();
    let response = together.apply(1, 1, merger.merge(&commands));
    assert_eq!(merger.split(response), expected);
    assert_eq!(together.machine.digest(), apart.machine.digest());
    for id in [a, b] {
        assert_eq!(together.content(id), apart.content(id));
    }
}
