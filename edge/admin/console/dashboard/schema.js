// Reads a message by the schema that it was published with. That is done here, where memory is cheap.

import { avro } from './avro.js'
import { Bytes, bytesOf, hexOf, textOf } from './bytes.js'
import { indented, payload, size } from './format.js'
import { listed, native } from './protobuf.js'

const numbers = { INT8: 'Int8', INT16: 'Int16', INT32: 'Int32', INT64: 'BigInt64', FLOAT: 'Float32', DOUBLE: 'Float64' }
const iso = (ms) => new Date(Number(ms)).toISOString()

// Numbers are big-endian, as the Java client has them. The Go client turns whole ones round, so their bytes are told too.
function read(from, { type, data, properties }, key) {
  const long = () => from.number('BigInt64')
  const all = () => from.take(from.rest.length)
  const definition = () => (typeof data === 'string' ? JSON.parse(data) : data)
  switch (type) {
    case 'STRING': case 'JSON': return textOf(all())
    case 'BOOLEAN': return from.number('Int8') !== 0
    case 'DATE': case 'TIME': case 'TIMESTAMP': return iso(long())
    case 'INSTANT': return iso(Number(long()) * 1e3 + from.number('Int32') / 1e6)
    case 'LOCAL_DATE': return iso(long() * 86400000n).slice(0, 10)
    case 'LOCAL_TIME': return iso(long() / 1000000n).slice(11, -1)
    case 'LOCAL_DATE_TIME': return iso(long() * 86400000n + long() / 1000000n).slice(0, -1)
    case 'AVRO': return avro(from, definition())
    case 'PROTOBUF': return listed(all(), properties)
    case 'PROTOBUF_NATIVE': return native(all(), definition())
    case 'KEY_VALUE': return pair(from, definition(), properties, key)
    default: return numbers[type] ? from.number(numbers[type]) : hexOf(all())
  }
}

/** pair has both halves behind their lengths, −1 for none, or else the key apart in base64. */
function pair(from, definition, properties, key) {
  const inline = () => {
    const length = from.number('Int32')
    return length < 0 ? null : from.take(length)
  }
  const halves = properties['kv.encoding.type'] === 'SEPARATED' ? [key ? bytesOf(key) : null, from.take(from.rest.length)] : [inline(), inline()]
  return new Map(['key', 'value'].map((half, i) => [half, halves[i] && decode(halves[i], {
    type: properties[`${half}.schema.type`], data: definition[half], properties: JSON.parse(properties[`${half}.schema.properties`] ?? '{}'),
  })]))
}

function decode(bytes, schema, key) {
  const from = new Bytes(bytes)
  const value = read(from, schema, key)
  if (from.rest.length > 0) throw new RangeError('bytes are left')
  return value
}

// A few bytes can stand for a million fields with long names.
const mostText = 50000

/** json ends where the room does. */
function json(whole) {
  let text = ''
  const write = (value) => {
    const map = value instanceof Map
    if (!map && !Array.isArray(value)) {
      text += typeof value === 'string' ? JSON.stringify(value) : value
      return
    }
    let comma = ''
    text += map ? '{' : '['
    for (const [name, member] of value.entries()) {
      if (text.length > mostText) return
      text += map ? `${comma}${JSON.stringify(name)}: ` : comma
      comma = ', '
      write(member)
    }
    text += map ? '}' : ']'
  }
  write(whole)
  return text.length > mostText ? `${text.slice(0, mostText)}…` : text
}

/** readable is text and note of one of the last messages. What does not fit its schema is shown as it is, and said so. */
export function readable(m, schema) {
  if (m.problem) return { note: `${size(m.size)}, not shown: ${m.problem}` }
  const [bytes, plain] = [bytesOf(m.payload), payload(m.payload, m.size)]
  if (!schema || ['STRING', 'JSON', 'BYTES', 'NONE'].includes(schema.type)) return plain
  const by = `${schema.type} schema, version ${schema.version}`
  if (bytes.length < m.size) return { ...plain, note: `${plain.note}: too long to be read by its ${by}` }
  try {
    const text = json(decode(bytes, schema, m.key))
    return { text: text.length > 160 ? indented(text) : text, note: `${numbers[schema.type] ? hexOf(bytes) : size(m.size)}, by its ${by}` }
  } catch {
    return { ...plain, note: `${plain.note}: it does not fit its ${by}` }
  }
}
