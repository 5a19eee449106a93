// Preferences in the browser's local storage, which may be disabled or full.

/** @template T @param {string} name @param {T} fallback @returns {T} */
export function load(name, fallback) {
  try {
    return JSON.parse(localStorage.getItem(`cortexdb.${name}`) ?? "null") ?? fallback;
  } catch {
    return fallback;
  }
}

/** @param {string} name @param {unknown} value */
export function save(name, value) {
  try {
    localStorage.setItem(`cortexdb.${name}`, JSON.stringify(value));
  } catch {
    // The console works without stored preferences.
  }
}
