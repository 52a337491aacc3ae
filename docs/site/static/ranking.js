// Adds the best sections to the hits of Sphinx's search, ranked by BM25.
//
// Sphinx finds only whole pages that have every word of the query, and hardly ranks them. A question in a reader's own
// words rarely has such a page. Here any word may match, and rare words and headings count most.
// sections.py writes SECTIONS. Search, Stemmer, splitQuery and stopwords are Sphinx's.
"use strict";

(() => {
  // Words that brokers and job queues use for the same thing. A stem can be in only one line, and "consumer" has the
  // same stem as "consume".
  const SYNONYMS = [
    "message msg job task event record",
    "consumer worker consumption subscriber subscription handler listener receive read fetch process handle execute",
    "publish send sent sender enqueue produce insert submit dispatch",
    "topic queue",
    "node broker server",
    "body payload",
    "delete remove purge clear drop clean cleanup prune",
    "maximum max limit",
    "large big huge size",
    "duplicate twice repeatedly deduplicate deduplication dedup dedupe",
    "fail failure error exception throw raise panic",
    "crash die kill terminate",
    "delay schedule defer later",
    "recurring cron crontab cronjob",
    "concurrency concurrent parallel simultaneously",
    "acknowledge acknowledgement acknowledgment ack",
    "multiple several multi",
    "start begin",
    "find found query search lookup",
    "parse deserialize decode unmarshal",
    "forever unlimited infinite endless indefinitely",
    "express expressjs",
    "succeed success successful",
    "connect connection connectivity",
    "automatic automatically auto",
    "specific specified particular specialized dedicated",
    "parameter argument args",
    "compensate compensation undo",
    // The "t" is the half of "can't" and "doesn't".
    "not never cannot unable nothing t",
    "configure config configuration setting option",
    "application app service microservice project program",
    "change modify update alter edit",
    "see view show list inspect browse",
    "stuck hang block stall freeze",
    "lose lost loss",
    "database db",
    "postgresql postgres",
    "kubernetes k8s",
    "tls ssl",
    "go golang",
    "result output",
    "status state",
    "sync synchronous",
    "async asynchronous",
    "register registration unregistered",
    "cancel revoke abort recall withdraw",
    "pause suspend unpause",
    "graceful safely",
    "batch bulk",
    "order orderly sequential sequence fifo",
    "backlog lag unconsumed accumulation pile",
    "performance throughput speed fast tps qps",
    "dashboard console ui gui",
    "permission privilege acl",
    "authentication auth login",
    "header metadata property",
    "example sample demo",
    "invalid illegal malformed",
    "rollback roll",
    "shutdown shut",
    "different another separate",
    "replay reprocess rewind",
    "keep kept retain",
    "alert alarm notify notification",
  ];
  // BM25's usual constants: how soon a repeated word stops counting, and how much a long text is discounted.
  const K1 = 1.2;
  const B = 0.75;
  const FIELD_WEIGHTS = { heading: 1.2, text: 1, title: 0.3 };
  // The share of a word's score that its synonyms earn too.
  const SYNONYM_SHARE = 0.7;
  // The weight of a word that no heading has. Such a word is more often chatter than the subject.
  const UNUSUAL_WEIGHT = 0.5;
  const HITS_MAX = 20;
  // Sphinx gives an exact name 100, a Python object up to 26, and a page up to 16.
  const NAME_SCORE = 100;

  // Sphinx drops these, but "exactly once", "broker down" and "not running" need them.
  ["once", "down", "not", "cannot"].forEach((word) => stopwords.delete(word));
  // The first halves of "can't" and "doesn't", and words that only frame a question. They are rare in a manual, so they
  // would count as much as its subject.
  const FILLERS = [
    "s m ve don doesn didn isn aren won can will way possible please get gets use using need want know happen happens",
    "best good better recommended properly currently sure anyway just really support supports question",
    // It has the stem of "busy".
    "business",
  ];
  FILLERS.flatMap((line) => line.split(" ")).forEach((word) => stopwords.add(word));

  const stemmer = new Stemmer();
  const stems = new Map();

  function stemsOf(text) {
    const words = splitQuery(text.toLowerCase()).filter((word) => !stopwords.has(word));
    for (const word of words) {
      if (!stems.has(word)) stems.set(word, stemmer.stemWord(word));
    }
    return words.map((word) => stems.get(word));
  }

  const concepts = new Map(SYNONYMS.flatMap((line, number) => stemsOf(line).map((stem) => [stem, `~${number}`])));
  const conceptOf = (word) => concepts.get(word) ?? word;

  // Returns how often each term occurs. A word counts partly as itself and partly as its concept. Neighbours also
  // count as a pair, which prefers "rate limit" to a text that has the two words apart.
  function countTerms(words) {
    const counts = new Map();
    const add = (term, share) => counts.set(term, (counts.get(term) ?? 0) + share);
    words.forEach((word, place) => {
      add(word, 1 - SYNONYM_SHARE);
      add(conceptOf(word), SYNONYM_SHARE);
      if (place > 0) add(`${conceptOf(words[place - 1])} ${conceptOf(word)}`, 0.3);
    });
    return counts;
  }

  // Returns, for each section, the terms of one field and the count at which a term earns half of its score.
  function indexField(name) {
    const texts = SECTIONS.map((section) => stemsOf(section[name]));
    const meanLength = texts.flat().length / texts.filter((words) => words.length > 0).length;
    return texts.map((words) => ({
      counts: countTerms(words),
      saturation: K1 * (1 - B + (B * words.length) / meanLength),
    }));
  }

  const fields = Object.fromEntries(Object.keys(FIELD_WEIGHTS).map((name) => [name, indexField(name)]));

  const usualTerms = new Set(fields.heading.flatMap(({ counts }) => [...counts.keys()]));

  function rarity(term) {
    const found = fields.text.filter(({ counts }) => counts.has(term)).length;
    return Math.log(1 + (SECTIONS.length - found + 0.5) / (found + 0.5));
  }

  // Returns a section's BM25, raised by how much of the query it has: one word in a heading must not beat all words.
  function scoreOf(query, number) {
    let score = 0;
    let matched = 0;
    for (const { term, weight } of query) {
      for (const [name, fieldWeight] of Object.entries(FIELD_WEIGHTS)) {
        const { counts, saturation } = fields[name][number];
        const count = counts.get(term) ?? 0;
        score += (weight * fieldWeight * count) / (count + saturation);
      }
      if (fields.text[number].counts.has(term)) matched += weight;
    }
    return score * matched ** 0.25 * SECTIONS[number].weight;
  }

  // Returns the best sections in the form of Sphinx's results.
  function bestSections(words) {
    // "Job" is rare in this manual, but says little more than "message". So a word shares the rarity of its concept.
    const query = [...countTerms(words)].map(([term, count]) => ({
      term,
      weight: count * Math.sqrt(rarity(term) * rarity(conceptOf(term))),
    }));
    query.filter(({ term }) => !usualTerms.has(conceptOf(term))).forEach((each) => (each.weight *= UNUSUAL_WEIGHT));
    const scored = SECTIONS.map((section, number) => ({ section, number, score: scoreOf(query, number) }));
    const best = scored.filter(({ score }) => score > 0).sort((a, b) => b.score - a.score).slice(0, HITS_MAX);
    return best.map(({ section, number, score }, place) => {
      // A word like "timeout" is also the name of many options, which would fill the first screen.
      const precedesNames = place < 2 && words.every((word) => fields.heading[number].counts.has(word));
      const scaled = ((NAME_SCORE - 1) * score) / best[0].score + (precedesNames ? NAME_SCORE : 0);
      const label = section.heading === section.title ? section.title : `${section.title} > ${section.heading}`;
      return [section.page, label, section.anchor, null, scaled, `${section.page}.md`, SearchResultKind.text];
    });
  }

  // Splits a name that the manual lacks, such as another product's "FailedRetryInterval", into its words.
  function splitUnknown(name) {
    const isKnown = stemsOf(name).every((word) => fields.text.some(({ counts }) => counts.has(conceptOf(word))));
    return isKnown ? name : name.replace(/([a-z])([A-Z])/g, "$1 $2").replaceAll("_", " ");
  }

  const parseQuery = Search._parseQuery;
  Search._parseQuery = (query) => {
    const parsed = parseQuery(query);
    // Only the search of the text gets the split names. Sphinx's search for exact names keeps the query as it is.
    parsed[1] = parseQuery(query.replace(/\w+/g, splitUnknown))[1];
    return parsed;
  };

  const wholePages = Search.performTermsSearch;
  Search.performTermsSearch = (words, excluded) => [...bestSections([...words]), ...wholePages(words, excluded)];
})();
