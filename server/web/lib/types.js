// Utility types. This module has no runtime code.

/**
 * A recursively read-only version of `T`.
 * @template T
 * @typedef {unknown extends T ? T
 *   : T extends URL | File ? Readonly<T>
 *   : T extends ReadonlyMap<infer K, infer V> ? ReadonlyMap<K, DeepReadonly<V>>
 *   : T extends ReadonlySet<infer V> ? ReadonlySet<DeepReadonly<V>>
 *   : { readonly [K in keyof T]: DeepReadonly<T[K]> }} DeepReadonly
 */

export {};
