// Charts over time. Those of a view share `view.cursor`, the time under the pointer, so that one look compares them.

import { h } from "./dom.js";
import { clock } from "./format.js";
import { shownSpan } from "./series.js";

const [WIDTH, HEIGHT] = [300, 60];

const steps = [1, 1.5, 2, 3, 4, 5, 6, 8, 10];
/** The next round number above, so that the scale rarely changes. */
function ceiling(value) {
  const size = 10 ** Math.floor(Math.log10(value));
  return size * steps.find((step) => step * size >= value * 1.05) || value;
}

/** A chart of `{ time, value }` points under its title and its newest value, or that at the cursor. */
export function chart(view, { title, points, format, note, floor = 0 }) {
  const known = points.filter((point) => point.value !== null);
  const end = points.at(-1)?.time ?? Date.now(), span = shownSpan(known), start = end - span;
  const most = Math.max(0, ...known.map((point) => Number(point.value)));
  const top = ceiling(Math.max(floor, most) || 1);
  const x = (time) => ((time - start) / span) * WIDTH;
  const y = (value) => HEIGHT - 1 - (Number(value) / top) * (HEIGHT - 4);

  const lines = [];
  let line = null;
  for (const { time, value } of points) {
    if (value === null) line = null;
    else if (line) line.push([x(time), y(value)]);
    else lines.push((line = [[x(time), y(value)]]));
  }
  const path = (points) => points.map(([x, y]) => `${x.toFixed(1)} ${y.toFixed(1)}`).join("L");
  const drawn = lines.map((one) => `M${path(one)}`).join("");
  const filled = lines.map((one) => `M${path([[one[0][0], HEIGHT], ...one, [one.at(-1)[0], HEIGHT]])}Z`).join("");

  const { cursor } = view;
  const at = cursor && known.reduce((best, point) =>
    (Math.abs(point.time - cursor) < Math.abs((best?.time ?? Infinity) - cursor) ? point : best), undefined);
  const shown = at ?? (points.at(-1)?.value === null ? undefined : points.at(-1));
  const value = format(shown?.value ?? null);
  const point = (event) => {
    const box = event.currentTarget.getBoundingClientRect();
    view.cursor = start + ((event.clientX - box.left) / box.width) * span;
    view.draw();
  };
  const leave = () => {
    view.cursor = null;
    view.draw();
  };
  return h("figure", { class: "chart" },
    h("figcaption", null, h("span", { class: "title" }, title), h("strong", null, value),
      h("small", null, at ? clock(at.time, 0) : note)),
    h("svg", {
      viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "img",
      "aria-label": `${title}: ${value}, at most ${format(most)} in the time shown`,
      onpointermove: point, onpointerleave: leave,
    },
    h("path", { class: "fill", d: filled }), h("path", { class: "line", d: drawn }),
    at && h("path", { class: "cursor", d: `M${x(at.time)} 0V${HEIGHT}` })),
    h("div", { class: "axis" }, h("time", null, clock(start, 0)), h("time", null, clock(end, 0))),
    h("span", { class: "top", "aria-hidden": "true" }, known.length > 1 && format(top)));
}

/** A small line without a scale, for a row of a table. */
export function sparkline(points, label) {
  const known = points.filter((point) => point.value !== null);
  const top = Math.max(1, ...known.map((point) => Number(point.value)));
  const end = points.at(-1)?.time ?? 0, span = shownSpan(known);
  const place = ({ time, value }) =>
    `${(100 - ((end - time) / span) * 100).toFixed(1)} ${(19 - (Number(value) / top) * 18).toFixed(1)}`;
  return h("svg", { class: "spark", viewBox: "0 0 100 20", preserveAspectRatio: "none", role: "img",
    "aria-label": label },
    known.length > 1 && h("path", { class: "line", d: `M${known.map(place).join("L")}` }));
}
