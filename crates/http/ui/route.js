// The address after `#`. It holds the view, the object and all filters, so every state of the page is a link.

/** @returns {Route} */
export function currentRoute() {
  const [, section, id, query] = /^#?\/?([^/?]*)\/?([^?]*)\??(.*)$/.exec(location.hash) ?? ["", "", "", ""];
  return { section: section || "cluster", id: decode(id), query: new URLSearchParams(query) };
}

/** @param {string} text */
function decode(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

/**
 * @param {string} section
 * @param {string} [id]
 * @param {Record<string, string>} [query] empty values are left out
 */
export function href(section, id = "", query = {}) {
  const parameters = String(new URLSearchParams(Object.entries(query).filter(([, value]) => value)));
  return `#/${section}${id && `/${encodeURIComponent(id)}`}${parameters && `?${parameters}`}`;
}

/**
 * Changes filters of the current view without a new entry in the browser's history.
 * @param {Record<string, string>} changes
 */
export function setQuery(changes) {
  const { section, id, query } = currentRoute();
  location.replace(href(section, id, { ...Object.fromEntries(query), ...changes }));
}

/**
 * Returns a test for whether a text has every word of the filter `q`. A word in double quotes must match as a whole,
 * and so must a label such as `rack=r1`.
 * @param {Route} route
 * @returns {(text: string) => boolean}
 */
export function matcher(route) {
  const typed = (route.query.get("q") ?? "").toLowerCase().split(/\s+/);
  const words = typed.map((word) => word.replace(/^"(.+)"$|^(.+=.+)$/, " $1$2 "));
  return (text) => words.every((word) => ` ${text.toLowerCase()} `.includes(word));
}
