import { type ChannelCredentials, Client, credentials } from "@grpc/grpc-js";
import { describe } from "../common/problems.js";
import { check, type Settings } from "../common/settings.js";
import { TallyError } from "../errors.js";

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
}

/** A channel to each node. Calls stay with one node until it fails, so that the node can batch them. */
export class Nodes {
  readonly #credentials: ChannelCredentials;
  readonly #all: Node[];
  #index: number;

  constructor({ nodes, tls }: Pick<Settings, "nodes" | "tls">) {
    this.#credentials = credentialsOf(tls);
    this.#all = nodes.map((address) => this.#connect(address));
    this.#index = Math.floor(Math.random() * nodes.length);
  }

  get current(): Node {
    return this.#all[this.#index] as Node;
  }

  /** Moves on to the next node, unless another call has done so. A silent connection is replaced. */
  leave(node: Node, isSilent: boolean): void {
    if (node === this.current) this.#index = (this.#index + 1) % this.#all.length;
    if (isSilent && this.#all.includes(node)) {
      this.#all[this.#all.indexOf(node)] = this.#connect(node.address);
      node.client.close();
    }
  }

  close(): void {
    for (const node of this.#all) node.client.close();
  }

  #connect(address: string): Node {
    return { address, client: new Client(`dns:///${address}`, this.#credentials, CHANNEL_OPTIONS) };
  }
}

function credentialsOf(tls: Settings["tls"]): ChannelCredentials {
  if (!tls) return credentials.createInsecure();
  const [ca, key, cert] = (["ca", "key", "cert"] as const).map((name) => {
    const given = tls === true ? undefined : tls[name];
    const pem = given === undefined ? null : Buffer.from(given as Uint8Array);
    check(!pem || pem.includes("-----BEGIN "), `\`tls.${name}\` must be the contents of a PEM file, not its path.`);
    return pem;
  });
  try {
    return credentials.createSsl(ca, key, cert);
  } catch (cause) {
    throw new TallyError(`\`tls\` is wrong: ${describe(cause)}`, { cause });
  }
}
