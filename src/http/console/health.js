// What needs attention: the store's problems, why it is slow, and what the page could not find out.

import * as api from "./api.js";
import { h } from "./dom.js";
import { clock } from "./format.js";
import { problemsOf } from "./marks.js";
import { address, dim, status, topicPath } from "./parts.js";
import { topicNamed } from "./tessariql.js";

/** @typedef {import("./marks.js").Problem & { members?: string[], topics?: string[] }} Problem */
/** @typedef {{ cause: string, member?: string, what: string, advice: string }} Bottleneck */

/** The last result of INFO FOR HEALTH. `view` asks for it. */
export const health = {
  /** @type {import("./view.js").View | null} */
  view: null,
  /** @type {Problem[] | null} */
  problems: null,
  /** @type {string | undefined} */
  backupLag: undefined,
  time: 0,
};

/** Asks for the store's health until `view` ends. @param {import("./view.js").View} view */
export function watchHealth(view) {
  health.view = view;
  view.every(3000, async () => {
    const result = await api.health(view.signal);
    const problems = problemsOf(result, health.problems ?? []);
    Object.assign(health, { problems, backupLag: result.backup_lag, time: Date.now() });
  }, 5000);
}

/** `null` before the first response. @returns {Problem[] | null} */
function allProblems() {
  const { load } = /** @type {{ load?: { bottlenecks: Bottleneck[] } }} */ (api.last);
  const slow = (load?.bottlenecks ?? []).map(({ cause, member, what, advice }) => {
    const about = member && member !== "this node" && { subject: `member ${member}`, members: [member] };
    return { code: cause, severity: "warning", subject: cause, what, advice, ...about };
  });
  const error = health.view?.trouble ?? health.view?.failure;
  if (error) {
    const since = health.time ? ` since ${clock(health.time, 0)}` : "";
    const unknown = { code: "no_response", severity: "critical", subject: location.host,
      what: `the store's health is not known${since}`, advice: `${error.message}. The page keeps asking.` };
    return [unknown, ...(health.problems ?? []).map((one) => ({ ...one, isStale: true })), ...slow];
  }
  return health.problems && [...health.problems, ...slow];
}

/** The state of the store, for the bar of every view. */
export function attention() {
  const all = allProblems();
  if (!all) return null;
  const level = all.some((one) => one.severity === "critical") ? "critical" : all.length ? "warning" : "ok";
  const text = all[0]?.code === "no_response" ? "Health unknown"
    : all.length ? `${all.length} to look at` : "All is well";
  return h("a", { class: "attention", href: "#/overview", title: "What needs attention" }, status(level, text));
}

/** The address of the view that shows more about a problem. @param {Problem} problem */
function place({ groups, queues, topics, members }) {
  if (groups) return address(["groups", groups[0]]);
  if (queues) return address(["queues"], { find: queues[0] });
  if (topics) return address(topicPath(topicNamed(topics[0]), "partitions"));
  return members && address(["overview"], { member: members[0] });
}

export function problemList() {
  const all = allProblems();
  /** @param {Problem} one */
  const item = (one) => h("li", { class: one.severity },
    h("strong", null, status(one.severity, place(one) ? h("a", { href: place(one) }, one.subject) : one.subject)),
    h("p", null, one.what, one.isStale && dim(" (from an earlier check)")), h("p", { class: "dim" }, one.advice));
  return all && h("section", { class: "problems", "aria-label": "Needs attention" },
    all.length ? h("ul", null, all.map(item)) : h("p", null, status("ok", "Nothing needs attention.")));
}
