// Dialogs for changes: the first step shows the fields, the second one asks for confirmation.
//
// Invariant: once a request is sent, the dialog stays until it can say what happened, even if that
// is unknown. Closing it would not take the request back. No single gesture passes two steps.
// Only Cancel discards what the user has typed.

import { newKey } from "./api.js";
import { h } from "./dom.js";
import { fieldNamed, withLabels } from "./messages.js";

const NOT_APPLIED = "Nothing was changed: try again.";
const CLOSED = "Nothing was changed.";
const WAS_OUTDATED = "Nothing was changed, because the page was out of date. It now shows the present state.";
const UNKNOWN = "The change may have been applied. Try again to find out: it cannot be applied twice.";
// Someone else has changed what the page showed. Other values would not help.
const OUTDATED = ["NAME_NOT_FOUND", "NOT_OWNER", "STALE_FENCE"];
// With these, the node has decided the request. A retry gets the answer to the first attempt.
const DECIDED = [400, 404, 409];

// The texts of the last dialog that was closed unfinished: {form, texts}. It opens with them again.
// Flags are not kept, because each one is a statement or an exception that must be made anew.
let unsent = null;

// Opens a dialog for a change. After the change, the view is refreshed.
//
// title: The change, such as ["Release ", text(name)].
// fields: The values to enter first: [{name, label, value, hint, optional, isFlag, isList, check}].
//   Each name is that of the API, so that errors can use the label instead. `check` returns what is
//   wrong with a text, or "".
// prepare: Asks the node for what the confirmation needs, given a signal and the values.
// consequences: Returns what will happen, as an array of sentences or elements, given the values
//   and the result of `prepare`, which is undefined after an error.
// action: The text of the last button.
// isLoss: True if somebody loses something.
// sendsForm: True if the change comes from a form on the page.
// run: Makes the change, given the values and options for `tell`. A retry gets the same key.
// explain: Returns sentences or elements for an error. Nothing: the usual message is shown.
// report: Returns what to show after the change, given the answer. Default: the dialog closes.
// next: Returns the page to show after the change, given the values. Default: the same page.
export function change({ title, fields = [], prepare, consequences, action, isLoss = false, sendsForm = false, run, explain, report, next }) {
  const dialog = h("dialog", { "aria-labelledby": "dialog-title" });
  const here = location.hash;
  const closing = new AbortController();
  // `waiting` aborts the request that is under way.
  let waiting = null, isUnknown = false;
  const form = JSON.stringify([h("span", null, title).textContent, fields.map((field) => field.value)]);
  // What the user has typed, by the name of its field.
  let texts = unsent?.form === form ? unsent.texts : {};

  const dismiss = (label) => h("button", { type: "button", onclick: ({ target }) => {
    if (waiting) return waiting.abort();
    if (target.textContent === "Cancel") texts = {};
    dialog.close();
  } }, label);
  const paragraphs = (parts) => parts.filter(Boolean).map((each) => each instanceof Element ? each : h("p", null, each));
  const alert = (parts) => h("div", { class: "problem", role: "alert" }, paragraphs(parts));
  const showStep = (submitted, ...parts) => dialog.replaceChildren(
    h("form", { onsubmit: (event) => { event.preventDefault(); submitted(); } },
      h("h2", { id: "dialog-title" }, title), parts));

  function askForValues(values = {}, problem = [], wrongField = fields[0]) {
    const inputs = fields.map((field) => inputFor(field, values[field.name] ?? field.value));
    fields.forEach((field, place) => {
      if (!field.isFlag) inputs[place].addEventListener("input", () => { texts[field.name] = valueIn(field, inputs[place]); });
    });
    showStep(
      () => confirm(Object.fromEntries(fields.map((field, place) => [field.name, valueIn(field, inputs[place])]))),
      fields.map((field, place) => labelled(field, inputs[place])),
      alert(problem),
      h("div", { class: "buttons" }, dismiss("Cancel"), h("button", { type: "submit", class: "main" }, "Continue")));
    const input = inputs[fields.indexOf(wrongField)];
    input.focus();
    if (!wrongField.isFlag) input.setSelectionRange(input.value.length, input.value.length);
  }

  // The confirmation waits for `prepare`, so that its button never comes before its facts.
  async function confirm(values) {
    if (!prepare) return showConfirmation(values);
    showMessage(h("p", { role: "status" }, "Asking the node…"), "Cancel");
    showConfirmation(values, await prepare(closing.signal, values).catch(() => undefined));
  }

  function showConfirmation(values, prepared) {
    const key = newKey(), outcome = h("div"), stay = dismiss("Cancel");
    const button = h("button", { type: "submit", class: isLoss ? "main confirm danger" : "main confirm" }, action);
    const back = h("button", { type: "button", hidden: !fields.length, onclick: () => askForValues(values) }, "Back");
    const showProgress = (isBusy, content) => {
      back.hidden = !fields.length || isBusy || isUnknown;
      outcome.replaceChildren(content);
      button.setAttribute("aria-disabled", isBusy);  // with `disabled`, it would lose the focus
      stay.textContent = isBusy ? "Stop waiting" : isUnknown ? "Close" : "Cancel";
    };
    showStep(async () => {
      if (waiting) return;
      waiting = new AbortController();
      showProgress(true, h("p", { role: "status" }, "Waiting for the node…"));
      const { answer, error } = await run(values, { key, signal: waiting.signal }).then((answer) => ({ answer }), (error) => ({ error }));
      waiting = null;
      if (!error) return succeed(values, answer);
      // An error without the node's advice, such as that of a proxy, says nothing about the change.
      const retry = error.members?.retry ?? "same-id";
      isUnknown = retry === "same-id" || (isUnknown && !DECIDED.includes(error.status));
      if (!isUnknown && retry === "never") return refuse(values, error);
      const why = error.name === "AbortError" ? "The node has not answered yet." : withLabels(error, fields);
      if (!isUnknown && error.reason === "CLUSTER_CLOSED") return showMessage(alert([why, CLOSED]));
      showProgress(false, alert([why, isUnknown ? UNKNOWN : NOT_APPLIED]));
      button.textContent = "Try again";
    }, paragraphs(consequences(values, prepared)), outcome, h("div", { class: "buttons" }, back, stay, button));
    focusFromTop(stay);
  }

  function succeed(values, answer) {
    isUnknown = false;
    texts = {};
    // If the user has gone to another page meanwhile, this returns to the result.
    const address = next?.(values) ?? here;
    if (report) showMessage(h("div", { role: "status" }, paragraphs(report(answer))));
    else dialog.close();
    if (address === location.hash) refresh();
    else if (!report) location.hash = address;
  }

  function refuse(values, error) {
    // A dialog asks whether a row is gone if the page knows of one, or cannot know.
    const hasNewRow = error.reason === "BELONGS_TO_ROW" && !fieldNamed(fields, "row_is_gone");
    const isOutdated = OUTDATED.includes(error.reason) || hasNewRow;
    const usual = isOutdated ? WAS_OUTDATED : withLabels(error, fields);
    const problem = explain?.(error) || [usual];
    if (isOutdated || (error.status === 409 && location.hash.startsWith("#/name"))) refresh();
    if (fields.length && !isOutdated) askForValues(values, problem, fieldNamed(fields, error.members.field));
    else showMessage(alert(problem));
  }

  function showMessage(content, label = "Close") {
    const close = dismiss(label);
    showStep(() => {}, content, h("div", { class: "buttons" }, close));
    focusFromTop(close);
  }

  // The buttons come last, but a long text must open at its beginning.
  function focusFromTop(button) {
    button.focus({ preventScroll: true });
    dialog.scrollTop = 0;
  }

  // The second click of a double click would hit a step that the user has not read.
  // So it presses no button, and does nothing at all in a new step, where it would take the focus.
  let clickedStep = null;
  const ignoreSecondClick = (event) => {
    if (event.detail < 2) return;
    if (clickedStep === dialog.firstChild && !event.target.closest("button")) return;
    event.preventDefault();
    event.stopPropagation();
  };
  dialog.addEventListener("mousedown", (event) => { if (event.detail === 1) clickedStep = dialog.firstChild; });
  dialog.addEventListener("mousedown", ignoreSecondClick);
  dialog.addEventListener("click", ignoreSecondClick, { capture: true });
  // A key that repeats would do the same.
  dialog.addEventListener("keydown", (event) => {
    const presses = event.key === "Enter" || event.key === " " && event.target.matches("button, [type=checkbox]");
    if (event.repeat && presses) event.preventDefault();
  });
  dialog.addEventListener("cancel", (event) => { if (waiting) event.preventDefault(); });
  dialog.addEventListener("close", () => {
    // A second Escape closes a dialog in any case, and so does going to another page.
    if (waiting) return dialog.showModal();
    dialog.remove();
    closing.abort();
    if (fields.length) unsent = { form, texts };
    // The node may be down, and its error must not take the place of a form with edits.
    if (isUnknown && !sendsForm) refresh();
    // A refresh may have removed the button that opened the dialog.
    if (document.activeElement === document.body) document.getElementById("main").focus({ preventScroll: true });
  });
  const warn = (event) => Object.keys(texts).length > 0 && event.preventDefault();
  window.addEventListener("beforeunload", warn, { signal: closing.signal });
  document.body.append(dialog);
  dialog.showModal();
  if (fields.length) askForValues(texts);
  else confirm({});
}

