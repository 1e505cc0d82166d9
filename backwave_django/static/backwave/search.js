/* Continues a search that the server has stopped, and adds the matches to the list until the page
   is full. Without this script, a link leads to the next part. The words are in the job list's
   template. */
(() => {
  "use strict";
  const notice = document.getElementById("bw-search");
  const rowsOf = (page) => [...page.querySelectorAll("#result_list tbody tr")];
  const isFull = () => rowsOf(document).length >= Number(notice.dataset.pageSize);
  if (!notice || isFull()) return;

  const words = notice.dataset;
  const [position, status, progress, button, link] = [".bw-position", "[role=status]", "progress", "button", "a"].map(
    (selector) => notice.querySelector(selector),
  );
  const nextLinkOf = (page) => page.querySelector(".bw-pages [rel=next]");
  const jobOf = (row) => row.querySelector("th a").pathname;
  let running;

  const addRows = (page) => {
    const body = document.querySelector("#result_list tbody");
    if (!body) {
      document.getElementById("changelist").replaceWith(page.getElementById("changelist"));
      document.querySelector(".bw-pages").append(...page.querySelectorAll(".bw-sizes"));
      return;
    }
    // A job that an index has found ahead of the search comes again.
    const shown = new Set(rowsOf(document).map(jobOf));
    body.append(...rowsOf(page).filter((row) => !shown.has(jobOf(row))));
    document.dispatchEvent(new Event("backwave:rows-added"));
  };

  const addSkippedNote = (page) => {
    const note = page.querySelector(".bw-skipped");
    const shown = [...document.querySelectorAll(".bw-skipped")];
    if (note && !shown.some((each) => each.isEqualNode(note))) notice.after(note);
  };

  /* Show the next part of the search, and return whether another one is needed. */
  const readNextPart = async (signal) => {
    const next = nextLinkOf(document);
    const answer = await fetch(next.href, { redirect: "error", signal });
    const page = new DOMParser().parseFromString(await answer.text(), "text/html");
    if (!answer.ok || !page.getElementById("changelist") || page.querySelector("#content-main .errornote")) {
      throw new Error(answer.statusText);
    }
    addRows(page);
    addSkippedNote(page);
    position.textContent = page.querySelector(".bw-position")?.textContent ?? "";
    if (nextLinkOf(page)) next.href = nextLinkOf(page).getAttribute("href");
    else next.remove();
    return next.isConnected && !isFull();
  };

  /* Screen readers repeat a text that is written again, even if it is the same. */
  const announce = (state) => {
    const text = `${state} ${words.found.replace("{count}", rowsOf(document).length)}`;
    if (status.textContent !== text) status.textContent = text;
  };

  const search = async () => {
    running = new AbortController();
    progress.hidden = false;
    button.textContent = words.stop;
    try {
      do announce(words.searching);
      while (await readNextPart(running.signal));
      announce(nextLinkOf(document) ? words.full : words.complete);
      notice.classList.remove("bw-warning");
      if (document.activeElement === button) status.focus();
      button.remove();
    } catch {
      announce(running.signal.aborted ? words.stopped : words.failed);
      button.textContent = link.textContent;
    } finally {
      running = undefined;
      progress.hidden = true;
    }
  };

  button.addEventListener("click", () => (running ? running.abort() : search()));
  button.hidden = false;
  link.remove();
  search();
})();
