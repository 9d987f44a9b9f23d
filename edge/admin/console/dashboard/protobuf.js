// Protocol Buffers, by the descriptors that a PROTOBUF_NATIVE schema holds, or the list of fields of a PROTOBUF one.

import { Bytes, bytesOf, hexOf, textOf, unzigzag } from './bytes.js'

// As descriptor.proto numbers them, from 1.
const kinds = 'DOUBLE FLOAT INT64 UINT64 INT32 FIXED64 FIXED32 BOOL STRING GROUP MESSAGE BYTES UINT32 ENUM SFIXED32 SFIXED64 SINT32 SINT64'.split(' ')
const fixed = { DOUBLE: 'Float64', FLOAT: 'Float32', FIXED64: 'BigUint64', FIXED32: 'Uint32', SFIXED32: 'Int32', SFIXED64: 'BigInt64' }

/** split has a list of BigInts or bytes for each field's number. */
function split(bytes) {
  const all = {}
  for (const from = new Bytes(bytes); from.rest.length > 0;) {
    const tag = from.varint()
    const wire = Number(tag & 7n)
    const list = all[tag >> 3n] ??= []
    list.push(wire === 0 ? from.varint() : from.take(wire === 2 ? from.varint() : { 1: 8, 5: 4 }[wire]))
  }
  return all
}

const parts = (list = []) => list.map(split)
const text = (list) => (list ? textOf(list[0]) : '')

/** typesOf has the fields of each message, and the values of each enumeration, by number. */
function typesOf(set) {
  const types = new Map()
  const enter = (scope, messages, enums) => {
    for (const e of parts(enums)) types.set(`${scope}.${text(e[1])}`, Object.fromEntries(parts(e[2]).map((v) => [v[2]?.[0] ?? 0, text(v[1])])))
    for (const m of parts(messages)) {
      const name = `${scope}.${text(m[1])}`
      types.set(name, Object.fromEntries(parts(m[2]).map((f) =>
        [f[3][0], { name: text(f[1]), repeated: f[4]?.[0] === 3n, type: kinds[f[5][0] - 1n], of: text(f[6]) }])))
      enter(name, m[3], m[4])
    }
  }
  for (const file of parts(split(set)[1])) enter(file[2] ? `.${text(file[2])}` : '', file[4], file[5])
  return types
}

function whole(n, field, types) {
  if (field.type === 'BOOL') return n !== 0n
  if (field.type.startsWith('SINT')) return unzigzag(n)
  return types.get(field.of)?.[n] ?? (field.type.startsWith('UINT') ? n : BigInt.asIntN(64, n))
}

/** values are several where numbers are packed. */
function values(raw, field, types) {
  if (typeof raw === 'bigint') return [whole(raw, field, types)]
  if (field.type === 'STRING') return [textOf(raw)]
  if (field.type === 'BYTES') return [hexOf(raw)]
  if (field.type === 'MESSAGE') return [message(raw, types.get(field.of) ?? {}, types)]
  const all = []
  for (const from = new Bytes(raw); from.rest.length > 0;) {
    all.push(fixed[field.type] ? from.number(fixed[field.type], true) : whole(from.varint(), field, types))
  }
  return all
}

/** message tells fields that nobody has described by their numbers. */
function message(bytes, fields, types) {
  return new Map(Object.entries(split(bytes)).map(([number, list]) => {
    const field = fields[number] ?? { name: number, type: 'BYTES', repeated: list.length > 1 }
    const all = list.flatMap((raw) => values(raw, field, types))
    return [field.name, field.repeated ? all : all.at(-1)]
  }))
}

export function native(bytes, definition) {
  const types = typesOf(bytesOf(definition.fileDescriptorSet))
  return message(bytes, types.get(`.${definition.rootMessageTypeName}`), types)
}

/** listed goes by what the Java client notes among the schema's properties; other clients note nothing. */
export function listed(bytes, properties) {
  const fields = JSON.parse(properties?.__PARSING_INFO__ ?? '[]')
  return message(bytes, Object.fromEntries(fields.map((f) => [f.number, { ...f, repeated: f.label === 'LABEL_REPEATED' }])), new Map())
}
