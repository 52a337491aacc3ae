// Runs the search of the built site without a browser. Takes the site's folder, and a JSON array of queries on standard
// input. Prints the pages that each query finds, best first.
const { readFileSync } = require("node:fs");
const { join } = require("node:path");
const { createContext, runInContext } = require("node:vm");

const browser = createContext({
  document: { getElementById: () => null },
  SPHINX_HIGHLIGHT_ENABLED: false,
  _: (text) => text,
  _ready: () => {},
});
browser.window = browser;
for (const script of ["_static/searchtools.js", "_static/language_data.js", "searchindex.js"]) {
  runInContext(readFileSync(join(process.argv[2], script), "utf8"), browser);
}
const search = runInContext("(query) => Search._performSearch(...Search._parseQuery(query))", browser);

const pages = {};
for (const query of JSON.parse(readFileSync(0, "utf8"))) {
  pages[query] = search(query).map(([page]) => page).reverse();
}
console.log(JSON.stringify(pages));