// Shows the present page again, with new data. A dialog stays open.
export function refresh() {
  window.dispatchEvent(new Event("refresh"));
}

function inputFor(field, value) {
  const common = { id: `field-${field.name}`, required: !field.optional, "aria-describedby": field.hint ? `hint-${field.name}` : null };
  if (field.isFlag) return h("input", { ...common, type: "checkbox", checked: Boolean(value) });
  if (field.isList) return h("textarea", { ...common, rows: 2, spellcheck: "false" }, (value ?? []).join("\n"));
  const check = () => input.setCustomValidity(field.check?.(input.value) ?? "");
  const input = h("input", { ...common, oninput: check, value: value ?? "", pattern: field.optional ? null : ".*\\S.*", autocomplete: "off", spellcheck: "false" });
  if (value) check();
  return input;
}

// A space can be a part of a name or an owner, so it stays. The confirmation shows it.
function valueIn(field, input) {
  if (field.isFlag) return input.checked;
  return field.isList ? input.value.split("\n").filter((line) => line.trim()) : input.value;
}

function labelled(field, input) {
  const label = h("label", { for: input.id }, field.label);
  return [
    field.isFlag ? h("div", { class: "field flag" }, input, label) : h("div", { class: "field" }, label, input),
    field.hint && h("p", { class: "hint", id: `hint-${field.name}` }, field.hint),
  ];
}
