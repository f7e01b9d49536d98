// The store, as the page sees it: sessions, and the TessariQL statements that the views need.

import { bytesOrString, groupName, name, string, topicName } from "./tessariql.js";

/** A refusal by the store. `code` is its class, `span` the bytes of the script that it is about. */
export class Refusal extends Error {
  constructor(status, { error, message, code, span, record }) {
    super(`${record ? `record ${record}: ` : ""}${message ?? error ?? `the response had the status ${status}`}`);
    this.status = status;
    this.code = code;
    this.span = span && [span.start, span.end];
  }
}

/** Whether the same request may succeed later. It may without an answer, or if it arrived too slowly or too often. */
export const isTemporary = ({ status, code }) =>
  !status || status >= 500 || status === 408 || status === 429 || code === "retry" || code === "unknown";

/** Why a script failed. Without an answer, it may have run. */
export const failure = (error) => (error.status ? error.message
  : `${error.message}. It is not known whether the script ran.`);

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

// 64-bit numbers keep all digits where the browser can show their source.
const exactly = (_, value, context) =>
  typeof value === "number" && !Number.isSafeInteger(value) && /^-?\d+$/.test(context?.source ?? "")
    ? BigInt(context.source)
    : value;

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

export async function signOut() {
  const patience = AbortSignal.timeout(3000);
  await request("session", "DELETE", `Bearer ${session.token}`, undefined, patience).catch(() => {});
  keep(null, null);
}

/** Runs a script. Answers one result for each statement. */
export async function run(script, signal) {
  const { token } = session;
  try {
    return (await request("script", "POST", token && `Bearer ${token}`, script, signal)).results;
  } catch (error) {
    if (error.status === 401 && token === session.token) {
      keep(null, null);
      session.ended();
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
export const health = remembered("health", "HEALTH");
export const node = remembered("node", "NODE");
export const history = (signal) => info("HISTORY", signal);
export const load = remembered("load", "LOAD");
export const topics = remembered("topics", "TOPICS");
export const groups = remembered("groups", "GROUPS");
export const queues = remembered("queues", "QUEUES");
export const clients = remembered("clients", "CLIENTS");
export const users = (signal) => info("USERS", signal);
/** The user who is signed in. `null` on a store without users, also if this page still has a session of one. */
export async function me() {
  if (!session.user) return null;
  try {
    return await info(`USER ${name(session.user)}`);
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

/** The statement that reads messages. `after`: a position in `partition`, or one for each partition. */
export function reading(from, { partition, after, since, last, key, text, wait, limit }) {
  const clauses = [`READ FROM ${topicName(from)}`];
  const add = (clause, value) => value !== undefined && value !== null && value !== "" &&
    clauses.push(`${clause} ${value}`);
  add("PARTITION", partition);
  add("AFTER", Array.isArray(after) ? `[${after.join(", ")}]` : after);
  add("SINCE", since);
  add("LAST", last);
  const wanted = [key && `key = ${bytesOrString(key)}`, text && `value CONTAINS ${string(text)}`].filter(Boolean);
  add("WHERE", wanted.join(" AND "));
  add("WAIT", wait);
  add("LIMIT", limit);
  return clauses.join(" ");
}

/** Messages, and the positions `next` after them. `unfinished`: the result is partial. */
export async function read(from, options, signal) {
  const [{ records, next, notes = [] }] = await ask(reading(from, options), signal);
  const messages = records.map(({ id, value }) =>
    ({ ...value, id, partition: value.partition ?? options.partition ?? 0 }));
  return { messages, next, unfinished: notes.some((note) => note.kind === "unfinished") };
}

/** The typed JSON of keys and values of a topic, or an `error` for each. */
export async function decode({ namespace, database, name: topic }, parts, signal) {
  const body = JSON.stringify({ namespace, database, topic, parts });
  const patience = AbortSignal.any([signal, AbortSignal.timeout(PATIENCE)]);
  return (await request("decode", "POST", session.token && `Bearer ${session.token}`, body, patience)).parts;
}
