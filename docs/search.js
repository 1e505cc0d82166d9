// The site's search. Sphinx's own finds only pages that contain every word of the query, so a
// question such as "why is my task stuck?" finds nothing. This one ranks the sections that
// sections.py has collected with BM25, in which no word is required and rare words count most.

// Sphinx needs these weights to search for Python objects and settings.
var Scorer = { objNameMatch: 11, objPartialMatch: 6, objPrio: {}, objPrioDefault: 0 };

(() => {
  const HEADING_WEIGHT = 6;
  const KEYWORD_WEIGHT = 5;
  const PAGE_TITLE_WEIGHT = 2;
  // The usual constants of BM25: how soon repeats of a word stop counting, and how much length does.
  const SATURATION = 2.5;
  const LENGTH_WEIGHT = 0.5;
  // For a word that only means the same as one in the query.
  const SYNONYM_WEIGHT = 0.75;
  // For two words that are neighbours in both the query and the section.
  const PAIR_WEIGHT = 0.35;
  // For the top of a page whose title contains the whole query.
  const TITLE_MATCH_BOOST = 1.5;
  const MAX_RESULTS = 20;
  const MAX_RESULTS_PER_PAGE = 2;
  // The first pattern that matches a page gives its weight.
  const PAGE_WEIGHTS = [
    [/index$|changelog|^internals/, 0.45],
    [/^reference\/api/, 0.6],
    [/^(reference|glossary)|come-from|throughput/, 0.75],
    [/./, 1],
  ];
  // Other spellings, each with the one that is indexed.
  const SPELLINGS = [
    [/\b(?:background )?(?:tasks?|jobs?)\b|\bactors\b/g, "job"],
    [/\b(?:repeat(?:ed|ing|able)|recurring|recurrent) job|\bjob repetition/g, "periodic job"],
    [/\b(?:pump|consumer)s?\b/g, "worker"],
    [/\bdb\b/g, "database"],
    [/\b(?:specific|given|certain|particular|exact) (?:date and time|datetime|date|time)\b/g, "eta"],
    [/\be-?mail/g, "mail"],
    [/\bdeamon/g, "daemon"],
    [/\bcron ?job/g, "cron job"],
    [/\bpostgres\b/g, "postgresql"],
    [/\blimiters?\b/g, "limit"],
    [/\bqueue?ing\b/g, "enqueue"],
    [/\btime ?zone/g, "timezone"],
    [/\bback[ -]off/g, "backoff"],
    [/\btim(?:e|es|ed|ing)[ -]out\b|\btime limit/g, "timeout"],
    [/\bshut(?:s|ting)? down/g, "shutdown"],
    [/\bclean(?:ing)?[ -]up/g, "cleanup"],
    [/\bper (?:second|minute|hour)\b/g, "rate"],
    [/\bre-(?=\w)/g, "re"],
    // Phrases whose meaning is in words that are too common to index.
    [/(?:\b(?:ca|wo))?n['’]t\b/g, " not"],
    [/\b(?:one|once) at a time\b|\b(?:one|single) instance\b/g, "mutex"],
    [/\bat (?:the )?same time\b/g, "concurrently"],
    [/\bmore than once\b|\b(?:many|multiple|several|two) times\b/g, "twice"],
    [/\bhow many\b/g, "number"],
    [
      /\b(?:not|never) (?:being |getting |get )?(?:run|execut|start|process|pick|consum|fir|trigger|call)\w*/g,
      "unstarted",
    ],
    // The stemmer would turn "customer" into "custom", and "limitation" into "limit".
    [/\blimitations?\b/g, "caveat"],
    [/\bcustomers?\b/g, "tenant"],
  ];
  // Words that questions contain, whatever they are about.
  const FILLER = `ability able allow anyone based best correct django ensure even exactly feature get
    help instead issue like lot make means need option please possible practice problem proper
    provide question request right something support though trick unable use via want way will work`;
  // Words that people use for the same thing.
  const SYNONYMS = [
    "alert warn notify notification",
    "argument parameter kwarg payload",
    "bulk batch",
    "change update modify edit",
    "callback hook signal observer",
    "cancel abort revoke terminate stop",
    "concurrency parallel simultaneous",
    "crash die kill",
    "delay eta countdown later future",
    "delete remove purge clear cleanup",
    "dependency chain workflow",
    "duplicate twice unique deduplicate",
    "fail failure error exception",
    "find search lookup",
    "finish complete done",
    "host server machine node",
    "job actor message",
    "large big huge",
    "monitor dashboard",
    "multiple several many",
    "pause stop disable suspend",
    "pending waiting",
    "rate throttle",
    "result output",
    "retry requeue rerun",
    "run execute",
    "schedule periodic cron recurring beat repeat",
    "shutdown sigterm term graceful",
    "specific particular certain",
    "status state",
    "stuck hang freeze",
  ];

  // Adds the parts of names such as "PeriodicTask" to the text, and turns it into lower case.
  const splitNames = (text) =>
    text
      .replace(/\w*[a-z][A-Z][a-z]\w*/g, (name) => `${name} ${name.replace(/(?=[A-Z][a-z])/g, " ")}`)
      .toLowerCase();

  const createAnalyzer = () => {
    const stemmer = new Stemmer();
    return (text) =>
      SPELLINGS.reduce((result, spelling) => result.replace(...spelling), splitNames(text))
        .split(/[^\p{L}\p{N}]+/u)
        .filter((word) => /\D./.test(word) && !stopwords.has(word))
        .map((word) => stemmer.stemWord(word));
  };

  const pairsOf = (stems) => stems.slice(1).map((stem, at) => [stems[at], stem].sort().join(" "));

  const indexSection = (section, analyze) => {
    const counts = new Map();
    const add = (stems, weight) =>
      [...stems, ...pairsOf(stems)].forEach((term) =>
        counts.set(term, (counts.get(term) ?? 0) + weight),
      );
    const body = analyze(section.text);
    add(body, 1);
    add(analyze(section.heading), HEADING_WEIGHT);
    add(analyze(section.keywords), KEYWORD_WEIGHT);
    add(analyze(section.pageTitle), PAGE_TITLE_WEIGHT);
    return { ...section, counts, length: body.length };
  };

  // Returns a function that gives a section's BM25 score for a word or a pair of words.
  const createTermScorer = (sections) => {
    const meanLength = sections.reduce((sum, { length }) => sum + length, 0) / sections.length;
    const rarities = new Map();
    return (section, term) => {
      const count = section.counts.get(term);
      if (!count) return 0;
      if (!rarities.has(term)) {
        const matches = sections.filter(({ counts }) => counts.has(term)).length;
        // The root keeps one unusual word from outweighing the subject of the question.
        rarities.set(term, Math.sqrt(Math.log((sections.length + 1) / (matches + 0.5))));
      }
      const size = 1 - LENGTH_WEIGHT + (LENGTH_WEIGHT * section.length) / meanLength;
      return (rarities.get(term) * count) / (count + SATURATION * size);
    };
  };

  const rankSections = (query) => {
    const analyze = createAnalyzer();
    const sections = SECTIONS.map((section) => indexSection(section, analyze));
    const scoreTerm = createTermScorer(sections);
    const filler = analyze(FILLER);
    const synonyms = SYNONYMS.map(analyze);
    const meaningful = analyze(query).filter((stem) => !filler.includes(stem));
    const stems = meaningful.length ? meaningful : analyze(query);

    const scoreWord = (section, stem) => {
      const others = synonyms.filter((group) => group.includes(stem)).flat();
      const scores = others.map((other) => SYNONYM_WEIGHT * scoreTerm(section, other));
      return Math.max(scoreTerm(section, stem), ...scores);
    };
    const scoreSection = (section) => {
      const scores = [
        ...[...new Set(stems)].map((stem) => scoreWord(section, stem)),
        ...pairsOf(stems).map((pair) => PAIR_WEIGHT * scoreTerm(section, pair)),
      ];
      const [, weight] = PAGE_WEIGHTS.find(([pattern]) => pattern.test(section.page));
      const isTitleMatch =
        !section.anchor && stems.every((stem) => analyze(section.heading).includes(stem));
      const boost = isTitleMatch ? TITLE_MATCH_BOOST : 1;
      return boost * weight * scores.reduce((sum, score) => sum + score, 0);
    };
    return sections
      .map((section) => [section, scoreSection(section)])
      .filter(([, score]) => score > 0)
      .sort(([, left], [, right]) => right - left);
  };

  const findSections = (query) => {
    const results = [];
    for (const [{ page, pageTitle, anchor, heading }, score] of rankSections(query)) {
      if (results.filter(([other]) => other === page).length < MAX_RESULTS_PER_PAGE) {
        const title = anchor ? `${pageTitle} > ${heading}` : pageTitle;
        results.push([page, title, anchor, null, score, page, "text"]);
      }
    }
    return results.slice(0, MAX_RESULTS);
  };

  // Someone who types `JobHandle`, `wait_for` or `POOL_SIZE` wants the reference.
  const findObjects = (query) => {
    if (!/^[\w.]+$/.test(query) || !/.[A-Z_.]/.test(query)) return [];
    const name = query.toLowerCase();
    return Search.performObjectSearch(name, new Set([name])).filter(([, title]) =>
      `.${title}`.endsWith(`.${query}`),
    );
  };

  // Sphinx has no public hook for this. It shows the last result first.
  Search._performSearch = (query) =>
    [...findObjects(query.trim()), ...findSections(query)].reverse();
})();
