// TessariQL as text: names and literals for statements, and tokens for the editor.

const words = (text) => text.split(/\s+/);

const RESERVED = new Set(words(`ALTER BEGIN CANCEL COMMIT CREATE DATABASE DATETIME DEC DEFINE DEL DELETE DROP EXISTS
  FALSE FROM GET GRANT IF INFO INSERT KEYS LET MERGE NAMESPACE NONE NOT NULL ON PASSWORD PUT READ RETURN REVOKE ROLE
  SELECT SET STORE TO TRUE UPDATE UPSERT USE USER UUID WHERE`));

/** The words that the editor highlights and completes. */
export const KEYWORDS = [...RESERVED, ...words(`ACKNOWLEDGE AFTER AND AT BY BYTES CLIENT COMPACT CONSUMER CONTAINS
  DEFAULT DIRTY EARLIEST FACTOR FOR GROUP GROUPS HEALTH INTO LAG LAST LATEST LEADS LIMIT MAJORITY MAX MIN MOVE MOVES
  NODE PARTITION PARTITIONS PASSHASH PAUSE POSITION PREVIEW PRODUCE QUOTA QUOTAS RACK RATE RATIO REPLACE REPLICA
  REPLICATION RESET RESUME RETAIN ROLES SEGMENT SINCE STORAGE STORE TIME TOMBSTONES TOPIC TOPICS USERS VALUES
  HOLD RELEASE VERSION WAIT AS BACKUP CHECK DAMAGED EVERY EXPIRED FORCE KEEP RESTORE SKIP UNTIL GIVE UP RANGE
  ACK DEAD DEADLINE DELAY DELIVERIES FLIGHT IN LETTER NACK QUEUES START COPY
  ALL CLIENTS COORDINATING CURRENT DESCRIBE DIAGNOSTICS DISCARD EDITOR HTTP KAFKA KEY LISTENER LOAD OLD OWNER PREFIX
  SERVING VALUE VIEWER WRITABLE WRITE OFFSETS NEW TRIM BATCHES ID SUBJECT HISTORY TIMESTAMP OPEN
  SETUP PLAN APPLY PRUNE APPEND AHEAD BEHIND REPLICAS COMPRESSION GZIP ZSTD LEVEL`)].sort();
const WORDS = new Set(KEYWORDS);

/** A name in a statement: in backticks unless it is a plain word. The text may come from a link that anybody wrote. No
 * name has a backtick or a line end, which would end it, so `?` replaces them. */
export const name = (text) =>
  /^[A-Za-z_][A-Za-z0-9_]*$/.test(text) && !RESERVED.has(text.toUpperCase())
    ? text
    : `\`${text.replace(/[`\n]/g, "?")}\``;

/** The full name of a topic, `{ namespace, database, name }`. */
export const topicName = (topic) => [topic.namespace, topic.database, topic.name].map(name).join(".");

/** The topic with a full name such as `shop.orders.payments`. Only the topic's own name may have dots. */
export function topicNamed(full) {
  const [namespace, database, ...own] = full.split(".");
  return { namespace, database, name: own.join(".") };
}

/** A string literal. */
export const string = (text) => `'${text.replace(/[\\']/g, "\\$&").replaceAll("\n", "\\n").replaceAll("\0", "\\0")}'`;

/** A Kafka group in a statement. Statements remove one prefix `kafka:`, so an id that has it needs another. */
export const groupName = (id) => string(id.replace(/^kafka:/, "$&$&"));

const TOKEN = new RegExp([
  /(?<comment>--[^\n]*)/,
  /(?<string>'(?:\\[^]|[^'\\])*'?|"(?:\\[^]|[^"\\])*"?)/,
  /(?<name>`[^`\n]*`?)/,
  /(?<value>\$\w*|\b\d\w*(?:\.\d+\w*)?)/,
  /(?<word>[A-Za-z_]\w*(?:-\w+)*)/,
  /(?<mark>[^\w\s'"`$-]+|-)|\s+/,
].map((one) => one.source).join("|"), "g");

/** Splits source into `{ text, kind }`, without losing a character. */
export function* tokens(source) {
  for (const { 0: text, groups } of source.matchAll(TOKEN)) {
    let kind = Object.keys(groups).find((one) => groups[one] !== undefined);
    if (kind === "word") kind = WORDS.has(text.toUpperCase()) ? "keyword" : undefined;
    yield { text, kind };
  }
}
