// The script of NameInput. It listens on the document, so it also serves inputs that appear later.
// Invariant: what it shows belongs to the present value. Every change cancels the earlier check.
(() => {
  "use strict";

  const PAUSE_MS = 300;
  const checks = new WeakMap();
  let count = 0;

  function element(tag, attributes, ...children) {
    const made = document.createElement(tag);
    for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
    made.append(...children);
    return made;
  }

  class Check {
    constructor(input) {
      const id = `namestore-check-${++count}`;
      this.input = input;
      this.status = element("span", { id, role: "status" });
      this.alternatives = element("span", { "aria-live": "polite" });
      this.box = element("span", { class: "namestore-check" }, this.status, this.alternatives);
      // Inside a label, the text would become a part of the input's name.
      (input.closest("label") ?? input).after(this.box);
      const described = input.getAttribute("aria-describedby") ?? "";
      input.setAttribute("aria-describedby", `${described} ${id}`.trim());
    }

    changed() {
      clearTimeout(this.timer);
      this.request?.abort();
      // Django's errors belong to the value that was sent.
      document.getElementById(`${this.input.id}_error`)?.remove();
      this.show({});
      if (this.input.value.trim()) this.timer = setTimeout(() => this.ask(), PAUSE_MS);
    }

    async ask() {
      const { signal } = (this.request = new AbortController());
      const url = new URL(this.input.dataset.namestoreUrl, document.baseURI);
      url.searchParams.set("name", this.input.value);
      let answer;
      try {
        answer = await (await fetch(url, { signal })).json();
      } catch {
        // The network failed, or the answer is a page, such as the log-in.
      }
      if (signal.aborted) return;
      this.show(answer?.message ? answer : { message: this.input.dataset.namestoreUnavailable });
    }

    show({ available, message = "", alternatives = [] }) {
      this.box.dataset.state = { true: "available", false: "refused" }[available] ?? "unknown";
      this.input.setAttribute("aria-invalid", available === false);
      this.status.textContent = message;
      this.alternatives.replaceChildren();
      if (!alternatives.length) return;
      const id = `${this.status.id}-alternatives`;
      const label = element("span", { id }, this.input.dataset.namestoreAlternatives);
      const buttons = alternatives.flatMap((name) => [" ", this.button(name)]);
      const group = element("span", { role: "group", "aria-labelledby": id }, label, ...buttons);
      this.alternatives.append(group);
    }

    button(name) {
      const button = element("button", { type: "button", dir: "auto" }, name);
      button.addEventListener("click", () => {
        this.input.value = name;
        this.input.focus();
        for (const type of ["input", "change"]) {
          this.input.dispatchEvent(new Event(type, { bubbles: true }));
        }
      });
      return button;
    }
  }

  function checkOf(input) {
    if (!input.dataset?.namestoreUrl) return undefined;
    if (!checks.has(input)) checks.set(input, new Check(input));
    return checks.get(input);
  }

  // Screen readers announce only the changes of a region that exists already.
  document.addEventListener("focusin", ({ target }) => checkOf(target));
  document.addEventListener("input", ({ target }) => checkOf(target)?.changed());
})();
