/* Keeps the command on a confirmation page in step with the form, so that both do the same. */
(() => {
  "use strict";
  const code = document.getElementById("bw-command");
  const flags = Object.entries(JSON.parse(code.dataset.flags));

  function update() {
    const chosen = flags.map(([name, texts]) => {
      const field = document.getElementById(`id_${name}`);
      return texts[field.type === "checkbox" ? field.checked : field.value] ?? "";
    });
    code.textContent = code.dataset.command + chosen.join("");
  }

  document.addEventListener("change", update);
  window.addEventListener("pageshow", update);
})();
