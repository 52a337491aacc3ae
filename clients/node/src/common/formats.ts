import * as lossless from "lossless-json";
import { Reject, TallyError } from "../errors.js";
import type { Topic } from "../types.js";
import { describe } from "./problems.js";

/** A double keeps any 15 digits, unless the exponent is extreme. So most bodies need no second parse. */
const LONG_NUMBER = /(?:^|[\s:,[])-?(?:[\d.]{16}|[\d.]+e[+-]?\d{3})/i;
const UTF8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** Converts between payloads and bodies. */
export interface Format {
  readonly contentType: string;
  /** @throws TallyError */
  write(payload: unknown): string;
  /** @throws Reject */
  read(body: Buffer, onRounding?: () => void): unknown;
}

export const FORMATS: Record<NonNullable<Topic["format"]>, Format> = {
  json: {
    contentType: "application/json",
    write: (payload) => toJson(payload, JSON.stringify),
    read(body, onRounding) {
      const text = body.toString();
      const payload = fromJson(() => JSON.parse(text));
      if (hasRoundedNumber(text)) onRounding?.();
      return payload;
    },
  },
  "exact-json": {
    contentType: "application/json",
    write: (payload) => toJson(payload, lossless.stringify),
    read: (body) => fromJson(() => parseWith(body.toString(), toExact)),
  },
  text: {
    contentType: "text/plain; charset=utf-8",
    write(payload) {
      if (typeof payload === "string") return payload;
      throw new TallyError(`The format "text" needs a string, but the payload is of the type ${typeof payload}.`);
    },
    read(body) {
      try {
        return UTF8.decode(body);
      } catch {
        throw new Reject("The body is not UTF-8.");
      }
    },
  },
};

function toJson(payload: unknown, stringify: (payload: unknown) => string | undefined): string {
  let json: string | undefined;
  try {
    json = stringify(payload);
  } catch (cause) {
    throw new TallyError(`The payload cannot be written as JSON: ${describe(cause)}`, { cause });
  }
  if (json !== undefined) return json;
  throw new TallyError(`The payload cannot be written as JSON: it is of the type ${typeof payload}.`);
}

function fromJson(parse: () => unknown): unknown {
  try {
    return parse();
  } catch {
    // The parser's own error quotes the body, which must stay out of logs.
    throw new Reject("The body is not JSON.");
  }
}

/** As in `JSON.parse`, the last of two equal keys wins. */
function parseWith(text: string, parseNumber: (digits: string) => unknown): unknown {
  return lossless.parse(text, null, { parseNumber, onDuplicateKey: ({ newValue }) => newValue });
}

function toExact(digits: string): bigint | string {
  return lossless.isInteger(digits) ? BigInt(digits) : digits;
}

function hasRoundedNumber(text: string): boolean {
  if (!LONG_NUMBER.test(text)) return false;
  let isFound = false;
  try {
    parseWith(text, (digits) => {
      isFound ||= isRounded(digits);
      return digits;
    });
  } catch {
    // This parser is recursive, so it fails at a depth that `JSON.parse` accepts.
  }
  return isFound;
}

function isRounded(digits: string): boolean {
  const value = Number(digits);
  if (lossless.isInteger(digits)) return !Number.isSafeInteger(value);
  return !Number.isFinite(value) || lossless.compareNumber(digits, String(value)) !== 0;
}
