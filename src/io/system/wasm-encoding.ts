/** The parts of WebAssembly's binary format (core specification, chapter 5) that the hash loops are assembled from. */

/** TypeScript declares this only in its browser library. */
declare const WebAssembly: {
  readonly Module: new (bytes: Uint8Array) => object;
  readonly Instance: new (module: object, imports: object) => { readonly exports: unknown };
};

export function compileModule(...sections: readonly number[][]): object {
  return new WebAssembly.Module(Uint8Array.from([0x00, 0x61, 0x73, 0x6d, 1, 0, 0, 0, ...sections.flat()]));
}

/** Returns the exports. */
export function instantiate(module: object, imports: object = {}): unknown {
  return new WebAssembly.Instance(module, imports).exports;
}

export function section(id: number, body: number[]): number[] {
  return [id, ...unsigned(body.length), ...body];
}

/** A vector. */
export function items(...all: readonly number[][]): number[] {
  return [...unsigned(all.length), ...all.flat()];
}

export function text(name: string): number[] {
  return [name.length, ...Buffer.from(name)];
}

/** LEB128. */
export function unsigned(value: number): number[] {
  return value < 128 ? [value] : [(value & 127) | 128, ...unsigned(value >>> 7)];
}

export function signed(value: bigint): number[] {
  const rest = BigInt.asIntN(64, value);
  const low = Number(rest & 127n);
  const isLast = (rest >> 7n === 0n && low < 64) || (rest >> 7n === -1n && low >= 64);
  return isLast ? [low] : [low | 128, ...signed(rest >> 7n)];
}
