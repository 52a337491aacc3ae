// Writes payloads as JSON. `JSON.stringify` alone would turn some values into `{}` or `null` in silence.
import { types } from "node:util";

const KEY_TYPES = ["string", "number", "bigint"];

/**
 * Writes a `Map` as an object, a `Set` as an array, and a `bigint` as a number, at any depth.
 *
 * @param isExact - writes a `bigint` as a number even if the application has given `BigInt` a `toJSON`
 * @returns undefined if the payload is `undefined`, a function or a symbol
 * @throws TypeError for a value whose contents JSON would lose. The text quotes no part of the payload.
 */
export function stringify(payload: unknown, isExact: boolean): string | undefined {
  return JSON.stringify(payload, function (this: Record<string, unknown>, name, value) {
    // The value has passed through its `toJSON` already.
    if (value === null && types.isDate(this[name])) throw new TypeError("it contains an invalid Date.");
    if (isExact && typeof this[name] === "bigint") return convert(this[name]);
    return convert(value);
  });
}

function convert(value: unknown): unknown {
  if (typeof value === "bigint") return JSON.rawJSON(`${value}`);
  if (typeof value === "number" && !Number.isFinite(value)) throw new TypeError("it contains NaN or Infinity.");
  if (typeof value !== "object" || value === null || Array.isArray(value)) return value;
  const kind = Object.prototype.toString.call(value).slice("[object ".length, -1);
  if (kind === "Object" || types.isBoxedPrimitive(value)) return value;
  if (types.isMap(value)) return objectOf(value);
  if (types.isSet(value)) return [...value];
  // A built-in such as a Promise, an Error, an iterator or an ArrayBuffer keeps its contents out of its properties.
  if (Object.keys(value).length > 0 || types.isTypedArray(value)) return value;
  throw new TypeError(`it contains a value of the type ${kind}, which would become {}. Await or convert that value.`);
}

function objectOf(map: ReadonlyMap<unknown, unknown>): object {
  if (!map.keys().every((key) => KEY_TYPES.includes(typeof key))) {
    throw new TypeError("it contains a Map with a key that is no string, number or bigint.");
  }
  const object = Object.fromEntries(map);
  if (Object.keys(object).length < map.size) throw new TypeError("it contains a Map in which two keys have one text.");
  return object;
}
