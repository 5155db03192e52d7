// Addresses inside the console: #/topics/orders?from=earliest

/**
 * @param {string[]} parts
 * @param {Record<string, string | number | null | undefined>} [query] what is empty is left out
 */
export function to(parts, query = {}) {
  const asked = Object.entries(query).filter(([, value]) => value !== null && value !== undefined && value !== "");
  const search = new URLSearchParams(asked.map(([name, value]) => [name, String(value)]));
  const path = `#/${parts.map(encodeURIComponent).join("/")}`;
  return asked.length > 0 ? `${path}?${search}` : path;
}

/** The name of the page, the parts behind it, and the query. @param {string} hash */
export function read(hash) {
  const [path = "", search = ""] = hash.replace(/^#\/?/, "").split(/\?(.*)/s);
  const [name = "", ...parts] = path.split("/").map((part) => {
    try {
      return decodeURIComponent(part);
    } catch {
      return part;
    }
  });
  return { name, parts: parts.filter((part) => part !== ""), query: new URLSearchParams(search) };
}
