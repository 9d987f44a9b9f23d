// Decodes a message with its schema. This runs in the browser to save the broker's memory.

import { decodeAvro } from './avro.js'
import { ByteReader, bytesOf, hexOf, textOf } from './bytes.js'
import { indentJSON, payload, size } from './format.js'
import { decodeProtobuf, decodeProtobufNative } from './protobuf.js'

const numbers = { INT8: 'Int8', INT16: 'Int16', INT32: 'Int32', INT64: 'BigInt64', FLOAT: 'Float32', DOUBLE: 'Float64' }
const millisPerDay = 86400000n
const nanosPerMilli = 1000000n

const iso = (ms) => new Date(Number(ms)).toISOString()

// Numbers are big-endian, as in the Java client. The Go client writes integers little-endian, so the page also shows
// their bytes.
function read(reader, { type, data, properties }, key) {
  const long = () => reader.number('BigInt64')
  const all = () => reader.take(reader.rest.length)
  const definition = () => (typeof data === 'string' ? JSON.parse(data) : data)

  switch (type) {
    case 'STRING':
    case 'JSON':
      return textOf(all())
    case 'BOOLEAN':
      return reader.number('Int8') !== 0
    case 'DATE':
    case 'TIME':
    case 'TIMESTAMP':
      return iso(long())
    case 'INSTANT':
      return iso(Number(long()) * 1e3 + reader.number('Int32') / 1e6)
    case 'LOCAL_DATE':
      return iso(long() * millisPerDay).slice(0, 10)
    case 'LOCAL_TIME':
      return iso(long() / nanosPerMilli).slice(11, -1)
    case 'LOCAL_DATE_TIME':
      return iso(long() * millisPerDay + long() / nanosPerMilli).slice(0, -1)
    case 'AVRO':
      return decodeAvro(reader, definition())
    case 'PROTOBUF':
      return decodeProtobuf(all(), properties)
    case 'PROTOBUF_NATIVE':
      return decodeProtobufNative(all(), definition())
    case 'KEY_VALUE':
      return readKeyValue(reader, definition(), properties, key)
    default:
      return numbers[type] ? reader.number(numbers[type]) : hexOf(all())
  }
}

/**
 * readKeyValue reads a length-prefixed key and value, where -1 means null. With SEPARATED, the key is the message key
 * in base64.
 */
function readKeyValue(reader, definition, properties, key) {
  const inline = () => {
    const length = reader.number('Int32')
    return length < 0 ? null : reader.take(length)
  }

  const schemaOf = (part) => ({
    type: properties[`${part}.schema.type`],
    data: definition[part],
    properties: JSON.parse(properties[`${part}.schema.properties`] ?? '{}'),
  })

  let keyBytes
  let valueBytes
  if (properties['kv.encoding.type'] === 'SEPARATED') {
    keyBytes = key ? bytesOf(key) : null
    valueBytes = reader.take(reader.rest.length)
  } else {
    keyBytes = inline()
    valueBytes = inline()
  }

  return new Map([
    ['key', keyBytes && decode(keyBytes, schemaOf('key'))],
    ['value', valueBytes && decode(valueBytes, schemaOf('value'))],
  ])
}

function decode(bytes, schema, key) {
  const reader = new ByteReader(bytes)
  const value = read(reader, schema, key)
  if (reader.rest.length > 0) {
    throw new RangeError('trailing bytes')
  }

  return value
}

// A few bytes can expand to a million fields with long names.
const maxText = 50000

/** toJSON formats a decoded value, truncated to maxText characters. */
function toJSON(root) {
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
      if (text.length > maxText) {
        return
      }

      text += map ? `${comma}${JSON.stringify(name)}: ` : comma
      comma = ', '
      write(member)
    }

    text += map ? '}' : ']'
  }

  write(root)
  return text.length > maxText ? `${text.slice(0, maxText)}…` : text
}

/**
 * formatMessage returns the text and a note for a recent message. It falls back to the raw payload if decoding fails.
 */
export function formatMessage(m, schema) {
  if (m.problem) {
    return { note: `${size(m.size)}, not shown: ${m.problem}` }
  }

  const bytes = bytesOf(m.payload)
  const plain = payload(m.payload, m.size)
  if (!schema || ['STRING', 'JSON', 'BYTES', 'NONE'].includes(schema.type)) {
    return plain
  }

  const label = `${schema.type} schema, version ${schema.version}`
  if (bytes.length < m.size) {
    return { ...plain, note: `${plain.note}: too long to decode with its ${label}` }
  }

  try {
    const text = toJSON(decode(bytes, schema, m.key))
    return {
      decoded: true,
      text: text.length > 160 ? indentJSON(text) : text,
      note: `${numbers[schema.type] ? hexOf(bytes) : size(m.size)}, decoded with its ${label}`,
    }
  } catch {
    return { ...plain, note: `${plain.note}: does not match its ${label}` }
  }
}
