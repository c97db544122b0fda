// Dialogs for changes: the first step shows the fields, the second one asks for confirmation.

import { h, sentence } from "./dom.js";
import { newKey } from "./api.js";

// The advice for a problem, by its `retry`. Retrying does not solve other problems.
const ADVICE = {
  safe: "Nothing was changed: try again.",
  "same-id": "The change may have been applied. Try again to find out: it cannot be applied twice.",
};

// Opens a dialog for a change. After the change, the view is refreshed.
//
// title: The change, such as "Release user:alice".
// fields: The values to enter first: [{name, label, value, hint, optional, isFlag}].
// consequences: Returns what will happen for these values, as an array of sentences or elements.
// action: The text of the last button.
// isLoss: True if somebody loses something.
// run: Makes the change, given the values and a key. A retry gets the same key.
// next: Returns the page to show after the change, given the values. Default: the same page.
export function change({ title, fields = [], consequences, action, isLoss = false, run, next }) {
  const dialog = h("dialog", { "aria-labelledby": "dialog-title" });
  const key = newKey(), here = location.hash;

  const cancel = () => h("button", { type: "button", onclick: () => dialog.close() }, "Cancel");
  const showStep = (submitted, ...parts) => dialog.replaceChildren(
    h("form", { onsubmit: (event) => { event.preventDefault(); submitted(); } },
      h("h2", { id: "dialog-title" }, title), parts));

  function askForValues() {
    const inputs = fields.map((field) => field.isFlag ? h("input", { id: `field-${field.name}`, type: "checkbox" }) : h("input", {
      id: `field-${field.name}`, value: field.value ?? "", required: !field.optional, pattern: field.optional ? null : ".*\\S.*", autocomplete: "off", spellcheck: "false",
      "aria-describedby": field.hint ? `hint-${field.name}` : null,
    }));
    showStep(
      () => confirm(Object.fromEntries(fields.map((field, place) => [field.name, field.isFlag ? inputs[place].checked : inputs[place].value.trim()]))),
      fields.map((field, place) => field.isFlag ? h("div", { class: "field flag" }, inputs[place], h("label", { for: `field-${field.name}` }, field.label)) : h("div", { class: "field" },
        h("label", { for: `field-${field.name}` }, field.label), inputs[place],
        field.hint && h("p", { class: "hint", id: `hint-${field.name}` }, field.hint))),
      h("div", { class: "buttons" }, cancel(), h("button", { type: "submit", class: "main" }, "Continue")));
    inputs[0].focus();
  }

  function confirm(values) {
    const problem = h("p", { class: "problem", role: "alert" });
    const button = h("button", { type: "submit", class: isLoss ? "main danger" : "main" }, action);
    const stay = cancel();
    showStep(async () => {
      button.disabled = true;
      problem.textContent = "";
      try {
        await run(values, key);
        if (location.hash !== here) return;  // the user has left the page meanwhile
        dialog.close();
        const address = next?.(values) ?? location.hash;
        if (address === location.hash) window.dispatchEvent(new HashChangeEvent("hashchange"));
        else location.hash = address;
      } catch (error) {
        const advice = ADVICE[error.members?.retry] ?? "";
        problem.textContent = `${sentence(error.message)} ${advice}`;
        button.disabled = !advice;
        if (advice) button.textContent = "Try again";
      }
    }, consequences(values).map((each) => h("p", null, each)), problem, h("div", { class: "buttons" }, stay, button));
    stay.focus();
  }

  dialog.addEventListener("close", () => dialog.remove());
  document.body.append(dialog);
  dialog.showModal();
  if (fields.length) askForValues();
  else confirm({});
}
