// The <backwave-progress> element of {% backwave_progress %}. It polls a view that returns progress_of() as JSON.
// The browser starts and stops a custom element itself, so a bar can be inserted or removed at any time.
(() => {
  "use strict";
  if (customElements.get("backwave-progress")) return; // Each bar brings its own script tag.

  const POLL_MS = 1000;
  const HIDDEN_POLL_MS = 10_000;
  const MAX_BACKOFF_MS = 30_000;
  const REQUEST_TIMEOUT_MS = 30_000;
  const RECONNECTING = { state: "reconnecting", finished: false };
  const UNAVAILABLE = { state: "unavailable", finished: true, message: "" };

  async function fetchStatus(url) {
    const options = { cache: "no-store", headers: { Accept: "application/json" }, signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) };
    let isRedirected = false;
    try {
      // If it were followed at once, a redirect to another site's login page would look like a network error.
      let response = await fetch(url, { ...options, redirect: "manual" });
      isRedirected = response.type === "opaqueredirect";
      if (isRedirected) response = await fetch(url, options);
      if (response.status >= 500 || [408, 429].includes(response.status)) return RECONNECTING;
      const status = response.ok ? await response.json() : null;
      return typeof status?.finished === "boolean" ? status : UNAVAILABLE;
    } catch (error) {
      return error instanceof SyntaxError || (isRedirected && !options.signal.aborted) ? UNAVAILABLE : RECONNECTING;
    }
  }

  // Waits until the next poll is due, or the user returns to the tab.
  function pause(failures) {
    const backoff = Math.min(POLL_MS * 2 ** failures, MAX_BACKOFF_MS);
    return new Promise((resolve) => {
      const timer = setTimeout(resume, Math.max(backoff, document.hidden ? HIDDEN_POLL_MS : 0));
      document.addEventListener("visibilitychange", resumeIfVisible);

      function resumeIfVisible() {
        if (!document.hidden) resume();
      }

      function resume() {
        clearTimeout(timer);
        document.removeEventListener("visibilitychange", resumeIfVisible);
        resolve();
      }
    });
  }

  function load(key) {
    try {
      return JSON.parse(sessionStorage.getItem(`backwave-progress ${key}`));
    } catch {
      return null;
    }
  }

  // Saves a value for this tab. Returns false if the storage is blocked or full.
  function save(key, value) {
    try {
      sessionStorage.setItem(`backwave-progress ${key}`, JSON.stringify(value));
      return true;
    } catch {
      return false;
    }
  }

  function lastActionBeforeThisPage() {
    if (performance.getEntriesByType("navigation")[0]?.type === "back_forward") return 0; // Going back starts no job.
    // A navigation starts before the previous page is left. Otherwise, the user has been on a page without this script.
    const previous = load("page");
    const startedAt = Date.now() - performance.now();
    return previous?.leftAt >= startedAt ? previous.actedAt : startedAt;
  }

  // When the user last did something that may have started a job.
  let actedAt = lastActionBeforeThisPage();
  for (const type of ["click", "keydown", "drop"]) {
    addEventListener(type, (event) => { if (event.isTrusted) actedAt = Date.now(); }, { capture: true });
  }
  addEventListener("pagehide", () => save("page", { actedAt, leftAt: Date.now() }));

  // Saves a state, and returns whether it is news. Otherwise, a page that reloads at the end would never stop.
  // After the user has acted, the same state is news again, because it may be another job's.
  function saveState(url, state, barStartedAt) {
    const key = new URL(url, document.baseURI);
    const last = load(key);
    if (last?.state !== state || last.at < actedAt) return save(key, { state, at: Date.now() });
    return last.at > barStartedAt; // Another bar of the same job got its response first.
  }

  function goTo(next) {
    const url = new URL(next, document.baseURI);
    if (!["http:", "https:"].includes(url.protocol)) {
      console.warn("backwave_progress: next must be an HTTP or HTTPS URL");
      return;
    }
    // For this page's own URL with a fragment, the browser only scrolls.
    const onlyScrolls = url.href.startsWith(`${location.href.split("#")[0]}#`);
    location.assign(url);
    if (onlyScrolls && !next.startsWith("#")) location.reload();
  }

  function setText(element, text) {
    if (element && element.textContent !== text) element.textContent = text;
  }

  class ProgressElement extends HTMLElement {
    static observedAttributes = ["data-url"];
    #isPolling = false;

    // A library that morphs the page, such as Turbo, reuses a finished bar for the next job.
    attributeChangedCallback() {
      if (this.isConnected) this.connectedCallback();
    }

    async connectedCallback() {
      if (this.#isPolling) return; // The element was only moved or changed.
      this.#isPolling = true;
      try {
        await this.#poll();
      } finally {
        this.#isPolling = false;
      }
    }

    // Each request waits for the one before, so responses can neither pile up nor overtake each other.
    async #poll() {
      const startedAt = Date.now();
      let status = { percent: null, message: "" };
      let failures = 0;
      let wasUnfinished = false;
      while (this.isConnected) {
        const { url } = this.dataset;
        const latest = await fetchStatus(url);
        if (!this.isConnected || url !== this.dataset.url) continue;
        status = { ...status, ...latest };
        this.#show(status);
        if (latest === RECONNECTING) {
          failures += 1;
        } else {
          const isNews = saveState(url, status.state, startedAt);
          if (status.finished) {
            if (isNews || wasUnfinished) this.#announceEnd(status);
            return;
          }
          failures = 0;
          wasUnfinished = true;
        }
        await pause(failures);
      }
    }

    #show({ state, finished, percent, message }) {
      this.dataset.state = state;
      const bar = this.querySelector("progress");
      // Without a value, the bar is animated.
      if (percent === null && !finished) bar?.removeAttribute("value");
      else bar?.setAttribute("value", ((percent ?? 0) * bar.max) / 100);
      // At the end, a number would mislead, as in "99% Failed".
      const figure = percent === null || finished ? "" : (percent / 100).toLocaleString([], { style: "percent" });
      setText(this.querySelector("[data-percent]"), figure);
      setText(this.querySelector("[data-message]"), message);
      for (const element of this.querySelectorAll("[data-when]")) element.hidden = element.dataset.when !== state;
    }

    #announceEnd(status) {
      this.dispatchEvent(new CustomEvent("backwave:finished", { bubbles: true, detail: status }));
      if (status.state === "succeeded" && this.dataset.next) goTo(this.dataset.next);
    }
  }

  customElements.define("backwave-progress", ProgressElement);
})();
