// Reads what strangers wrote, piece by piece. Whatever does not fit throws.

// A list of things that take no bytes could be endless.
const mostSteps = 200000

export const bytesOf = (base64) => Uint8Array.from(atob(base64 ?? ''), (c) => c.charCodeAt(0))
export const hexOf = (bytes) => [...bytes].map((b) => b.toString(16).padStart(2, '0')).join(' ')
export const textOf = (bytes) => new TextDecoder('utf-8', { fatal: true }).decode(bytes)
export const unzigzag = (n) => (n >> 1n) ^ -(n & 1n)

export class Bytes {
  constructor(rest) {
    this.rest = rest
    this.steps = 0
  }

  take(length) {
    const n = Number(length)
    if (!(n >= 0 && n <= this.rest.length) || ++this.steps > mostSteps) throw new RangeError('it does not fit')
    const part = this.rest.subarray(0, n)
    this.rest = this.rest.subarray(n)
    return part
  }

  /** number is of a kind as DataView names it. One of single precision gets no more digits than tell it apart. */
  number(kind, littleEndian) {
    const n = new DataView(this.take(kind.match(/\d+/)[0] / 8).slice().buffer)[`get${kind}`](0, littleEndian)
    return kind === 'Float32' ? [6, 7, 8, 9].map((digits) => Number(n.toPrecision(digits))).find((m) => Math.fround(m) === n) ?? n : n
  }

  /** varint is a BigInt of seven bits a byte, the lowest first. */
  varint() {
    for (let n = 0n, shift = 0n; ; shift += 7n) {
      const [b] = this.take(1)
      n |= BigInt(b & 127) << shift
      if (b < 128) return n
    }
  }
}
