// Avro's binary encoding (specification 1.11). Records and maps become Maps, whole numbers BigInts.

import { hexOf, textOf, unzigzag } from './bytes.js'

/** linked puts the types of a definition in the place of their names. */
function linked(type, space, names) {
  const full = (name, within) => (name.includes('.') || !within ? name : `${within}.${name}`)
  if (Array.isArray(type)) return { type: 'union', branches: type.map((t) => linked(t, space, names)) }
  if (typeof type === 'string') return names.get(full(type, space)) ?? names.get(type) ?? { type }
  if (type.type === 'array' || type.type === 'map') return { type: type.type, of: linked(type.items ?? type.values, space, names) }
  if (!['record', 'enum', 'fixed'].includes(type.type)) return linked(type.type, space, names)
  const name = full(type.name, type.namespace ?? space)
  const named = { ...type }
  names.set(name, named)
  named.fields = type.fields?.map((f) => [f.name, linked(f.type, name.replace(/\.?[^.]*$/, ''), names)])
  return named
}

export function avro(from, definition) {
  const long = () => unzigzag(from.varint())
  const blocks = (item) => {
    const all = []
    for (let n = long(); n !== 0n; n = long()) {
      if (n < 0n) long() // the block's size
      for (let left = n < 0n ? -n : n; left > 0n; left--) all.push(item())
    }
    return all
  }
  const read = (t) => {
    from.take(0) // a step
    switch (t.type) {
      case 'null': return null
      case 'boolean': return from.number('Int8') !== 0
      case 'int': case 'long': return long()
      case 'float': return from.number('Float32', true)
      case 'double': return from.number('Float64', true)
      case 'string': return textOf(from.take(long()))
      case 'bytes': return hexOf(from.take(long()))
      case 'fixed': return hexOf(from.take(t.size))
      case 'enum': return t.symbols[long()].toString()
      case 'union': return read(t.branches[long()])
      case 'array': return blocks(() => read(t.of))
      case 'map': return new Map(blocks(() => [read({ type: 'string' }), read(t.of)]))
      default: return new Map(t.fields.map(([name, type]) => [name, read(type)]))
    }
  }
  return read(linked(definition, '', new Map()))
}
