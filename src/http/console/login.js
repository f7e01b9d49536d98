// The page on which a person signs in.

import { signIn } from "./api.js";
import { h } from "./dom.js";
import { mark } from "./parts.js";

const state = { busy: false, problem: null };

/** `done` is called once somebody is signed in. */
export function signInPage(done, redraw) {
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
      h("label", null, "Name",
        h("input", { name: "name", required: true, autofocus: true, autocomplete: "username", autocapitalize: "none",
          spellcheck: "false" })),
      h("label", null, "Password",
        h("input", { name: "password", type: "password", required: true, autocomplete: "current-password" })),
      state.problem && h("p", { class: "problem", role: "alert" }, state.problem),
      h("button", { class: "primary", disabled: state.busy }, "Sign in"),
      h("p", { class: "dim" }, "The session ends after 12 hours, or with this tab.")));
}
