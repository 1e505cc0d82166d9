/* Selects rows of a list: all of them, or a range with the Shift key. Django's own script knows only
   the rows that were there at first, but live.js replaces them and search.js adds more. */
(() => {
  "use strict";
  const EVERYTHING = "[name=everything]";
  let last;

  const showSelection = () => {
    const boxes = [...document.querySelectorAll(".action-select")];
    for (const box of boxes) box.closest("tr").classList.toggle("selected", box.checked);
    const count = boxes.filter((box) => box.checked).length;
    const counter = document.querySelector(".action-counter");
    document.getElementById("action-toggle").checked = count === boxes.length;
    const text = document.querySelector(EVERYTHING).checked ? counter.dataset.everything : counter.dataset.text;
    counter.textContent = text.replace("{count}", count).replace("{total}", boxes.length);
  };

  document.addEventListener("click", ({ target, shiftKey }) => {
    if (!target.matches(`#action-toggle, .action-select, ${EVERYTHING}`)) return;
    const boxes = [...document.querySelectorAll(".action-select")];
    const ends = [boxes.indexOf(last), boxes.indexOf(target)].sort((a, b) => a - b);
    const range = shiftKey && ends[0] >= 0 ? boxes.slice(ends[0], ends[1] + 1) : [];
    for (const box of target.matches(".action-select") ? range : boxes) box.checked = target.checked;
    // Without one of its rows, the selection is no longer all matching jobs.
    if (!target.checked) document.querySelector(EVERYTHING).checked = false;
    last = target;
    showSelection();
  });
  document.addEventListener("backwave:rows-added", () => {
    if (document.querySelector(EVERYTHING).checked) {
      for (const box of document.querySelectorAll(".action-select")) box.checked = true;
    }
    showSelection();
  });
})();
