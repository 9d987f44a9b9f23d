// Figures, times and payloads as people read them.

import { bytesOf, hexOf } from './bytes.js'

const whole = new Intl.NumberFormat('en', { maximumFractionDigits: 0 })
const tenths = new Intl.NumberFormat('en', { minimumFractionDigits: 1, maximumFractionDigits: 1 })

export const number = (n) => whole.format(n)

/** rate is of something in a second: tenths only where they say something. */
export const rate = (n) => (n < 0.05 || n >= 100 ? whole : tenths).format(n)

/** count writes "1 topic" and "2 topics". */
export const count = (n, noun) => `${number(n)} ${noun}${n === 1 ? '' : 's'}`

export function size(bytes) {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB']
  let i = 0
  for (; bytes >= 1024 && i < units.length - 1; i++) bytes /= 1024
  return `${(i === 0 ? whole : tenths).format(bytes)} ${units[i]}`
}

/** duration has the two largest units that matter. */
export function duration(seconds) {
  const steps = [[86400, 'd'], [3600, 'h'], [60, 'min'], [1, 's']]
  let rest = Math.max(0, Math.round(seconds))
  const parts = []
  for (const [length, unit] of steps) {
    const n = Math.floor(rest / length)
    if (n > 0) parts.push(`${n} ${unit}`)
    else if (parts.length > 0) break
    rest -= n * length
    if (parts.length === 2) break
  }
  return parts.join(' ') || '0 s'
}

const hours = { hour: '2-digit', minute: '2-digit', second: '2-digit', hourCycle: 'h23' }
const days = { year: 'numeric', month: 'short', day: 'numeric' }

export const day = (time) => new Date(time).toLocaleDateString('en-GB', days)

/** clock is the time of day here, with the date if that is another one. */
export function clock(time) {
  const at = new Date(time)
  const today = at.toDateString() === new Date().toDateString()
  return at.toLocaleString('en-GB', today ? hours : { ...days, ...hours })
}

/** shortName leaves out what most names have in common. */
export const shortName = (topic) => topic.replace(/^persistent:\/\//, '').replace(/^public\/default\//, '')

const shownBinary = 256

/** payload reads the beginning of a message: text, JSON with line breaks, or else hex digits. */
export function payload(base64, total) {
  const bytes = bytesOf(base64)
  const part = (shown) => (shown < total ? `the first ${size(shown)} of ${size(total)}` : size(total))
  try {
    // A character that is cut in two at the end is no error with stream.
    const text = new TextDecoder('utf-8', { fatal: true }).decode(bytes, { stream: bytes.length < total })
    if (!/[\u0000-\u0008\u000b\u000c\u000e-\u001f\u007f]/.test(text)) {
      return { text: /^\s*[{[]/.test(text) && text.length > 160 ? indented(text) : text, note: part(bytes.length) }
    }
  } catch { /* no text */ }
  const shown = bytes.subarray(0, shownBinary)
  return { text: hexOf(shown).replace(/(.{47}) /g, '$1\n'), note: `binary, ${part(shown.length)}` }
}

/** indented breaks JSON into lines. It does not read it: large numbers and a cut end stay as they are. */
export function indented(json) {
  let depth = 0
  const line = () => '\n' + '  '.repeat(Math.min(Math.max(depth, 0), 16))
  return json.replace(/("(?:\\.|[^"\\])*"?)|\s+|([{[])\s*([}\]])?|([}\]])|(,)|(:)/g, (all, string, opens, closesAtOnce, closes, comma, colon) => {
    if (string) return string
    if (opens && closesAtOnce) return opens + closesAtOnce
    if (opens) { depth++; return opens + line(); }
    if (closes) { depth--; return line() + closes; }
    if (comma) return comma + line()
    return colon ? ': ' : ''
  })
}
