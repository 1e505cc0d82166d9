// Ranks the results of the search. Sphinx's own weights would put the API before the guides.
var Scorer = {
  objNameMatch: 11,
  objPartialMatch: 6,
  objPrio: {},
  objPrioDefault: 0,
  title: 15,
  partialTitle: 7,
  term: 5,
  partialTerm: 2,

  score: ([page, title, , , score, , kind]) => {
    const query = (new URLSearchParams(location.search).get("q") || "").trim();
    // Somebody who types `JobHandle`, `wait_for` or `POOL_SIZE` wants the reference.
    const isCode = /^[\w.]+$/.test(query) && /.[A-Z_.]/.test(query);
    if (isCode && kind === "object" && `.${title}`.endsWith(`.${query}`)) return score + 100;
    if (!/^(how-to|tutorial)\/(?!index)/.test(page)) return score;
    const stemmer = new Stemmer();
    const stems = (text) => text.toLowerCase().split(/\W+/).map((word) => stemmer.stemWord(word));
    const isInTitle = stems(query).every((stem) => stems(title.split(" > ")[0]).includes(stem));
    return score + (isInTitle ? 40 : 20);
  },
};
