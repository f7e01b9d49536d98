// The page on which a person signs in.

import { signIn } from "./api.js";
import { h } from "./dom.js";
import { mark } from "./parts.js";

const state = { busy: false, problem: null };

/** `done` is called once somebody is signed in. `hasEnded`: whether the store has refused the last session. */
export function signInPage(done, redraw, { hasEnded }) {
  const submit = async (event) => {
    event.preventDefault();
    const { name, password } = event.target.elements;
    state.busy = true;
    state.problem = null;
    redraw();
    try {
      await signIn(name.value, password.value);
      state.busy = false;
      done();
    } catch (error) {
      Object.assign(state, { busy: false, problem: error.message });
      redraw();
      password.select();
    }
  };
  return h("main", { key: "sign-in", class: "sign-in" },
    h("form", { onsubmit: submit, "aria-labelledby": "sign-in" },
      mark(), h("h1", { id: "sign-in", tabindex: "-1" }, "Sign in ", h("small", null, location.host)),
      hasEnded && h("p", { role: "status" }, "Your session has ended. That happens after 12 hours, if your password " +
        "is changed or your user dropped, and if the member at which you signed in restarts."),
      h("label", null, "Name",
        h("input", { name: "name", required: true, autofocus: true, autocomplete: "username", autocapitalize: "none",
          spellcheck: "false" })),
      h("label", null, "Password",
        h("input", { name: "password", type: "password", required: true, autocomplete: "current-password" })),
      state.problem && h("p", { class: "problem", role: "alert" }, state.problem),
      h("button", { class: "primary", disabled: state.busy }, "Sign in"),
      h("p", { class: "dim" }, "The session lasts 12 hours, and only this tab knows it.")));
}
