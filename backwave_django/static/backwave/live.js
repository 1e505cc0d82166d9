/* Keeps the region marked data-bw-live as the server would show it now, and says how old it is.
   Without this script, the page stays as it was loaded. The words are in live.html.

   Nothing moves while somebody uses the region. Only the parts marked data-bw-fixed change then,
   because their height does not depend on their content. A region marked data-bw-manual is
   expensive to read, so its switch is off at first. */
(() => {
  "use strict";
  const EVERY = 10_000;
  const LONGEST = 60_000;
  const PATIENCE = 15_000;
  const POINTER_RESTS_AFTER = 2_000;
  /* A slow page is read less often, so that it takes at most a tenth of the server's time. */
  const IDLE_FACTOR = 10;
  const SWITCHED_OFF = "backwave.live.off";

  // A browser may bring back the whole page as it was left, with a search that was typed for the next.
  window.addEventListener("pageshow", ({ persisted }) => {
    if (persisted) for (const form of document.querySelectorAll("form.bw-search")) form.reset();
  });

  const region = () => document.querySelector("[data-bw-live]");
  if (!region() || document.querySelector(".bw-live")) return;

  const every = () => Number(region()?.dataset.bwEvery) || EVERY;
  const alertsOf = (page) =>
    new Map([...page.querySelectorAll("[data-bw-alert]")].map((each) => [each.dataset.bwAlert, each.textContent]));

  const bar = document.getElementById("bw-live").content.firstElementChild.cloneNode(true);
  const words = bar.dataset;
  const toggle = bar.querySelector("input");
  const isManual = "bwManual" in region().dataset;
  let alerts = alertsOf(document);
  let shownAt = Date.now();
  let wait = every();
  let dueAt = shownAt + wait;
  let pointedAt = 0;
  let isReading = false;
  let trouble = "";
  let news = "";
  /* The last page that was read, until it can be shown. */
  let held;

  const isSelected = (part) =>
    !document.getSelection().isCollapsed && document.getSelection().containsNode(part, true);

  const isEdited = (field) =>
    field.options
      ? field.selectedIndex > 0 && !field.selectedOptions[0].defaultSelected
      : field.type === "checkbox" ? field.checked : field.value !== field.defaultValue;

  /* Return why the region must not change now, if it must not. */
  const pause = (part) => {
    if (isSelected(part) || [...part.querySelectorAll("input, select")].some(isEdited)) return words.selected;
    if (part.querySelector("details[open]")) return words.opened;
    if (part.querySelector(":focus-visible, select:focus")) return words.focused;
    return "";
  };

  const fill = (selector, page) => {
    for (const part of document.querySelectorAll(selector)) {
      const fresh = page.getElementById(part.id);
      if (fresh && !isSelected(part) && !part.querySelector(":focus")) {
        part.replaceChildren(...fresh.cloneNode(true).childNodes);
      }
    }
  };

  const replace = () => {
    const scrolled = (part) => [...part.querySelectorAll(".bw-scroll, .bw-results, .bw-pre")];
    const places = scrolled(region()).map((each) => [each.scrollLeft, each.scrollTop]);
    const fresh = document.importNode(held.part, true);
    region().replaceWith(fresh);
    scrolled(fresh).forEach((each, number) => each.scrollTo(...(places[number] ?? [0, 0])));
    fill("#bw-title", held.part.ownerDocument);
    shownAt = held.at;
    held = undefined;
  };

  const announce = (page) => {
    const found = alertsOf(page);
    const added = [...found].filter(([key]) => !alerts.has(key)).map(([, text]) => text);
    if (added.length) news = `${words.news} ${added.join(" ")}`;
    else if (found.size < alerts.size) news = "";
    alerts = found;
  };

  const read = async () => {
    const began = Date.now();
    isReading = true;
    try {
      const answer = await fetch(location.href, {
        headers: { "Backwave-Live-Update": "1" }, // See demote_outage_to_warning.
        redirect: "manual",
        signal: AbortSignal.timeout(PATIENCE),
      });
      if (answer.type === "opaqueredirect" || [401, 403, 404].includes(answer.status)) {
        trouble = words.refused;
        toggle.checked = false;
        return;
      }
      const page = new DOMParser().parseFromString(await answer.text(), "text/html");
      const part = page.querySelector("[data-bw-live]") ?? page.getElementById(region().id);
      const isUnfinishedSearch = page.getElementById("bw-search"); // It may lack jobs that are shown.
      if (!answer.ok || !part || isUnfinishedSearch) throw new Error(answer.statusText);
      held = { part, at: began };
      trouble = "";
      wait = Math.max(every(), Math.min((Date.now() - began) * IDLE_FACTOR, LONGEST));
      if (toggle.checked) fill("[data-bw-fixed]", page);
      announce(page);
    } catch {
      trouble = words.failed;
      wait = Math.min(wait * 2, LONGEST);
    } finally {
      isReading = false;
      dueAt = Date.now() + wait;
      show();
    }
  };

  const age = () => {
    const seconds = Math.floor((Date.now() - shownAt) / 1000);
    const [size, text] = seconds < 60 ? [1, words.seconds] : seconds < 7200 ? [60, words.minutes] : [3600, words.hours];
    return text.replace("{count}", Math.floor(seconds / size));
  };

  /* Screen readers repeat a text that is written again, even if it is the same. */
  const write = (selector, text) => {
    const part = bar.querySelector(selector);
    if (part.textContent !== text) part.textContent = text;
  };

  const show = () => {
    const isPointing = Date.now() - pointedAt < POINTER_RESTS_AFTER;
    if (held && toggle.checked && !isPointing && !pause(region())) replace();
    bar.hidden = !region(); // What has ended changes no more.
    if (bar.hidden) return;
    const off = isManual ? words.manual : words.off;
    const paused = toggle.checked ? pause(region()) || (held ? words.pointing : "") : off;
    write(".bw-age", age());
    write(".bw-pause", trouble ? "" : paused);
    write(".bw-trouble", trouble);
    write(".bw-news", news);
    bar.classList.toggle("bw-behind", Boolean(held) && !trouble);
    region().querySelector(".bw-stale-notice")?.toggleAttribute("hidden", !trouble);
    const isOld = Date.now() - shownAt > LONGEST + PATIENCE;
    region().classList.toggle("bw-unsure", isOld || Boolean(held && !held.part.querySelector(".bw-alert-good")));
  };

  const tick = () => {
    if (document.hidden || !region()) return;
    if (toggle.checked && !isReading && Date.now() >= dueAt) read();
    show();
  };

  const hurry = () => {
    dueAt = 0;
    tick();
  };

  toggle.checked = !isManual && !sessionStorage.getItem(SWITCHED_OFF);
  toggle.addEventListener("change", () => {
    if (!isManual) sessionStorage.setItem(SWITCHED_OFF, toggle.checked ? "" : "1");
    hurry();
  });
  document.addEventListener("pointermove", (event) => {
    // A browser also sends this event if the page changes under a pointer that rests.
    if ((event.movementX || event.movementY) && region()?.contains(event.target)) pointedAt = Date.now();
  });
  document.addEventListener("visibilitychange", hurry);
  const title = document.querySelector(".app-backwave #content > h1");
  (title ?? region().closest(".app-backwave #content-main") ?? region()).before(bar);
  setInterval(tick, 250);
  show();
})();
