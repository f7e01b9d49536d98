// The store, as the page sees it: sessions, and the TessariQL statements that the views need.

import { groupName, name, string, topicName } from "./tessariql.js";
import { literal } from "./value.js";

/** A refusal by the store. `code` is its class, `span` the bytes of the script that it is about, and
 * `results` those of the statements before the one that failed. */
export class Refusal extends Error {
  constructor(status, { error, message, code, reason, span, record, results = [], partly_applied: isPartlyApplied }) {
    super(`${record ? `record ${record}: ` : ""}${message ?? error ?? `the response had the status ${status}`}`);
    Object.assign(this, { status, code, reason, results, isPartlyApplied });
    this.span = span && [span.start, span.end];
  }
}

/** Whether the same request may succeed later. It may without an answer, or if it arrived too slowly or too often. */
export const isTemporary = ({ status, code }) =>
  !status || status >= 500 || status === 408 || status === 429 || code === "retry" || code === "unknown";

/** Why a script failed. Without an answer, it may have run. */
export const failure = (error) => (!error.status ? `${error.message}. It is not known whether the script ran.`
  : error.isPartlyApplied ? `${error.message}. The statements before this one have taken effect.` : error.message);

/** How long views wait for an answer. The store may need ten seconds to find a new leader, and a member that is cut off
 * never answers. */
const PATIENCE = 30_000;

const kept = (key) => sessionStorage.getItem(`tessaridb.${key}`);
/** Who is signed in. `ended` is called when the store no longer accepts the session. */
export const session = { user: kept("user"), token: kept("token"), ended() {} };

function keep(user, token) {
  for (const key of Object.keys(last)) delete last[key];
  Object.assign(session, { user, token });
  for (const [key, value] of Object.entries({ user, token })) {
    if (value) sessionStorage.setItem(`tessaridb.${key}`, value);
    else sessionStorage.removeItem(`tessaridb.${key}`);
  }
}

/** Numbers print as the store wrote them: 64-bit integers keep all digits, and `1000.0` stays a float. */
function exactly(_, value, { source } = {}) {
  if (typeof value !== "number" || !source || (source === String(value) && Math.abs(value) < 2 ** 53)) return value;
  return /^-?\d+$/.test(source) ? BigInt(source) : Object.assign(new Number(value), { toString: () => source });
}

async function request(path, method, authorization, body, signal) {
  let response, text, answer = {};
  try {
    response = await fetch(path, {
      method,
      body,
      signal,
      // Without the browser's own, so that it never opens its sign-in dialog.
      credentials: "omit",
      headers: { ...(authorization && { Authorization: authorization }),
        ...(body && { "Content-Type": "text/plain" }) },
    });
    text = await response.text();
  } catch (error) {
    throw new Error("This member does not respond", { cause: error });
  }
  try {
    answer = JSON.parse(text, exactly);
  } catch {
    // A proxy answered with something else.
  }
  if (!response.ok) throw new Refusal(response.status, answer);
  return answer;
}

export async function signIn(user, password) {
  const pair = new TextEncoder().encode(`${user}:${password}`);
  const basic = btoa(String.fromCharCode(...pair));
  const opened = await request("session", "POST", `Basic ${basic}`);
  keep(opened.user, opened.token);
}

/** Ends the session, and forgets what the tab has kept. Fails if the session may still be valid. */
export async function signOut() {
  await request("session", "DELETE", `Bearer ${session.token}`, undefined, AbortSignal.timeout(5000)).catch((error) => {
    if (error.status !== 401) throw error;
  });
  keep(null, null);
  sessionStorage.clear();
}

/** Runs a script. Answers one result for each statement. */
export async function run(script, signal) {
  const { token } = session;
  try {
    return (await request("script", "POST", token && `Bearer ${token}`, script, signal)).results;
  } catch (error) {
    if (error.status === 401 && token === session.token) {
      keep(null, null);
      session.ended(Boolean(token));
    }
    throw error;
  }
}

/** Runs a script that changes nothing, for as long as somebody wants to know. */
const ask = (script, signal) =>
  run(script, AbortSignal.any([signal, AbortSignal.timeout(PATIENCE)].filter(Boolean)));
const info = async (what, signal) => (await ask(`INFO FOR ${what}`, signal)).at(-1).value;

/** The last answers, so that views can begin with them. */
export const last = {};
const remembered = (key, what) => async (signal) => (last[key] = await info(what, signal));

export const store = remembered("store", "STORE");
export const health = (signal) => info("HEALTH", signal);
export const node = remembered("node", "NODE");
export const history = (signal) => info("HISTORY", signal);
export const load = remembered("load", "LOAD");
export const topics = remembered("topics", "TOPICS");
export const groups = remembered("groups", "GROUPS");
export const queues = remembered("queues", "QUEUES");
export const clients = remembered("clients", "CLIENTS");
export const quotas = remembered("quotas", "QUOTAS");
export const users = remembered("users", "USERS");
/** The user who is signed in. `null` on a store without users, also if this page still has a session of one. */
export async function me(signal) {
  if (!session.user) return null;
  try {
    return await info(`USER ${name(session.user)}`, signal);
  } catch (error) {
    if (error.code !== "invalid") throw error;
    keep(null, null);
    return null;
  }
}
export const topic = (which, signal) => info(`TOPIC ${topicName(which)}`, signal);

/** Several topics with one request. */
export async function severalTopics(all, signal) {
  if (!all.length) return [];
  const results = await ask(all.map((one) => `INFO FOR TOPIC ${topicName(one)}`).join(";"), signal);
  return results.map((result, at) => ({ ...all[at], ...result.value }));
}

/** A group, by its name in the list of groups. */
export async function group({ name: called }, signal) {
  return (await ask(`INFO FOR GROUP ${groupName(called)}`, signal)).at(-1).value;
}

/** The statement that reads messages. `after`: a position in `partition`, or one for each partition. `key`: a value of
 * value.js. */
function reading(from, { partition, after, until, topicId, since, last, key, text, wait, limit }) {
  const wanted = [key && `key = ${literal(key)}`, text && `value CONTAINS ${string(text)}`].filter(Boolean);
  const clauses = { PARTITION: partition, AFTER: after, UNTIL: until, "TOPIC ID": topicId, SINCE: since, LAST: last,
    WHERE: wanted.join(" AND "), WAIT: wait, LIMIT: limit };
  const given = Object.entries(clauses).filter(([, value]) => value !== undefined && value !== null && value !== "");
  const written = given.map(([clause, value]) => ` ${clause} ${Array.isArray(value) ? `[${value}]` : value}`);
  return `READ FROM ${topicName(from)}${written.join("")}`;
}

/** Messages, and the positions `next` after them. A partial result has `rest`, the statement that continues it. Pass
 * that in `options` to run it. */
export async function read(from, options, signal) {
  const [{ records, next, topic_id: topicId, notes = [] }] = await ask(options.rest ?? reading(from, options), signal);
  const messages = records.map(({ value, kafka }) =>
    ({ ...value, kafka, partition: Number(value.partition ?? options.partition) }));
  return { messages, next, topicId, notes, rest: notes.find((note) => note.kind === "unfinished")?.rest };
}

/** The typed JSON of keys and values of a topic, or an `error` for each. */
export async function decode({ namespace, database, name: topic }, parts, signal) {
  const body = JSON.stringify({ namespace, database, topic, parts });
  const patience = AbortSignal.any([signal, AbortSignal.timeout(PATIENCE)]);
  return (await request("decode", "POST", session.token && `Bearer ${session.token}`, body, patience)).parts;
}
