// Dialogs, and forms that run a statement. A form shows the statement that it is about to run, or why it has none.

import { failure, run } from "./api.js";
import { h, render } from "./dom.js";
import { InputError, datetime, refuse } from "./input.js";
import { cut } from "./marks.js";
import { button, options, source, toast } from "./parts.js";

const SHOWN_STATEMENT = 4000;

/** Opens a dialog with what `body` describes. Escape and `close` close it. So does a click beside it, unless it is a
 * form, whose draft would be lost. */
export function open(body, { name = "" } = {}) {
  const element = document.createElement("dialog");
  element.className = name;
  const dialog = {
    element,
    draw: () => render(element, body(dialog)),
    close: () => element.close(),
  };
  element.onclose = () => element.remove();
  element.onmousedown = ({ target, clientX: x, clientY: y }) => {
    const box = element.getBoundingClientRect();
    const isBeside = target === element && (x < box.left || x > box.right || y < box.top || y > box.bottom);
    if (isBeside && !element.querySelector("form")) element.close();
  };
  document.body.append(element);
  dialog.draw();
  element.ariaLabel = element.querySelector("h2")?.textContent ?? "Search";
  element.showModal();
  return dialog;
}

export const closeDialogs = () => document.querySelectorAll("dialog").forEach((one) => one.close());

/** A field's `options` may depend on the fields before it. */
const choices = (field, values) => (typeof field.options === "function" ? field.options(values) : field.options);
const isShown = (field, values) => !field.when || field.when(values);

/** Gives each list one of its options. */
function choose(fields, values) {
  for (const field of fields.filter((one) => one.options)) {
    const all = choices(field, values).map((one) => [one].flat()[0]);
    if (!all.includes(values[field.name])) values[field.name] = all[0];
  }
}

function control(field, values, change) {
  const props = {
    id: `field-${field.name}`, name: field.name, "aria-required": field.required && "true",
    "aria-describedby": field.hint && `hint-${field.name}`, autofocus: field.autofocus,
  };
  if (field.control) return field.control(values[field.name], change, props);
  Object.assign(props, { value: values[field.name], oninput: ({ target }) => change(target.value) });
  if (field.options) return h("select", props, options(choices(field, values)));
  const list = field.among && `among-${field.name}`;
  return [
    h("input", { ...props, type: field.type ?? "text", placeholder: field.placeholder, inputmode: field.inputmode,
      spellcheck: "false", autocapitalize: "none", autocomplete: field.autocomplete ?? "off", list }),
    list && h("datalist", { id: list }, field.among.map((value) => h("option", { value }))),
  ];
}

/** What the fields mean. A field that is hidden or empty is "". */
const parsed = (fields, values) => Object.fromEntries(fields.map((field) => {
  const typed = values[field.name];
  if (!isShown(field, values)) return [field.name, ""];
  if (typed === "") return [field.name, field.required ? refuse(`Fill in “${field.label}”.`) : ""];
  try {
    return [field.name, field.parse ? field.parse(typed) : typed];
  } catch (error) {
    throw error instanceof InputError ? new InputError(`${field.label}: ${error.message}.`) : error;
  }
}));

/**
 * A form over `fields`. A field's `parse` turns what was typed into its value. `script` makes the statement of the
 * values. Both throw an `InputError` if they can't. `done` hears the statement's results, `aside` describes more of
 * the form, and `changed` hears each change, with the values if they are valid.
 * @param {{ title: string, text?: unknown, fields: any[], script: Function, submit: string, danger?: boolean,
 *   done?: Function, aside?: Function, changed?: Function, name?: string }} form
 */
export function form({ title, text, fields, script, submit, danger, done, aside, changed, name }) {
  const typed = Object.fromEntries(fields.map((field) => [field.name, field.value ?? ""]));
  let problem, busy = false;
  const evaluate = () => {
    let values;
    try {
      values = parsed(fields, typed);
      const secrets = fields.filter((field) => field.type === "password" && values[field.name]);
      const statement = script(values);
      const masked = Object.fromEntries(secrets.map((field) => [field.name, "••••••"]));
      return { values, statement, shown: secrets.length ? script({ ...values, ...masked }) : statement };
    } catch (error) {
      if (error instanceof InputError) return { values, reason: error.message };
      throw error;
    }
  };
  const act = async (event) => {
    event.preventDefault();
    const { values, statement } = evaluate();
    if (!statement || busy) return dialog.draw();
    [busy, problem] = [true, undefined];
    dialog.draw();
    try {
      const results = await run(statement);
      dialog.close();
      Promise.resolve(done?.(results, values))
        .catch((error) => error.cause?.name === "AbortError" || toast(error.message, "critical"));
    } catch (error) {
      [busy, problem] = [false, failure(error)];
      if (dialog.element.open) dialog.draw();
      else toast(`${title}: ${problem}`, "critical");
    }
  };
  const change = (field) => (value) => {
    typed[field.name] = value;
    choose(fields, typed);
    problem = undefined;
    changed?.(evaluate().values, dialog);
    dialog.draw();
  };
  choose(fields, typed);
  const dialog = open((self) => {
    const { shown, reason } = evaluate();
    return h("form", { method: "dialog", onsubmit: act, "aria-label": title },
      h("h2", null, title), text && h("p", { class: "dim" }, text),
      fields.filter((field) => isShown(field, typed)).map((field) => h("div", { class: "field", key: field.name },
        h("label", { for: `field-${field.name}` }, field.label), control(field, typed, change(field)),
        field.hint && h("small", { id: `hint-${field.name}` }, field.hint))),
      aside?.(typed),
      shown && h("pre", { class: "statement", "aria-label": "Statement" }, cut(shown, SHOWN_STATEMENT, source)),
      h("p", { class: "note reason", role: "status" }, reason),
      problem && h("p", { class: "problem", role: "alert" }, problem),
      h("footer", null, button(busy ? "Close" : "Cancel", self.close),
        h("button", { class: danger ? "danger" : "primary", disabled: busy || !shown }, submit)));
  }, { name });
  changed?.(evaluate().values, dialog);
  return dialog;
}

/** The field into which `word` has to be typed before something that can't be undone. */
export const confirmation = (word) => ({ name: "word", label: `Type ${word} to confirm`, required: true,
  parse: (text) => text === word || refuse("the names differ") });

/** Asks before something that can't be undone.
 * @param {{ title: string, text: string, word?: string, script: string, submit: string, done: Function }} question */
export const confirm = ({ title, text, word, script, submit, done }) => form({
  title, text, submit, done, danger: true,
  fields: word ? [{ ...confirmation(word), autofocus: true }] : [],
  script: () => script,
});

/** A field for a time, as the console prints times. */
export const timeField = (when) => ({ name: "time", label: "Time", required: true, parse: datetime, when,
  placeholder: "YYYY-MM-DD hh:mm", hint: `In your time zone, ${Intl.DateTimeFormat().resolvedOptions().timeZone}.` });
