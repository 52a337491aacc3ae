// No ORM has a hook around the callback of a transaction, so an adapter wraps the method of the object that it gets.

export type Method = (...parameters: unknown[]) => unknown;

/** Tests may adapt one object many times. */
const wrappers = new WeakSet<object>();

/**
 * Replaces a method on this one object, if it has the method. Its class and other instances stay as they are.
 *
 * @param call - gets the original, bound to `receiver`, which may be an object that Prisma has derived from the ORM
 */
export function wrapMethod(
  orm: object,
  name: string,
  call: (original: Method, parameters: unknown[], receiver: object) => unknown,
): void {
  const original = Reflect.get(orm, name);
  if (typeof original !== "function" || wrappers.has(original)) return;
  function wrapper(this: object | undefined, ...parameters: unknown[]) {
    const receiver = this ?? orm;
    return call(original.bind(receiver), parameters, receiver);
  }
  wrappers.add(wrapper);
  // Knex's method is not writable, so an assignment would fail.
  Reflect.defineProperty(orm, name, { value: wrapper, configurable: true, writable: true });
}

/** Returns a proxy that passes each call of a method to `call`. */
export function intercept<T extends object>(
  target: T,
  call: (name: PropertyKey, method: Method, parameters: unknown[]) => unknown,
): T {
  return new Proxy(target, {
    get(_, name) {
      const member = Reflect.get(target, name);
      if (typeof member !== "function" || name === "constructor") return member;
      return (...parameters: unknown[]) => call(name, member.bind(target), parameters);
    },
  });
}
