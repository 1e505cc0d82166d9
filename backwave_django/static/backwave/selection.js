/* Selects rows of a list: all of them, or a range with the Shift key. Django's own script knows only
   the rows that were there at first, and live.js replaces them. */
(() => {
  "use strict";
  let last;

  document.addEventListener("click", ({ target, shiftKey }) => {
    if (!target.matches("#action-toggle, .action-select")) return;
    const boxes = [...document.querySelectorAll(".action-select")];
    const all = document.getElementById("action-toggle");
    const ends = [boxes.indexOf(last), boxes.indexOf(target)].sort((a, b) => a - b);
    const range = shiftKey && ends[0] >= 0 ? boxes.slice(ends[0], ends[1] + 1) : [];
    for (const box of target === all ? boxes : range) box.checked = target.checked;
    last = target;

    for (const box of boxes) box.closest("tr").classList.toggle("selected", box.checked);
    const count = boxes.filter((box) => box.checked).length;
    const counter = document.querySelector(".action-counter");
    all.checked = count === boxes.length;
    counter.textContent = counter.dataset.text.replace("{count}", count);
  });
})();
