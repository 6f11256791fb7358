// Adjusts mdBook's search and sidebar button. It runs after mdBook's own scripts.

'use strict';

(function extendSearch() {
  const CHINESE = /\p{Script=Han}/u;
  const VARIABLE = /^ETCD_\w+$/i;
  const OPTION_REFERENCE = 'reference/configuration.html';
  const TITLE_WEIGHT = 10;

  const searchIndex = elasticlunr.Index.prototype.search;
  const byScore = (a, b) => b.score - a.score;

  // The index holds only Latin words, and Chinese has no spaces to split at. So scan the text.
  function searchText(index, query) {
    const words = query.toLowerCase().split(/\s+/);
    const results = [];
    for (const [ref, doc] of Object.entries(index.documentStore.docs)) {
      const count = (text, word) => text.toLowerCase().split(word).length - 1;
      const scores = words.map((word) => TITLE_WEIGHT * count(doc.title, word) + count(doc.body, word));
      if (scores.includes(0)) continue;
      results.push({ ref, doc, score: scores.reduce((sum, score) => sum + score) });
    }
    return results.sort(byScore);
  }

  // Ranking favors short sections, so examples that set a variable would precede its long table.
  function referenceFirst(results) {
    const isReference = (result) => window.search.doc_urls[result.ref].startsWith(OPTION_REFERENCE);
    return [...results.filter(isReference), ...results.filter((result) => !isReference(result))];
  }

  elasticlunr.Index.prototype.search = function search(query, options) {
    if (CHINESE.test(query)) return searchText(this, query);
    let results = searchIndex.call(this, query, options);
    // A question often has a word that the manual does not use.
    if (results.length === 0) results = searchIndex.call(this, query, { ...options, bool: 'OR' });
    return VARIABLE.test(query) ? referenceFirst(results) : results;
  };
})();

// mdBook toggles the sidebar with a <label>, which takes neither the focus nor ARIA attributes.
// A button replaces it. The label stays in the page, hidden, because mdBook's handlers use it.
(function replaceSidebarToggle() {
  const label = document.getElementById('mdbook-sidebar-toggle');
  const button = document.createElement('button');
  button.type = 'button';
  for (const name of ['id', 'class', 'title', 'aria-label', 'aria-controls']) {
    button.setAttribute(name, label.getAttribute(name));
    label.removeAttribute(name);
  }
  button.append(...label.childNodes);
  button.addEventListener('click', () => label.click());

  const copyState = () => button.setAttribute('aria-expanded', label.getAttribute('aria-expanded'));
  copyState();
  new MutationObserver(copyState).observe(label, { attributeFilter: ['aria-expanded'] });

  label.hidden = true;
  label.before(button);
})();
