/* Selects rows of a list: all of them, or a range with the Shift key. Django's own script knows only
   the rows that were there at first, but live.js replaces them and search.js adds more. */
(() => {
  "use strict";
  let last;

  const showSelection = () => {
    const boxes = [...document.querySelectorAll(".action-select")];
    for (const box of boxes) box.closest("tr").classList.toggle("selected", box.checked);
    const count = boxes.filter((box) => box.checked).length;
    const counter = document.querySelector(".action-counter");
    document.getElementById("action-toggle").checked = count === boxes.length;
    counter.textContent = counter.dataset.text.replace("{count}", count).replace("{total}", boxes.length);
  };

  document.addEventListener("click", ({ target, shiftKey }) => {
    if (!target.matches("#action-toggle, .action-select")) return;
    const boxes = [...document.querySelectorAll(".action-select")];
    const all = document.getElementById("action-toggle");
    const ends = [boxes.indexOf(last), boxes.indexOf(target)].sort((a, b) => a - b);
    const range = shiftKey && ends[0] >= 0 ? boxes.slice(ends[0], ends[1] + 1) : [];
    for (const box of target === all ? boxes : range) box.checked = target.checked;
    last = target;
    showSelection();
  });
  document.addEventListener("backwave:rows-added", showSelection);
})();
