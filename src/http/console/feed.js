// The messages of a topic, the newest first. Where the list lacks some, it has a gap, which can be read on demand.

/** @typedef {{ partition: number, position: number }} Message */
/**
 * @typedef {object} Gap The messages that follow the positions `after`, up to the positions `until`.
 * @property {number[] | null} after One for each partition. `null`: from the oldest message.
 * @property {number[]} until
 * @property {string} [rest] The store's statement that continues a partial read of the gap.
 * @property {number} [wanted] The number of messages that `rest` asks for.
 */
/** @typedef {Message | Gap} Entry */

/** @type {(entry: Entry) => entry is Gap} */
export const isGap = (entry) => "until" in entry;

/** The most messages that a gap may have. @type {(gap: Gap) => number} */
export const gapSize = ({ after, until }) =>
  until.reduce((sum, last, partition) => sum + Math.max(0, last - (after?.[partition] ?? 0)), 0);

/**
 * The positions that precede `entries`, which end at the positions `top`.
 * @param {Entry[]} entries
 * @param {number[]} top
 */
function below(entries, top) {
  let positions = [...top];
  for (const entry of entries) {
    if (isGap(entry)) positions = positions.map((last, partition) => Math.min(last, entry.after?.[partition] ?? 0));
    else positions[entry.partition] = Math.min(positions[entry.partition], entry.position - 1);
  }
  return positions;
}

/**
 * What takes the place of `gap` once its newest `wanted` messages were requested.
 * @param {Gap} gap
 * @param {number} wanted
 * @param {{ messages: Message[], rest?: string }} response The messages, the oldest first.
 * @returns {Entry[]}
 */
export function filled(gap, wanted, { messages, rest }) {
  const left = { after: gap.after, until: below(messages, gap.until), rest,
    wanted: rest ? wanted - messages.length : undefined };
  const hasMore = (rest || messages.length >= wanted) && gapSize(left) > 0;
  return [...[...messages].reverse(), ...hasMore ? [left] : []];
}

/**
 * Replaces the entries beyond the first `most` with one gap. The entries follow `after`, and end at `top`.
 * @param {Entry[]} entries
 * @param {number} most
 * @param {number[] | null} after
 * @param {number[]} top
 * @returns {Entry[]}
 */
export function shortened(entries, most, after, top) {
  if (entries.length <= most + 1) return entries;
  const kept = entries.slice(0, isGap(entries[most - 1]) ? most - 1 : most);
  return [...kept, { after, until: below(kept, top) }];
}
