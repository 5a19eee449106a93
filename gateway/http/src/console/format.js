// Formats numbers for display. A missing value is shown as a dash.

/** @typedef {number | string | null | undefined} Figure */

/** @param {(value: number) => string} format @returns {(value: Figure) => string} */
const orDash = (format) => (value) =>
  value == null || Number.isNaN(Number(value)) ? "–" : format(Number(value));

const short = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 }).format;
const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

export const count = orDash(new Intl.NumberFormat("en", { maximumFractionDigits: 0 }).format);
export const rate = orDash((n) => (n < 1e4 ? short(Math.round(n * 10) / 10) : compact.format(n)));
export const percent = orDash((share) => `${short(share * 100)}%`);

export const bytes = orDash((n) => {
  const power = Math.min(4, Math.floor(Math.log10(Math.max(1, n)) / 3));
  return `${short(n / 1000 ** power)} ${["B", "kB", "MB", "GB", "TB"][power]}`;
});

export const seconds = orDash((s) => {
  if (s < 1) return `${short(Math.round(s * 1e6) / 1e3)} ms`;
  if (s < 60) return `${short(s)} s`;
  if (s < 3600) return `${Math.floor(s / 60)} min ${Math.floor(s % 60)} s`;
  if (s < 86400) return `${Math.floor(s / 3600)} h ${Math.floor((s % 3600) / 60)} min`;
  return `${Math.floor(s / 86400)} d ${Math.floor((s % 86400) / 3600)} h`;
});

export const millis = orDash((ms) => seconds(ms / 1000));

/** @param {Figure} n @param {string} noun */
export const plural = (n, noun) => `${count(n)} ${noun}${Number(n) === 1 ? "" : "s"}`;

/** @param {number} time Milliseconds since the epoch. */
export const clock = (time) => new Date(time).toLocaleTimeString("en-GB");
