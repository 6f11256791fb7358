// Texts, numbers and times in the browser's language. The English text is its own key.

export const language = navigator.languages.find((name) => /^(en|zh)\b/.test(name))?.startsWith('zh') ? 'zh' : 'en';
/** @type {Record<string, Record<string, string>>} */
const { default: texts = {}, findings = {} } = language === 'zh' ? await import('./zh.js') : {};

/**
 * `{0}` stands for the first of the values. A text `one|many` is chosen by that value.
 * @param {string} text @param {...(string | number)} values
 */
export function t(text, ...values) {
  const forms = (texts[text] ?? text).split('|');
  return (values[0] === 1 ? forms[0] : forms[forms.length - 1]).replace(/\{(\d)\}/g, (_, at) => {
    const value = values[Number(at)];
    return typeof value === 'number' ? number(value) : value;
  });
}

/** A finding's message and advice. @param {import('./health.js').Finding} finding */
export function findingTexts({ kind, message, remedy, advice, values, largestPrefixes }) {
  const largest = largestPrefixes ? t('Largest prefixes, including history: {0}.', largestPrefixes.join(', ')) : '';
  return [[kind, message, largest], [remedy, advice, '']].map(([name, english, suffix]) =>
    (findings[name] ? t(findings[name], ...values) + suffix : english));
}

// A long table formats thousands of values, and creating a format takes far longer than using it.
const [WHOLE, TENTHS] = [0, 1].map((digits) => new Intl.NumberFormat(language, { maximumFractionDigits: digits }));
const CLOCK = new Intl.DateTimeFormat(language, { timeStyle: 'medium', hourCycle: 'h23' });
const DATE_TIME = new Intl.DateTimeFormat(language, { dateStyle: 'medium', timeStyle: 'long', hourCycle: 'h23' });

/** @param {number} value */
export const number = (value) => (value < 10 ? TENTHS : WHOLE).format(value);

/** @param {number} bytes */
export function size(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  return `${number(bytes / 1024 ** power)} ${['B', 'KiB', 'MiB', 'GiB', 'TiB'][power]}`;
}

/** @param {number} seconds */
export function duration(seconds) {
  if (seconds < 1) return t('{0} ms', seconds * 1000);
  if (seconds < 120) return t('{0} s', seconds);
  if (seconds < 7200) return t('{0} min', Math.round(seconds / 60));
  return seconds < 172800 ? t('{0} h', Math.round(seconds / 3600)) : t('{0} days', Math.round(seconds / 86400));
}

/** @param {number} seconds since 1970 */
export const clock = (seconds) => CLOCK.format(seconds * 1000);

/** In the browser's time zone, which it names. @param {number} ms since 1970 */
export const dateTime = (ms) => (Number.isNaN(new Date(ms).getTime()) ? '–' : DATE_TIME.format(ms));
