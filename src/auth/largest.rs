//! Finds the candidates for eviction when a table or a queue is full.

/// Groups `items` by `key`, and removes all items except those of the largest group.
pub(super) fn keep_largest_group<T, K: Ord>(items: &mut Vec<T>, key: impl Fn(&T) -> K) {
    let mut keys: Vec<K> = items.iter().map(&key).collect();
    keys.sort_unstable();
    if let Some(largest) = keys.chunk_by(|a, b| a == b).max_by_key(|same| same.len()) {
        items.retain(|item| key(item) == largest[0]);
    }
}
