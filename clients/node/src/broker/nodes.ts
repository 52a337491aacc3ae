import { Condition, now, within } from "../common/time.js";
import { type Address, fromRandomStart, Name } from "./addresses.js";
import type { Certificates } from "./certificates.js";
import { Node } from "./node.js";

/** How often the certificates' files are read: while the current node is connected, and before a new connection. */
const REREAD_MS = 1_000;
const REREAD_UNCONNECTED_MS = 50;
/** How long a node may take to connect before the next one is tried beside it. A lookup gets as long. */
const HEAD_START_MS = 500;
const SEARCH_MS_MAX = 5_000;
/** A younger channel that still answers is kept, so that quick retries do not each open a connection. */
const CHANNEL_AGE_MS_MIN = 1_000;

/**
 * A channel to each address of the setting `nodes`. Calls stay with one node until it fails, so that the node can batch
 * them.
 */
export class Nodes {
  readonly #names: Name[];
  readonly #changed = new Condition();
  /** The current node is the first, and the one that has failed most recently is the last. Never empty. */
  #all: Node[] = [];
  #searching: Promise<void> | undefined;
  #isClosed = false;

  constructor(
    names: readonly string[],
    private readonly certificates: Certificates,
    private readonly mayUseProxy: boolean,
  ) {
    this.#names = fromRandomStart([...new Set(names)]).map((name) => new Name(name));
    this.#followAddresses();
  }

  get targets(): string[] {
    return this.#all.map(({ address }) => address.target);
  }

  /**
   * Returns the node for the next call. A channel's certificates are fixed, so a renewal replaces it, and its running
   * calls finish. Even a connected channel is replaced, since it may have reconnected by itself after the renewal.
   */
  pick(): Node {
    this.certificates.refresh(this.#current.isConnected ? REREAD_MS : REREAD_UNCONNECTED_MS);
    for (const node of this.#all) {
      if (node.credentials !== this.certificates.credentials) this.#replace(node);
    }
    return this.#current;
  }

  /** Makes the first node that connects the current one. It ends without one if all have failed, or after 5 s. */
  search(): Promise<void> {
    this.#searching ??= this.#search().finally(() => {
      this.#searching = undefined;
    });
    return this.#searching;
  }

  /**
   * Moves on to the next node, unless another call has done so. The node also gets a new channel: its address may be a
   * load balancer, and its connection may be dead or have used up its stream ids.
   *
   * @param isUseless - replaces even a young channel
   */
  leave(node: Node, isUseless: boolean): void {
    if (node === this.#current) this.#all = [...this.#all.slice(1), node];
    if (isUseless || now() - node.createdAt >= CHANNEL_AGE_MS_MIN) this.#replace(node);
  }

  close(): void {
    this.#isClosed = true;
    for (const node of this.#all) node.close();
  }

  get #current(): Node {
    return this.#all[0] as Node;
  }

  async #search(): Promise<void> {
    const deadline = now() + SEARCH_MS_MAX;
    await within(HEAD_START_MS, Promise.all(this.#names.map((name) => name.refresh())));
    if (this.#isClosed) return;
    this.#followAddresses();
    const tried: Node[] = [];
    const winner = () => tried.find((node) => node.isConnected);
    const isOut = (node: Node) => node.hasFailed || node.isClosed;
    // Calls that fail meanwhile may replace channels, so the list is read again for each node.
    while (!winner() && !this.#isClosed && now() < deadline) {
      const next = this.#all.find((node) => !tried.includes(node));
      if (next) {
        tried.push(next);
        next.connect();
      } else if (tried.every(isOut)) {
        return;
      }
      const awaited = next ? [next] : tried;
      await this.#changed.until(() => winner() !== undefined || awaited.every(isOut), HEAD_START_MS);
    }
    const found = winner();
    if (found) this.#settleOn(found, tried);
  }

  /** Moves the other nodes that were tried to the back, and ends their attempts to connect. */
  #settleOn(winner: Node, tried: Node[]): void {
    const losers = this.#all.filter((node) => node !== winner && tried.includes(node));
    this.#all = [winner, ...this.#all.filter((node) => !tried.includes(node)), ...losers];
    for (const node of losers) this.#replace(node);
  }

  /** Gives new addresses a channel, and closes those of the addresses that are gone. */
  #followAddresses(): void {
    const added = this.#names.flatMap((name) => name.addresses);
    // A single address may be a load balancer. If a connection through it hangs, a second may reach another node.
    if (added.length === 1) added.push(...added);
    const kept: Node[] = [];
    for (const node of this.#all) {
      const place = added.findIndex(({ label }) => label === node.address.label);
      if (place === -1) {
        node.close();
      } else {
        added.splice(place, 1);
        kept.push(node);
      }
    }
    // A new address has never failed, so it comes first.
    this.#all = [...added.map((address) => this.#open(address)), ...kept];
  }

  #replace(node: Node): void {
    if (node.isClosed) return;
    this.#all[this.#all.indexOf(node)] = this.#open(node.address);
    node.close();
  }

  #open(address: Address): Node {
    return new Node(address, this.certificates.credentials, this.mayUseProxy, () => this.#changed.notify());
  }
}
