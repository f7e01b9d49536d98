// Draws the page. `h` describes an element, and `render` changes the document to match, keeping elements, focus and
// what the user typed. Data enters the page as text nodes, attributes and properties only, so it can't become markup.

const SVG = "http://www.w3.org/2000/svg";
// Set as properties: their attributes only hold the initial state.
const LIVE = new Set(["value", "checked", "selected", "disabled", "open", "indeterminate", "scrollTop"]);

/** What `h` makes. Data of the store is never one, whatever fields it has, so it is always drawn as text. */
export class Drawing {
  constructor(fields) {
    Object.assign(this, fields);
  }
}

/** Describes an element. `props`: attributes, `on..` handlers, `style` as an object, `key` among siblings, and `made`,
 * which is called with the new element once it is in the document. Children that are null or false are left out. */
export function h(tag, props, ...children) {
  return new Drawing({ tag, props: props ?? {}, children: children.flat(Infinity).map(child) });
}

const child = (one) => {
  if (one === null || one === undefined || one === false || one === true) return null;
  return one instanceof Drawing ? one : new Drawing({ text: String(one) });
};

/** Makes the children of `parent` match. */
export function render(parent, ...children) {
  const next = h("", null, ...children).children;
  reconcile(parent, parent.drawn ?? [], next);
  parent.drawn = next;
}

function reconcile(parent, before, after) {
  const keyed = new Map(), loose = [];
  for (const old of before) {
    if (old?.props?.key === undefined) loose.push(old);
    else keyed.set(old.props.key, old);
  }
  let at = 0;
  const pairs = after.map((next) => {
    const key = next?.props?.key;
    const old = key === undefined ? loose[at++] : keyed.get(key);
    if (key !== undefined) keyed.delete(key);
    if (next && old && old.tag === next.tag) return [old, next];
    old?.node.remove();
    return [null, next];
  });
  // Before anything is placed: elements that stay need not move then, and keep the focus.
  for (const old of [...loose.slice(at), ...keyed.values()]) old?.node.remove();
  let last = null;
  for (const [old, next] of pairs) {
    if (!next) continue;
    next.node = old ? update(old, next) : create(next, parent);
    const place = last ? last.nextSibling : parent.firstChild;
    if (place !== next.node) parent.insertBefore(next.node, place);
    last = next.node;
  }
}

function create(next, parent) {
  if (next.text !== undefined) return document.createTextNode(next.text);
  const inside = parent.namespaceURI === SVG && parent.localName !== "foreignObject";
  const node = inside || next.tag === "svg"
    ? document.createElementNS(SVG, next.tag)
    : document.createElement(next.tag);
  reconcile(node, [], next.children);
  for (const [name, value] of Object.entries(next.props)) set(node, name, value);
  if (next.props.made) queueMicrotask(() => next.props.made(node));
  return node;
}

function update(old, next) {
  const node = old.node;
  if (next.text !== undefined) {
    if (old.text !== next.text) node.data = next.text;
    return node;
  }
  reconcile(node, old.children, next.children);
  for (const name of Object.keys(old.props)) if (!(name in next.props)) set(node, name, null, old.props[name]);
  for (const [name, value] of Object.entries(next.props)) {
    if (value !== old.props[name]) set(node, name, value, old.props[name]);
  }
  return node;
}

function set(node, name, value, old) {
  if (name === "key" || name === "made") return;
  if (name === "style") {
    for (const part of Object.keys(old ?? {})) if (!(part in (value ?? {}))) node.style.removeProperty(part);
    for (const [part, to] of Object.entries(value ?? {})) node.style.setProperty(part, to);
  } else if (name.startsWith("on") || LIVE.has(name)) {
    // Setting what a field already holds would end its undo history.
    if (name === "value" && node.localName === "textarea" && node.value === value) return;
    node[name] = value ?? (name.startsWith("on") ? null : "");
  } else if (value === null || value === undefined || value === false) {
    node.removeAttribute(name);
  } else {
    node.setAttribute(name, value === true ? "" : value);
  }
}
