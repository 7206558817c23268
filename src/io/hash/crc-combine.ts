/**
 * Combines the CRCs of consecutive pieces into the CRC of the whole, so that pieces can be hashed in any order and on
 * any thread. For a CRC whose initial value equals its final XOR, crc(A || B) = crc(A) * x^(8 |B|) + crc(B), in
 * polynomials over GF(2) modulo the generator.
 */

/** Generators in reflected form: the highest bit is the coefficient of x^0. */
const generators = {
  crc32: { bits: 32, polynomial: 0xedb88320n },
  crc32c: { bits: 32, polynomial: 0x82f63b78n },
  crc64nvme: { bits: 64, polynomial: 0x9a6c9329ac4bc9b5n },
} as const;

export type CrcAlgorithm = keyof typeof generators;

export class CombinedCrc {
  readonly #bits: number;
  readonly #polynomial: bigint;
  /** The polynomial 1. */
  readonly #one: bigint;
  #crc = 0n;
  /** x^(8 lengthBytes) for the latest length; all blocks of a file but the last have the same. */
  #shift: { readonly lengthBytes: number; readonly factor: bigint } | undefined;

  constructor(algorithm: CrcAlgorithm) {
    this.#bits = generators[algorithm].bits;
    this.#polynomial = generators[algorithm].polynomial;
    this.#one = 1n << BigInt(this.#bits - 1);
  }

  /** Appends a piece, given its CRC in hexadecimal. */
  append(crc: string, lengthBytes: number): void {
    if (this.#shift?.lengthBytes !== lengthBytes) this.#shift = { lengthBytes, factor: this.#shiftBy(lengthBytes) };
    this.#crc = this.#multiply(this.#crc, this.#shift.factor) ^ BigInt(`0x${crc}`);
  }

  /** The CRC of all pieces so far. */
  hex(): string {
    return this.#crc.toString(16).padStart(this.#bits / 4, "0");
  }

  /** x^(8 lengthBytes), by repeated squaring. */
  #shiftBy(lengthBytes: number): bigint {
    let result = this.#one;
    let square = this.#one >> 8n;
    for (let rest = lengthBytes; rest > 0; rest = Math.floor(rest / 2)) {
      if (rest % 2 === 1) result = this.#multiply(result, square);
      square = this.#multiply(square, square);
    }
    return result;
  }

  #multiply(a: bigint, b: bigint): bigint {
    let product = 0n;
    let multiple = b;
    for (let term = this.#one; term > 0n; term >>= 1n) {
      if ((a & term) !== 0n) product ^= multiple;
      multiple = (multiple & 1n) === 0n ? multiple >> 1n : (multiple >> 1n) ^ this.#polynomial;
    }
    return product;
  }
}
