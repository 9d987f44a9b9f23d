// Decodes Avro's binary encoding (specification 1.11). Records and maps become Maps, and integers BigInts.

import { hexOf, textOf, unzigzag } from './bytes.js'

/** resolve replaces the type names in a definition with the types that they denote. */
function resolve(type, namespace, names) {
  const fullName = (name, scope) => (name.includes('.') || !scope ? name : `${scope}.${name}`)

  if (Array.isArray(type)) {
    return { type: 'union', branches: type.map((t) => resolve(t, namespace, names)) }
  }

  if (typeof type === 'string') {
    return names.get(fullName(type, namespace)) ?? names.get(type) ?? { type }
  }

  if (type.type === 'array' || type.type === 'map') {
    return { type: type.type, of: resolve(type.items ?? type.values, namespace, names) }
  }

  if (!['record', 'enum', 'fixed'].includes(type.type)) {
    return resolve(type.type, namespace, names)
  }

  // The type is registered before its fields are resolved, because a record can refer to itself.
  const name = fullName(type.name, type.namespace ?? namespace)
  const named = { ...type }
  names.set(name, named)

  const ownNamespace = name.replace(/\.?[^.]*$/, '')
  named.fields = type.fields?.map((f) => [f.name, resolve(f.type, ownNamespace, names)])
  return named
}

/** decodeAvro reads one value of the definition. */
export function decodeAvro(reader, definition) {
  const long = () => unzigzag(reader.varint())

  // Arrays and maps are written in blocks, each of which starts with its number of items.
  const blocks = (item) => {
    const all = []
    for (let n = long(); n !== 0n; n = long()) {
      // A negative number is followed by the block's size in bytes, which is not needed here.
      if (n < 0n) {
        long()
      }

      for (let left = n < 0n ? -n : n; left > 0n; left--) {
        all.push(item())
      }
    }

    return all
  }

  const read = (t) => {
    reader.take(0) // counts toward the step limit

    switch (t.type) {
      case 'null':
        return null
      case 'boolean':
        return reader.number('Int8') !== 0
      case 'int':
      case 'long':
        return long()
      case 'float':
        return reader.number('Float32', true)
      case 'double':
        return reader.number('Float64', true)
      case 'string':
        return textOf(reader.take(long()))
      case 'bytes':
        return hexOf(reader.take(long()))
      case 'fixed':
        return hexOf(reader.take(t.size))
      case 'enum':
        return t.symbols[long()].toString()
      case 'union':
        return read(t.branches[long()])
      case 'array':
        return blocks(() => read(t.of))
      case 'map':
        return new Map(blocks(() => [read({ type: 'string' }), read(t.of)]))
      default: // a record
        return new Map(t.fields.map(([name, type]) => [name, read(type)]))
    }
  }

  return read(resolve(definition, '', new Map()))
}
