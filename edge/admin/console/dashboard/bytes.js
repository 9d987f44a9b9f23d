// Reads untrusted binary data. A read past the end throws a RangeError.

// maxSteps bounds the reads of one value, because an array of zero-length items could be endless.
const maxSteps = 200000

export const bytesOf = (base64) => Uint8Array.from(atob(base64 ?? ''), (c) => c.charCodeAt(0))
export const hexOf = (bytes) => [...bytes].map((b) => b.toString(16).padStart(2, '0')).join(' ')
export const textOf = (bytes) => new TextDecoder('utf-8', { fatal: true }).decode(bytes)
export const unzigzag = (n) => (n >> 1n) ^ -(n & 1n)

export class ByteReader {
  constructor(rest) {
    this.rest = rest
    this.steps = 0
  }

  take(length) {
    const n = Number(length)
    if (!(n >= 0 && n <= this.rest.length) || ++this.steps > maxSteps) {
      throw new RangeError('read exceeds the data or the step limit')
    }

    const part = this.rest.subarray(0, n)
    this.rest = this.rest.subarray(n)
    return part
  }

  /** number reads a DataView type such as Int32. A Float32 is rounded to the fewest digits that identify it. */
  number(kind, littleEndian) {
    const n = new DataView(this.take(kind.match(/\d+/)[0] / 8).slice().buffer)[`get${kind}`](0, littleEndian)
    return kind === 'Float32'
      ? ([6, 7, 8, 9].map((digits) => Number(n.toPrecision(digits))).find((m) => Math.fround(m) === n) ?? n)
      : n
  }

  /** varint reads a base-128 varint as a BigInt. */
  varint() {
    for (let n = 0n, shift = 0n; ; shift += 7n) {
      const [b] = this.take(1)
      n |= BigInt(b & 127) << shift
      if (b < 128) {
        return n
      }
    }
  }
}
