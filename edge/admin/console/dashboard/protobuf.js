// Decodes Protocol Buffers, using the descriptors of a PROTOBUF_NATIVE schema or the field list of a PROTOBUF schema.

import { ByteReader, bytesOf, hexOf, textOf, unzigzag } from './bytes.js'

// The field types in the order of descriptor.proto, where they are numbered from 1.
const fieldTypes =
  'DOUBLE FLOAT INT64 UINT64 INT32 FIXED64 FIXED32 BOOL STRING GROUP MESSAGE BYTES UINT32 ENUM SFIXED32 SFIXED64 SINT32 SINT64'.split(
    ' ',
  )

const fixed = {
  DOUBLE: 'Float64',
  FLOAT: 'Float32',
  FIXED64: 'BigUint64',
  FIXED32: 'Uint32',
  SFIXED32: 'Int32',
  SFIXED64: 'BigInt64',
}

/** parseFields returns the raw values of a message, as BigInts or bytes, in a list for each field number. */
function parseFields(bytes) {
  const all = {}
  for (const reader = new ByteReader(bytes); reader.rest.length > 0; ) {
    const tag = reader.varint()
    const wire = Number(tag & 7n)
    const list = (all[tag >> 3n] ??= [])
    list.push(wire === 0 ? reader.varint() : reader.take(wire === 2 ? reader.varint() : { 1: 8, 5: 4 }[wire]))
  }

  return all
}

const parseAll = (list = []) => list.map(parseFields)
const text = (list) => (list ? textOf(list[0]) : '')

/** parseTypes maps each type name in a FileDescriptorSet to its fields or enum values, by number. */
function parseTypes(set) {
  const types = new Map()
  const addTypes = (scope, messages, enums) => {
    for (const e of parseAll(enums)) {
      types.set(`${scope}.${text(e[1])}`, Object.fromEntries(parseAll(e[2]).map((v) => [v[2]?.[0] ?? 0, text(v[1])])))
    }

    for (const m of parseAll(messages)) {
      const name = `${scope}.${text(m[1])}`
      types.set(
        name,
        Object.fromEntries(
          parseAll(m[2]).map((f) => [
            f[3][0],
            { name: text(f[1]), repeated: f[4]?.[0] === 3n, type: fieldTypes[f[5][0] - 1n], of: text(f[6]) },
          ]),
        ),
      )
      addTypes(name, m[3], m[4])
    }
  }

  for (const file of parseAll(parseFields(set)[1])) {
    addTypes(file[2] ? `.${text(file[2])}` : '', file[4], file[5])
  }

  return types
}

function decodeVarint(n, field, types) {
  if (field.type === 'BOOL') {
    return n !== 0n
  }

  if (field.type.startsWith('SINT')) {
    return unzigzag(n)
  }

  return types.get(field.of)?.[n] ?? (field.type.startsWith('UINT') ? n : BigInt.asIntN(64, n))
}

/** decodeValues returns several values for a packed field, and otherwise one. */
function decodeValues(raw, field, types) {
  if (typeof raw === 'bigint') {
    return [decodeVarint(raw, field, types)]
  }

  if (field.type === 'STRING') {
    return [textOf(raw)]
  }

  if (field.type === 'BYTES') {
    return [hexOf(raw)]
  }

  if (field.type === 'MESSAGE') {
    return [decodeMessage(raw, types.get(field.of) ?? {}, types)]
  }

  const all = []
  for (const reader = new ByteReader(raw); reader.rest.length > 0; ) {
    all.push(fixed[field.type] ? reader.number(fixed[field.type], true) : decodeVarint(reader.varint(), field, types))
  }

  return all
}

/** decodeMessage names unknown fields by their numbers. */
function decodeMessage(bytes, fields, types) {
  return new Map(
    Object.entries(parseFields(bytes)).map(([number, list]) => {
      const field = fields[number] ?? { name: number, type: 'BYTES', repeated: list.length > 1 }
      const all = list.flatMap((raw) => decodeValues(raw, field, types))
      return [field.name, field.repeated ? all : all.at(-1)]
    }),
  )
}

export function decodeProtobufNative(bytes, definition) {
  const types = parseTypes(bytesOf(definition.fileDescriptorSet))
  return decodeMessage(bytes, types.get(`.${definition.rootMessageTypeName}`), types)
}

/** decodeProtobuf uses the field list that the Java client stores in the schema's properties. Other clients store none. */
export function decodeProtobuf(bytes, properties) {
  const fields = JSON.parse(properties?.__PARSING_INFO__ ?? '[]')
  return decodeMessage(
    bytes,
    Object.fromEntries(fields.map((f) => [f.number, { ...f, repeated: f.label === 'LABEL_REPEATED' }])),
    new Map(),
  )
}
