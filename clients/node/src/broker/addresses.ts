import { lookup } from "node:dns/promises";
import { now } from "../common/time.js";

const LOOK_UP_EVERY_MS = 1_000;
/** The most addresses of one name that become nodes. */
const ADDRESSES_MAX = 32;
/** gRPC follows these. A proxy, and the list of its exceptions, need the name itself. */
const PROXY_VARIABLES = ["grpc_proxy", "https_proxy", "http_proxy"];

/** A way to one node. */
export interface Address {
  /** The `host:port` of the setting `nodes`, which TLS verifies. */
  readonly name: string;
  /** What gRPC connects to: the name, or one of its addresses. */
  readonly target: string;
  /** For messages. */
  readonly label: string;
}

/** One entry of the setting `nodes`. If it resolves to several addresses, each of them is a node. */
export class Name {
  #addresses: Address[];
  #lookUpAt = 0;

  constructor(private readonly name: string) {
    this.#addresses = [this.#itself()];
  }

  get addresses(): readonly Address[] {
    return this.#addresses;
  }

  /** Looks the name up, unless a lookup is recent or still runs. It never throws. */
  async refresh(): Promise<void> {
    if (now() < this.#lookUpAt || PROXY_VARIABLES.some((variable) => process.env[variable])) return;
    this.#lookUpAt = Infinity;
    try {
      this.#addresses = await this.#resolve();
    } catch {
      // The last addresses may still work. Without any, gRPC's own lookup fails too, and names the cause.
    }
    this.#lookUpAt = now() + LOOK_UP_EVERY_MS;
  }

  async #resolve(): Promise<Address[]> {
    const { name } = this;
    const port = name.slice(name.lastIndexOf(":") + 1);
    const found = await lookup(hostOf(name), { all: true });
    if (found.length <= 1) return [this.#itself()];
    const addresses = found.slice(0, ADDRESSES_MAX).map(({ address, family }) => {
      const target = family === 6 ? `ipv6:[${address}]:${port}` : `ipv4:${address}:${port}`;
      return { name, target, label: `${name} (${address})` };
    });
    return fromRandomStart(addresses);
  }

  #itself(): Address {
    const { name } = this;
    return { name, target: `dns:///${name}`, label: name };
  }
}

/** Returns the host of a `host:port`, without the brackets of an IPv6 address. */
export function hostOf(name: string): string {
  return name.replace(/:\d+$|[[\]]/g, "");
}

/** Rotates a list, so that the clients of a cluster spread over its nodes. */
export function fromRandomStart<T>(items: readonly T[]): T[] {
  const start = Math.floor(Math.random() * items.length);
  return [...items.slice(start), ...items.slice(0, start)];
}
