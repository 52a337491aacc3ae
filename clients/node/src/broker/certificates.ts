import { createPrivateKey, X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import { isDeepStrictEqual } from "node:util";
import { type ChannelCredentials, credentials } from "@grpc/grpc-js";
import { describe, type Problems } from "../common/problems.js";
import { check, type Settings } from "../common/settings.js";
import { now } from "../common/time.js";
import { TallyError } from "../errors.js";
import { checkServerName } from "./server-names.js";

type Tls = Exclude<Settings["tls"], boolean>;
type Pems = Record<"ca" | "cert" | "key", Buffer | null>;

/** The credentials for new connections. They follow the files of the setting `tls`. */
export class Certificates {
  readonly #tls: Tls;
  #credentials = credentials.createInsecure();
  #pems: Pems | undefined;
  #readAt = -Infinity;
  #validToMs = Infinity;

  /** @throws TallyError if `tls` is wrong */
  constructor(
    tls: Settings["tls"],
    private readonly problems: Problems,
  ) {
    this.#tls = typeof tls === "object" ? { ...tls } : {};
    try {
      if (tls) this.#load();
    } catch (cause) {
      throw cause instanceof TallyError ? cause : new TallyError(`\`tls\` is wrong: ${describe(cause)}`, { cause });
    }
  }

  /** The same object until a file has changed. */
  get credentials(): ChannelCredentials {
    return this.#credentials;
  }

  /** When the client's certificate has expired, or undefined if it has not. */
  get expiredAt(): Date | undefined {
    return this.#validToMs < Date.now() ? new Date(this.#validToMs) : undefined;
  }

  /** Reads the files, unless the last read is recent. While they are half written, the credentials stay. */
  refresh(ageMsMax: number): void {
    const { caFile, certFile, keyFile } = this.#tls;
    if (!(caFile || certFile || keyFile) || now() - this.#readAt < ageMsMax) return;
    try {
      this.#load();
    } catch (error) {
      this.problems.logRarely("warn", "The files of `tls` are unusable, so the last ones stay in use", describe(error));
    }
  }

  #load(): void {
    this.#readAt = now();
    const pems = { ca: pemOf(this.#tls, "ca"), cert: pemOf(this.#tls, "cert"), key: pemOf(this.#tls, "key") };
    if (isDeepStrictEqual(pems, this.#pems)) return;
    if (this.#tls.certFile && pems.cert && pems.key) {
      // OpenSSL itself compares the two only if they have the same algorithm.
      const isPair = new X509Certificate(pems.cert).checkPrivateKey(createPrivateKey(pems.key));
      check(isPair, "`tls.certFile` does not match the key.");
    }
    this.#credentials = credentials.createSsl(pems.ca, pems.key, pems.cert, { checkServerIdentity: checkServerName });
    this.#pems = pems;
    this.#validToMs = pems.cert ? Date.parse(new X509Certificate(pems.cert).validTo) : Infinity;
  }
}

function pemOf(tls: Tls, name: keyof Pems): Buffer | null {
  const given = tls[name];
  const path = tls[`${name}File`];
  if (given !== undefined) {
    const pem = Buffer.from(given as Uint8Array);
    const complaint = `\`tls.${name}\` must be the contents of a PEM file, not its path.`;
    check(pem.includes("-----BEGIN "), `${complaint} For a path, use \`tls.${name}File\`.`);
    check(path === undefined, `Give either \`tls.${name}\` or \`tls.${name}File\`.`);
    return pem;
  }
  if (path === undefined) return null;
  // The error of a failed read would quote a private key.
  check(!String(path).includes("-----BEGIN "), `\`tls.${name}File\` must be a path, not the file's contents.`);
  const pem = readFileSync(path);
  check(pem.lastIndexOf("-----END ") > pem.lastIndexOf("-----BEGIN "), `${path} is not a complete PEM file.`);
  return pem;
}
