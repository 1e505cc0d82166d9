/* Keeps the region marked data-bw-live as the server would show it now. Without this script, the
   page is the same and stays as it was loaded.

   Nothing moves while somebody uses the region: while the focus, a selection or the pointer is in
   it, or something in it has been opened. Only the parts marked data-bw-fixed change then, because
   their size does not depend on their content. */
(() => {
  "use strict";
  const EVERY = 10_000;
  const LONGEST = 120_000;
  let wait;
  let timer;

  const region = () => document.querySelector("[data-bw-live]");
  const every = () => Number(region()?.dataset.bwEvery) || EVERY;

  const isSelected = (part) =>
    !document.getSelection().isCollapsed && document.getSelection().containsNode(part, true);

  const inUse = (part) =>
    part.contains(document.activeElement) ||
    part.matches(":hover") ||
    part.querySelector("details[open]") !== null ||
    isSelected(part);

  const fill = (parts, page) => {
    for (const part of parts) {
      const fresh = page.getElementById(part.id);
      if (fresh && !isSelected(part)) part.replaceChildren(...fresh.childNodes);
    }
  };

  const stop = (part) => {
    const note = document.createElement("p");
    note.className = "errornote";
    note.setAttribute("role", "status");
    note.textContent = part.dataset.bwLive;
    part.before(note);
  };

  const refresh = async () => {
    const part = region();
    timer = undefined;
    const fixed = part.querySelectorAll("[data-bw-fixed]");
    if (!document.hidden && (fixed.length || !inUse(part))) {
      try {
        const answer = await fetch(location.href, { credentials: "same-origin" });
        if (answer.redirected || (answer.status >= 400 && answer.status < 500)) {
          stop(part); // logged out, no longer allowed, or deleted
          return;
        }
        if (!answer.ok) throw new Error(answer.statusText);
        const page = new DOMParser().parseFromString(await answer.text(), "text/html");
        const fresh = page.querySelector("[data-bw-live]") || page.getElementById(part.id);
        if (inUse(part)) {
          fill(fixed, page);
        } else if (fresh) {
          part.replaceWith(document.importNode(fresh, true));
          fill(document.querySelectorAll("#bw-title"), page);
        }
        wait = every();
      } catch {
        wait = Math.min(wait * 2, LONGEST); // the server or the network is away
      }
    }
    if (region()) timer = setTimeout(refresh, wait); // what has ended changes no more
  };

  if (!region()) return;
  wait = every();
  timer = setTimeout(refresh, wait);
  document.addEventListener("visibilitychange", () => {
    if (document.hidden || timer === undefined) return;
    clearTimeout(timer);
    refresh(); // somebody came back to this tab
  });
})();
