// Shows each example of the guides as tabs. In the pages, an example is one <details> for each language, because a git
// host can show that too. The reader's choice holds for all examples, and for later visits.
"use strict";
(() => {
  const LANGUAGES = ["Python", "TypeScript", "Go", "Rust"];
  const STORAGE_KEY = "quorate-language";
  const tabs = [];

  // A browser can refuse its storage. The choice then holds only for this page.
  function withStorage(use) {
    try {
      return use(localStorage);
    } catch {
      return null;
    }
  }

  function show(language) {
    for (const { button, panel, languages } of tabs) {
      const isShown = button.textContent === (languages.includes(language) ? language : languages[0]);
      button.setAttribute("aria-selected", isShown);
      button.tabIndex = isShown ? 0 : -1;
      panel.hidden = !isShown;
    }
  }

  function choose(button) {
    // The examples above change their heights, which would move this one away from the pointer.
    const top = button.getBoundingClientRect().top;
    show(button.textContent);
    window.scrollBy({ top: button.getBoundingClientRect().top - top, behavior: "instant" });
    button.focus({ preventScroll: true });
    withStorage((storage) => storage.setItem(STORAGE_KEY, button.textContent));
  }

  function element(tag, role, ...children) {
    const made = document.createElement(tag);
    made.setAttribute("role", role);
    made.append(...children);
    return made;
  }

  // Returns the <details> of its languages, if an example begins with this element. Only some examples have Rust.
  function exampleAt(first) {
    const parts = [];
    let part = first;
    for (const language of LANGUAGES) {
      if (part?.querySelector(":scope > summary")?.textContent !== language) break;
      parts.push(part);
      part = part.nextElementSibling;
    }
    return parts.length > 0 ? parts : null;
  }

  function replaceWithTabs(parts) {
    const languages = LANGUAGES.slice(0, parts.length);
    const buttons = languages.map((language) => element("button", "tab", language));
    const list = element("div", "tablist", ...buttons);
    list.setAttribute("aria-label", "Language");
    parts[0].before(list);
    for (const [at, button] of buttons.entries()) {
      const panel = element("div", "tabpanel", ...parts[at].querySelectorAll(":scope > :not(summary)"));
      panel.setAttribute("aria-label", button.textContent);
      parts[at].replaceWith(panel);
      tabs.push({ button, panel, languages });

      button.addEventListener("click", () => choose(button));
      button.addEventListener("keydown", (event) => {
        const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
        if (!step || event.altKey || event.metaKey) return;
        // mdBook would turn the page.
        event.stopPropagation();
        event.preventDefault();
        choose(buttons.at((at + step) % buttons.length));
      });
    }
  }

  const examples = [...document.querySelectorAll("main details")].map(exampleAt);
  for (const parts of examples.filter(Boolean)) replaceWithTabs(parts);
  const stored = withStorage((storage) => storage.getItem(STORAGE_KEY));
  show(LANGUAGES.includes(stored) ? stored : LANGUAGES[0]);
})();
