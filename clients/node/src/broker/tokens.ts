import { isUtf8 } from "node:buffer";
import { readFileSync } from "node:fs";
import { describe, type Problems } from "../common/problems.js";
import { check, type Settings } from "../common/settings.js";
import { now, within } from "../common/time.js";
import { TallyError } from "../errors.js";

const REREAD_MS = 1_000;
/** Matches the access key in the saved output of `tallymq user create`, as a table or as JSON. */
const PRINTED_KEY = /(?:^Access key:|"access_key":) *"?([\w-]+:\w+)/gm;
const BARE_TOKEN = /^["']?([\w.:=+/-]+)["']?$/;

export type TokenSettings = Pick<Settings, "token" | "tokenFile" | "timeoutMs">;

/** Supplies the current access key or JWT. */
export class Tokens {
  #fromFile: string | undefined;
  #readAt = -Infinity;

  /** @throws TallyError if `tokenFile` holds no token */
  constructor(
    private readonly settings: TokenSettings,
    private readonly problems: Problems,
  ) {
    if (settings.tokenFile !== undefined) this.#read(settings.tokenFile);
  }

  /** Returns undefined if the client has no token. */
  async current(): Promise<string | undefined> {
    const { token, tokenFile } = this.settings;
    if (tokenFile !== undefined) {
      if (now() - this.#readAt >= REREAD_MS) this.#read(tokenFile);
      return this.#fromFile;
    }
    if (token === undefined) return undefined;
    return checkToken(typeof token === "function" ? await this.#ask(token) : token);
  }

  /** Makes the next call read the file again. */
  expire(): void {
    this.#readAt = -Infinity;
  }

  /** The read is synchronous, so that an older one cannot finish last and bring back a deleted key. */
  #read(path: string): void {
    this.#readAt = now();
    try {
      this.#fromFile = readToken(path);
    } catch (cause) {
      if (!this.#fromFile) throw new TallyError(`\`tokenFile\` is unusable: ${describe(cause)}`, { cause });
      this.problems.logRarely("warn", "`tokenFile` is unusable, so the last token stays in use", describe(cause));
    }
  }

  async #ask(source: () => string | Promise<string>): Promise<unknown> {
    let token: unknown;
    try {
      token = await within(this.settings.timeoutMs, Promise.resolve(source()));
    } catch (cause) {
      throw new TallyError(`The function for \`token\` has failed: ${describe(cause)}`, { cause, retryable: true });
    }
    if (token === undefined) throw new TallyError("The function for `token` gave none in time.", { retryable: true });
    return token;
  }
}

function readToken(path: string): string {
  const bytes = readFileSync(path);
  // UTF-16 without a byte order mark can be valid UTF-8, but has zero bytes.
  const isText = isUtf8(bytes) && !bytes.includes(0);
  check(isText, `${path} is not UTF-8, but UTF-16 or another encoding; convert it to UTF-8.`);
  // This drops a byte order mark too.
  const text = bytes.toString().trim();
  const printed = [...text.matchAll(PRINTED_KEY)];
  const match = printed.length === 1 ? printed[0] : BARE_TOKEN.exec(text);
  const token = match?.[1];
  check(token !== undefined, `${path} must hold one access key, as KEYID:SECRET, or one JWT.`);
  return token;
}

/** Drops whitespace and a BOM. gRPC's own error for a bad token would quote it. */
function checkToken(token: unknown): string {
  check(typeof token === "string" && /^[ -~]+$/.test(token.trim()), "`token` must be one line of printable ASCII.");
  return token.trim();
}
