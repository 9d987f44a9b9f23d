// Decodes Protocol Buffers, using the descriptors of a PROTOBUF_NATIVE schema or the field list of a PROTOBUF schema.

import { ByteReader, bytesOf, hexOf, textOf, unzigzag } from './bytes.js'

// The field types in the order of descriptor.proto, where they are numbered from 1.
const fieldTypes = [
  'DOUBLE',
  'FLOAT',
  'INT64',
  'UINT64',
  'INT32',
  'FIXED64',
  'FIXED32',
  'BOOL',
  'STRING',
  'GROUP',
  'MESSAGE',
  'BYTES',
  'UINT32',
  'ENUM',
  'SFIXED32',
  'SFIXED64',
  'SINT32',
  'SINT64',
]

const fixed = {
  DOUBLE: 'Float64',
  FLOAT: 'Float32',
  FIXED64: 'BigUint64',
  FIXED32: 'Uint32',
  SFIXED32: 'Int32',
  SFIXED64: 'BigInt64',
}

const wireTypes = { varint: 0, fixed64: 1, lengthDelimited: 2, fixed32: 5 }
const labelRepeated = 3n

function readRaw(reader, wireType) {
  switch (wireType) {
    case wireTypes.varint:
      return reader.varint()
    case wireTypes.fixed64:
      return reader.take(8)
    case wireTypes.lengthDelimited:
      return reader.take(reader.varint())
    case wireTypes.fixed32:
      return reader.take(4)
    default:
      throw new RangeError(`unsupported wire type ${wireType}`)
  }
}

/** parseFields returns the raw values of a message, as BigInts or bytes, in a list for each field number. */
function parseFields(bytes) {
  const all = {}
  for (const reader = new ByteReader(bytes); reader.rest.length > 0; ) {
    const tag = reader.varint()
    const number = tag >> 3n
    const wireType = Number(tag & 7n)

    all[number] ??= []
    all[number].push(readRaw(reader, wireType))
  }

  return all
}

const parseAll = (list = []) => list.map(parseFields)
const text = (list) => (list ? textOf(list[0]) : '')

// The numeric keys here and in parseTypes are the field numbers of descriptor.proto.
const enumEntry = ({ 1: name, 2: number }) => [number?.[0] ?? 0, text(name)]
const fieldEntry = ({ 1: name, 3: number, 4: label, 5: type, 6: typeName }) => [
  number[0],
  { name: text(name), repeated: label?.[0] === labelRepeated, type: fieldTypes[type[0] - 1n], of: text(typeName) },
]

/** parseTypes maps each type name in a FileDescriptorSet to its fields or enum values, by number. */
function parseTypes(set) {
  const types = new Map()
  const addTypes = (scope, messages, enums) => {
    for (const { 1: name, 2: values } of parseAll(enums)) {
      types.set(`${scope}.${text(name)}`, Object.fromEntries(parseAll(values).map(enumEntry)))
    }

    for (const { 1: name, 2: fields, 3: nestedMessages, 4: nestedEnums } of parseAll(messages)) {
      const fullName = `${scope}.${text(name)}`
      types.set(fullName, Object.fromEntries(parseAll(fields).map(fieldEntry)))
      addTypes(fullName, nestedMessages, nestedEnums)
    }
  }

  const { 1: files } = parseFields(set)
  for (const { 2: packageName, 4: messages, 5: enums } of parseAll(files)) {
    addTypes(packageName ? `.${text(packageName)}` : '', messages, enums)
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

  const enumName = types.get(field.of)?.[n]
  return enumName ?? (field.type.startsWith('UINT') ? n : BigInt.asIntN(64, n))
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

/**
 * decodeProtobuf uses the field list that the Java client stores in the schema's properties. Other clients store none.
 */
export function decodeProtobuf(bytes, properties) {
  const fields = JSON.parse(properties?.__PARSING_INFO__ ?? '[]')
  return decodeMessage(
    bytes,
    Object.fromEntries(fields.map((f) => [f.number, { ...f, repeated: f.label === 'LABEL_REPEATED' }])),
    new Map(),
  )
}
