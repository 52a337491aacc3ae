import { type ChannelCredentials, Client, connectivityState } from "@grpc/grpc-js";
import type { Certificates } from "./certificates.js";

/** How often the certificates' files are read: while the current node is connected, and before a new connection. */
const REREAD_MS = 1_000;
const REREAD_UNCONNECTED_MS = 50;
const CHANNEL_OPTIONS = {
  "grpc.primary_user_agent": "tallymq-node",
  "grpc.max_receive_message_length": 8 << 20,
  "grpc.enable_retries": 0,
  "grpc.service_config_disable_resolution": 1,
  "grpc.initial_reconnect_backoff_ms": 100,
  "grpc.max_reconnect_backoff_ms": 1_000,
  "grpc.dns_min_time_between_resolutions_ms": 1_000,
  "grpc.keepalive_time_ms": 10_000,
  "grpc.keepalive_timeout_ms": 5_000,
  "grpc.keepalive_permit_without_calls": 1,
  // Otherwise a new channel would take over the dead connection of the one that it replaces.
  "grpc.use_local_subchannel_pool": 1,
};

export interface Node {
  readonly address: string;
  readonly client: Client;
  readonly credentials: ChannelCredentials;
}

/** A channel to each node. Calls stay with one node until it fails, so that the node can batch them. */
export class Nodes {
  readonly #all: Node[];
  #index: number;

  constructor(
    nodes: readonly string[],
    private readonly certificates: Certificates,
  ) {
    this.#all = nodes.map((address) => this.#connect(address));
    this.#index = Math.floor(Math.random() * nodes.length);
  }

  /**
   * Returns the node for the next call. A channel's certificates are fixed, so a renewal replaces it, and its running
   * calls finish. Even a connected channel is replaced, since it may have reconnected by itself after the renewal.
   */
  pick(): Node {
    this.certificates.refresh(isConnected(this.#current) ? REREAD_MS : REREAD_UNCONNECTED_MS);
    for (const node of this.#all) {
      if (node.credentials !== this.certificates.credentials) this.#replace(node);
    }
    return this.#current;
  }

  /** Moves on to the next node, unless another call has done so. A silent connection is replaced. */
  leave(node: Node, isSilent: boolean): void {
    if (node === this.#current) this.#index = (this.#index + 1) % this.#all.length;
    if (isSilent && this.#all.includes(node)) this.#replace(node);
  }

  close(): void {
    for (const node of this.#all) node.client.close();
  }

  get #current(): Node {
    return this.#all[this.#index] as Node;
  }

  #replace(node: Node): void {
    this.#all[this.#all.indexOf(node)] = this.#connect(node.address);
    node.client.close();
  }

  #connect(address: string): Node {
    const { credentials } = this.certificates;
    return { address, credentials, client: new Client(`dns:///${address}`, credentials, CHANNEL_OPTIONS) };
  }
}

function isConnected({ client }: Node): boolean {
  return client.getChannel().getConnectivityState(false) === connectivityState.READY;
}
