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

  // Saves a state for this tab, and returns whether it is news. Otherwise, a page that reloads at the end would never stop.
  function saveState(url, state) {
    try {
      const key = `backwave-progress ${new URL(url, document.baseURI)}`;
      const isNews = sessionStorage.getItem(key) !== state;
      sessionStorage.setItem(key, state);
      return isNews;
    } catch {
      return false; // The storage is blocked or full.
    }
  }

  function goTo(next) {
    const url = new URL(next, document.baseURI);
    if (["http:", "https:"].includes(url.protocol)) location.assign(url);
    else console.warn("backwave_progress: next must be an HTTP or HTTPS URL");
  }

  function setText(element, text) {
    if (element && element.textContent !== text) element.textContent = text;
  }

  class ProgressElement extends HTMLElement {
    #isPolling = false;

    async connectedCallback() {
      if (this.#isPolling) return; // The element was only moved.
      this.#isPolling = true;
      try {
        await this.#poll();
      } finally {
        this.#isPolling = false;
      }
    }

    // Each request waits for the one before, so responses can neither pile up nor overtake each other.
    async #poll() {
      let status = { percent: null, message: "" };
      let failures = 0;
      let wasUnfinished = false;
      while (this.isConnected) {
        const latest = await fetchStatus(this.dataset.url);
        if (!this.isConnected) return;
        status = { ...status, ...latest };
        this.#show(status);
        if (latest === RECONNECTING) {
          failures += 1;
        } else {
          const isNews = saveState(this.dataset.url, status.state);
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
