// A text field for TessariQL with colours and completion. The colours are drawn behind the text.

import * as api from "./api.js";
import { h } from "./dom.js";
import { KEYWORDS, name, string, tokens, topicName } from "./tessariql.js";

const [MOST, LONGEST_NAME] = [8, 1000];

/** What may stand at the cursor: words that continue `source`, and the length of the part that they replace. A word
 * that is already complete comes first. */
export function completions(source) {
  const typed = /[\w`'.-]*$/.exec(source.slice(-LONGEST_NAME))[0];
  const before = source.slice(0, source.length - typed.length).toUpperCase();
  const { kind, text } = [...tokens(source)].at(-1) ?? {};
  const { topics = [], groups = [], node } = api.last;
  let words = KEYWORDS;
  if (kind === "comment" || (kind === "string" && text !== typed)) words = [];
  else if (/\b(FROM|INTO|TOPIC|ON|CREATE)\s+$/.test(before)) words = topics.map(topicName);
  else if (/\b(GROUP|CONSUMER)\s+$/.test(before)) words = groups.map((one) => string(one.name));
  else if (/\bREPLICA\s+$/.test(before)) words = (node?.members ?? []).filter((one) => one.name)
    .map((one) => name(one.name));
  else if (typed.length < 2 || /['`.]/.test(typed)) words = [];
  const wanted = typed.toLowerCase();
  const rank = (word) => [word === typed, word.toLowerCase() === wanted, word.toLowerCase().endsWith(`.${wanted}`),
    word.toLowerCase().startsWith(wanted), words !== KEYWORDS && word.toLowerCase().includes(wanted)].indexOf(true);
  const found = [...new Set(words)].filter((word) => rank(word) >= 0).sort((a, b) => rank(a) - rank(b));
  const isComplete = found.length === 1 && found[0].toLowerCase() === wanted;
  return { words: isComplete ? [] : found.slice(0, MOST), replaced: typed.length };
}

/** `state`: `{ text, mark }`, where `mark` are the characters to underline. `run` runs what is in the field, and
 * `changed` hears each edit. */
export function editor(view, state, run, changed) {
  const field = () => document.querySelector("#script");
  const close = () => {
    state.words = [];
  };
  const suggest = (element) => {
    const { selectionStart: at, selectionEnd: end, value } = element;
    const found = at === end ? completions(value.slice(0, at)) : { words: [] };
    Object.assign(state, found, { at, chosen: null });
  };
  const accept = (word) => {
    const element = field();
    element.focus();
    element.setSelectionRange(state.at - state.replaced, state.at);
    // Unlike `setRangeText`, this can be undone.
    document.execCommand("insertText", false, word);
    close();
    view.draw();
  };
  const input = ({ target }) => {
    Object.assign(state, { text: target.value, mark: null });
    changed();
    suggest(target);
    view.draw();
  };
  const dismiss = () => {
    close();
    view.draw();
  };
  const key = (event) => {
    const count = state.words?.length ?? 0;
    const open = count > 0 && !event.isComposing && event.target.selectionStart === state.at;
    const by = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) run();
    else if (event.key === " " && event.ctrlKey) suggest(event.target);
    else if (open && by) state.chosen = ((state.chosen ?? (by > 0 ? -1 : 0)) + by + count) % count;
    else if (open && event.key === "Tab" && !event.shiftKey) accept(state.words[state.chosen ?? 0]);
    else if (open && event.key === "Enter" && state.chosen !== null) accept(state.words[state.chosen]);
    else if (open && event.key === "Escape") close();
    else if (event.key === "Escape") event.target.blur();
    else return /^(Arrow|Page|Home|End)/.test(event.key) ? dismiss() : undefined;
    event.preventDefault();
    view.draw();
  };
  /** Puts the list under the cursor, whose place the coloured text knows. */
  const place = (list) => {
    const cursor = list.parentElement.querySelector(".cursor-place");
    const left = Math.min(cursor.offsetLeft, list.parentElement.clientWidth - list.offsetWidth - 8);
    list.style.setProperty("left", `${Math.max(0, left)}px`);
    list.style.setProperty("top", `${cursor.offsetTop + cursor.offsetHeight + 4}px`);
  };
  const open = state.words?.length > 0;
  return h("div", { class: "editor" },
    h("pre", { "aria-hidden": "true" }, coloured(state.text, state.mark, open ? state.at - state.replaced : null),
      "\n"),
    h("textarea", {
      id: "script", value: state.text, rows: 6, spellcheck: "false", autocapitalize: "none", autocomplete: "off",
      "aria-label": "TessariQL",
      "aria-autocomplete": "list", "aria-controls": open ? "completions" : null,
      "aria-activedescendant": open && state.chosen !== null ? `completion-${state.chosen}` : null,
      autofocus: true, oninput: input, onkeydown: key, onclick: dismiss, onblur: dismiss,
    }),
    open && h("ul", { key: `${state.at}`, id: "completions", role: "listbox", "aria-label": "Completions",
      made: place }, state.words.map((word, at) =>
      h("li", { key: word, id: `completion-${at}`, role: "option", "aria-selected": String(at === state.chosen),
        onmousedown: (event) => (event.preventDefault(), accept(word)) }, word))));
}

/** The text in pieces, with an underlined part and an invisible mark at `cursor`. */
function coloured(text, mark, cursor) {
  const out = [];
  let at = 0;
  for (const token of tokens(text)) {
    const end = at + token.text.length;
    const cuts = [at, ...[mark?.[0], mark?.[1], cursor].filter((cut) => cut > at && cut < end).sort((a, b) => a - b),
      end];
    for (let piece = 0; piece + 1 < cuts.length; piece++) {
      const [from, to] = [cuts[piece], cuts[piece + 1]];
      if (from === cursor) out.push(h("span", { class: "cursor-place" }));
      const wrong = mark && from >= mark[0] && from < mark[1];
      const looks = [token.kind && `ql-${token.kind}`, wrong && "wrong"].filter(Boolean).join(" ");
      out.push(looks ? h("span", { class: looks }, text.slice(from, to)) : text.slice(from, to));
    }
    at = end;
  }
  if (cursor === at) out.push(h("span", { class: "cursor-place" }));
  // What is missing at the end has a place, too.
  if (mark && mark[0] >= at) out.push(h("span", { class: "wrong" }, " "));
  return out;
}
